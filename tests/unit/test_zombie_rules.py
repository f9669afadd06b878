"""Members that left, and that etcd lists again (etcd#20967)."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import (
    LOOSE,
    cluster,
    context,
    member_status,
    removal_checks,
    replace_checks,
    replace_request,
    voter,
)

from memberflow.membership.checks import first_refusal
from memberflow.membership.desired_state import plan_changes
from memberflow.membership.failure_tolerance import failure_tolerance
from memberflow.membership.failures import Failure
from memberflow.membership.join_rules import evaluate_add
from memberflow.membership.preflight import find_joined_member, find_members
from memberflow.membership.removal_rules import evaluate_removal
from memberflow.membership.verdicts import Done, Ready, Refuse
from memberflow.messages.apply import DesiredMember

LEFT = replace(voter(4), is_zombie=True)
#: It has the URLs of a member that lives.
SHARED = replace(voter(3), id="4", name="old", is_zombie=True)


def test_they_have_no_vote():
    """Four voters, one of them down, could spare none."""
    status = cluster(3, LEFT, down=["4"])
    assert (len(status.voters), failure_tolerance(status), status.down_voters) == (3, 1, ())


def test_nothing_removes_them():
    """To remove one of them makes every member panic."""
    verdict = evaluate_removal(cluster(3, LEFT), context("4", force=True))
    assert isinstance(verdict, Refuse)
    assert verdict.code == Failure.ZOMBIE_MEMBER
    assert "`etcdctl downgrade enable 3.5`" in verdict.hint  # 3.5 ends at its start otherwise (tried)


def test_their_name_is_free_and_their_address_is_not():
    """etcd itself refuses a peer URL that it lists."""
    status = cluster(3, LEFT)
    assert isinstance(evaluate_add(status, context(name="etcd-4")), Ready)
    verdict = evaluate_add(status, context(name="etcd-4", url="http://10.0.0.4:2380"))
    assert isinstance(verdict, Refuse)
    assert verdict.code == Failure.ZOMBIE_MEMBER


@pytest.mark.parametrize(
    ("status", "why"),
    [
        (cluster(3, LEFT, down=["3", "4"]), "etcd counts it as a silent voter"),
        (cluster(3, SHARED), "no new member could start"),
    ],
)
def test_a_replacement_is_refused_before_it_stops_half_way(status, why):
    """The dead voter would go, and then etcd would take no successor."""
    refused = first_refusal(
        replace_checks(status, replace_request("etcd-3" if "3" in status.unresponsive else "etcd-2"))
    )
    assert refused
    assert refused.code == Failure.ZOMBIE_MEMBER
    assert why in refused.message


def test_who_has_their_address_is_judged_as_any_member():
    """The live member at that address has joined, is the one of a list, and is not asked while it is removed."""
    status = cluster(3, SHARED)
    joining = context(name="etcd-3", url="http://10.0.0.3:2380")
    assert evaluate_add(status, joining) == Done("3")
    assert find_joined_member(status, joining) == voter(3)
    assert status.endpoints_of("3") == ("http://10.0.0.3:2379",)


def test_a_name_means_the_member_that_is_there():
    """Hosts keep their names for years, and join again under them."""
    namesake = replace(LEFT, name="etcd-3")
    assert find_members(cluster(3, namesake), "etcd-3") == (voter(3),)
    assert find_members(cluster(3, namesake), "4") == (namesake,)


def test_they_are_no_members_of_a_list():
    """A list that names one of them is not reached yet, and its name is free for another machine."""
    for url in ("http://10.0.0.4:2380", "http://10.0.0.9:2380"):
        wanted = [DesiredMember(name=m.name, peer_urls=m.peer_urls) for m in cluster(3).members]
        wanted.append(DesiredMember(name="etcd-4", peer_urls=(url,)))
        way = plan_changes(cluster(3, LEFT), wanted, LOOSE, prune=False)
        assert [step.what for step in way.steps] == ["etcd-4 joins"]


def test_who_may_have_left_goes_by_force_alone():
    """Without the leader's `/debug/vars`, a dead voter looks like one that left, and that one would crash etcd."""
    own = {i: member_status(i, version="3.6.16") for i in "123"}
    silent = cluster(4, statuses=own, progress={}, unknown_voters=("4",))
    for refused in (
        first_refusal(replace_checks(silent, replace_request("etcd-4"))),
        first_refusal(removal_checks(silent, context(policy=LOOSE), "etcd-4")),
    ):
        assert refused
        assert "may have left before the upgrade" in refused.message
    for status in (silent, cluster(4, down=["4"])):
        assert first_refusal(removal_checks(status, context(policy=LOOSE), "etcd-4", force=status is silent)) is None
