"""Tests for members that have the name or the client URL of another member."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import NEW_ID, NEW_VOTER, cluster, context, replace_checks, replace_request, verdict_named

from memberflow.membership.config.policy import Policy
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.rules.cluster import diagnose
from memberflow.membership.steps import ADD

URL_1, URL_2, URL_3 = (f"http://10.0.0.{number}:2379" for number in (1, 2, 3))
BALANCER = "http://etcd.example:2379"
LOOPBACK = "http://127.0.0.1:2379"


def finding_codes(members):
    status = cluster(len(members), members=tuple(members))
    return [finding.code for finding in diagnose(status, "prod", Policy(), {}, is_changing=False)]


@pytest.mark.parametrize(
    ("client_urls", "is_copied"),
    [
        ([(URL_1,), (URL_2,), (URL_2,)], True),
        ([(URL_1,), (URL_1,)], True),
        ([(URL_1, LOOPBACK), (URL_2, LOOPBACK), (URL_2, LOOPBACK)], True),
        ([(URL_1,), (URL_2, URL_3), (URL_2,)], True),
        ([(URL_1, LOOPBACK), (URL_2, LOOPBACK), (URL_3,)], False),
        ([(BALANCER,)] * 3, False),
        ([(BALANCER,), (BALANCER,), ()], False),
        ([("http://0.0.0.0:2379",)] * 3, False),
    ],
)
def test_status_tells_a_copied_client_url_from_a_load_balancer(client_urls, is_copied):
    members = [replace(m, client_urls=urls) for m, urls in zip(cluster(3).members, client_urls, strict=False)]
    assert finding_codes(members) == (["ClientURLRepeated"] if is_copied else [])


@pytest.mark.parametrize(
    ("names", "has_zombie", "is_repeated"),
    [(("a", "b", "b"), False, True), (("a", "b", "b"), True, False), (("a", "", ""), False, False)],
    ids=["voters", "zombie member", "not started"],
)
def test_status_points_out_a_repeated_name(names, has_zombie, is_repeated):
    members = [replace(m, name=name) for m, name in zip(cluster(3).members, names, strict=True)]
    members[-1] = replace(members[-1], is_zombie=has_zombie)
    assert ("NameRepeated" in finding_codes(members)) is is_repeated


@pytest.mark.parametrize("down", [(), ("3",)], ids=["healthy", "down"])
def test_owner_of_the_peer_url_is_replaced_only_if_it_is_not_running(down):
    verdict = ADD.evaluate(cluster(3, down=down), context(url="http://10.0.0.3:2380"))
    assert verdict.code == Failure.PEER_URL_CONFLICT
    assert ("memberflow replace" in verdict.hint) is bool(down)


def test_repeated_replacement_recognizes_a_successor_with_the_name_of_the_old_member():
    status = cluster(2, replace(NEW_VOTER, name="etcd-3"))
    checks = replace_checks(status, replace_request(old="etcd-3"), removed="3", member_id=NEW_ID)
    assert verdict_named("member", checks).kind == "ok"
    assert verdict_named("join", checks).code == Code.NAME_MISMATCH
