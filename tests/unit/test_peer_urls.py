"""The peer URLs of a new member, judged against those of the members that are there."""

from __future__ import annotations

from dataclasses import replace

import pytest
from pydantic import TypeAdapter, ValidationError
from status_builders import LOOSE, cluster, context, replace_checks, replace_request, verdict_named, voter

from activities.peer_urls import normalize_peer_urls
from memberflow.membership.failures import Failure
from memberflow.membership.join_rules import evaluate_add
from memberflow.membership.model import Member, MemberEnv, build_member_env
from memberflow.membership.preflight import check_join
from memberflow.membership.verdicts import Ready, Refuse
from memberflow.messages.validation import format_validation_error

LOCAL = replace(
    cluster(1), members=(Member("1", "etcd-1", ("http://127.0.0.1:2380",), ("http://127.0.0.1:2379",), False),)
)


@pytest.mark.parametrize(
    ("status", "url", "told"),
    [
        (cluster(3), "http://10.0.0.3:2379", "leads to the client URL http://10.0.0.3:2379 of member etcd-3 (3)"),
        (LOCAL, "http://localhost:2380", "leads to the peer URL http://127.0.0.1:2380 of member etcd-1 (1)"),
        (LOCAL, "http://[::1]:2379", "leads to the client URL http://127.0.0.1:2379 of member etcd-1 (1)"),
    ],
)
def test_the_place_of_another_member(status, url, told):
    """Only one process can listen there, so the new member would never start: refused by the other one's name."""
    verdict = evaluate_add(status, context(url=url))
    assert isinstance(verdict, Refuse)
    assert (verdict.code, told in verdict.message) == (Failure.PEER_URL_CONFLICT, True)


@pytest.mark.parametrize("url", ["http://10.0.0.3:2381", "http://10.0.0.33:2380", "http://etcd-9.example:2380"])
def test_a_place_of_its_own(url):
    """Another port, or another host."""
    assert evaluate_add(cluster(3), context(url=url)) == Ready()


def test_a_replacement_takes_over_a_peer_url_and_no_client_url():
    """The old member makes room at the one; at another one's client URL the new member could not serve its peers."""
    good = replace_request(old="3", name="etcd-3", url="http://10.0.0.3:2380")
    assert verdict_named("join", replace_checks(cluster(3), good)).kind == "ok"
    bad = replace_request(old="3", url="http://10.0.0.2:2379")
    assert verdict_named("join", replace_checks(cluster(3), bad)).name == Failure.PEER_URL_CONFLICT


def test_a_name_with_the_addresses_of_two_members_is_neither_of_them():
    """It is written as both, which no list and no request may name."""

    class Resolver:
        def resolve(self, hosts):
            known = {"etcd-3.example": {"10.0.0.1", "10.0.0.3"}}
            return {host: frozenset(known.get(host, {host})) for host in hosts}

    def listed(url):
        return normalize_peer_urls(Resolver(), cluster(3), (url,))

    assert listed("http://etcd-3.example:2380") == ("http://10.0.0.1:2380", "http://10.0.0.3:2380")
    assert listed("http://etcd-3.example:2381") == ("http://etcd-3.example:2381",)
    assert listed("http://10.0.0.3:2380") == ("http://10.0.0.3:2380",)


def test_a_loopback_address_among_others_is_warned_of():
    """Each member would dial itself; where all are on one machine there is nothing to say."""
    warned = verdict_named("new address", check_join(cluster(3), context(policy=LOOSE, url="http://127.0.0.1:2380")))
    assert (warned.kind, "http://127.0.0.1:2380" in warned.message) == ("warn", True)
    assert "new address" not in [c.name for c in check_join(LOCAL, context(url="http://127.0.0.1:3380"))]
    assert "new address" not in [c.name for c in check_join(cluster(3), context())]


def test_the_port_for_clients_is_warned_of():
    """The join would wait for ever. Where a voter has that port for its peers, it is no mistake."""
    url = "http://10.0.0.9:2379"
    warned = verdict_named("new address", check_join(cluster(3), context(policy=LOOSE, url=url)))
    assert (warned.kind, f"{url} has etcd's port for clients" in warned.message) == ("warn", True)
    swapped = Member("1", "etcd-1", ("http://10.0.0.1:2379",), ("http://10.0.0.1:2380",), is_learner=False)
    assert "new address" not in [c.name for c in check_join(replace(cluster(1), members=(swapped,)), context(url=url))]


@pytest.mark.parametrize(
    "name", ["a\nLD_PRELOAD=/x", "a,b=http://evil:1", "a b", "$(id)", "`id`", "a'b", "x" * 200, "etcd-9", "etcd-1"]
)
def test_a_member_with_an_odd_name_stands_in_a_handover_by_its_id(name):
    """Etcd compares URLs only; a name with a line break put LD_PRELOAD into the next member's environment."""
    members = (voter(1), replace(voter(2), name=name), Member("9", "", ("http://10.0.0.9:2380",), (), True))
    given = build_member_env(members, "9", "etcd-9")
    first = "1" if name == "etcd-1" else "etcd-1"
    assert given.initial_cluster == f"{first}=http://10.0.0.1:2380,2=http://10.0.0.2:2380,etcd-9=http://10.0.0.9:2380"
    assert all(value.isprintable() for value in given.env().values())


def test_a_url_that_no_handover_can_carry_stays_out_of_it():
    """Etcd refuses such a start by itself; a shell would run it."""
    odd = replace(voter(2), peer_urls=("http://$(id):2380", "http://10.0.0.2:2380"))
    new = Member("9", "", ("http://10.0.0.9:2380",), (), True)
    assert (
        build_member_env((odd, new), "9", "n").initial_cluster == "etcd-2=http://10.0.0.2:2380,n=http://10.0.0.9:2380"
    )


GIVEN = {
    "name": "etcd-1",
    "initial_cluster": "etcd-1=http://[::1]:2380,etcd-2=HTTPS://Etcd-2:2380/",
    "initial_cluster_state": "existing",
    "initial_advertise_peer_urls": "http://[::1]:2380,http://etcd-1:2381",
}


@pytest.mark.parametrize("field", GIVEN)
@pytest.mark.parametrize(
    "sign", [";id", "$(id)", "`id`", "\nLD_PRELOAD=/x", " id", "'", '"', "\\", "\x1b", "#", "&", "\u212a"]
)
def test_a_made_up_handover_is_not_read(field, sign):
    """Wherever the sign is in a value, the error names the field. A good handover is read as it was written."""
    read = TypeAdapter(MemberEnv).validate_python
    assert read(GIVEN) == MemberEnv(**GIVEN)
    value = GIVEN[field]
    for place in range(len(value) + 1):
        with pytest.raises(ValidationError) as refused:
            read({**GIVEN, field: value[:place] + sign + value[place:]})
        assert format_validation_error(refused.value).startswith(f"{field}: ")
