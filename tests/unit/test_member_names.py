"""Every name against every command that takes an existing member. tests/cli/test_member_selection.py runs the CLI."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
from status_builders import NEW_URL, cluster, context, ok_to_stop, preflight_checks, replace_request, voter

from activities.authorization import Authorizer, NameReused
from memberflow.membership.model.verdicts import first_refusal
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.rules.old_member import EarlierRuns, check_old_member
from memberflow.payloads.requests import RemoveRequest
from support.policies import LOOSE_POLICY

A, B = "8e9e05c52164694d", "8e9e05ffffffffff"
ABSENT, AMBIGUOUS = "absent", "ambiguous"
MACHINE_ID = "3d8d9e5f7a2c41"

# What is typed, the names of the members with the IDs A and B, and the result.
NAMES = [
    ("m3", "m3", "m4", A),
    ("m3", "m3", "m3", AMBIGUOUS),
    ("m5", "m3", "m4", ABSENT),
    # An ID or an exact name is found, whatever resembles it.
    (MACHINE_ID, MACHINE_ID, "m4", A),
    ("3d8d9e5f7a2c41aa", "3d8d9e5f7a2c41aa", "m4", A),
    ("1798333003123", "1798333003123", "m4", A),
    ("0" * 16, "0" * 16, "m4", A),
    (B[:8], B[:8], "m4", A),
    (B[:14], B[:14], "m4", A),
    ("m3", "m3", "M3", A),
    ("m3", "m3", "m3.etcd.example", A),
    ("m3.etcd.example", "m3.etcd.example", "m3", A),
    *((text, "m3", name, A) for text in (A, A.upper(), f"0x{A}", str(int(A, 16))) for name in ("m4", text)),
    (A, "m3", f"{A}.example", A),
    # Another case, or the short or the full form of the host name.
    ("M3", "m3", "m4", AMBIGUOUS),
    ("m3", "M3", "m4", AMBIGUOUS),
    ("m3", "m3.etcd.example", "m4", AMBIGUOUS),
    ("m3.etcd.example", "m3", "m4", AMBIGUOUS),
    ("m3.etcd", "m3.etcd.example", "m4", AMBIGUOUS),
    ("M3", "m3.etcd.example", "m4", AMBIGUOUS),
    ("m3", "m3.a.example", "m3.b.example", AMBIGUOUS),
    (MACHINE_ID.upper(), MACHINE_ID, "m4", AMBIGUOUS),
    (MACHINE_ID, f"{MACHINE_ID}.example", "m4", AMBIGUOUS),
    (B[:8], f"{B[:8]}.example", "m4", AMBIGUOUS),
    # The host of a member's URL, and the name of a k3s node.
    ("10.0.0.4", "m3", "m4", AMBIGUOUS),
    ("10.0.0.4", "m3", "10.0.0.4", B),
    ("cp-3", "cp-3-535ce28c", "m4", AMBIGUOUS),
    ("CP-3.example", "cp-3-535ce28c", "m4", AMBIGUOUS),
    ("cp-3", "cp-3", "cp-3-535ce28c", A),
    # Other machines.
    ("10.0.0.44", "m3", "m4", ABSENT),
    ("10.0.0", "m3", "m4", ABSENT),
    ("cp", "cp-3-535ce28c", "cp-535ce28", ABSENT),
    ("cp-3-00000000", "cp-3-535ce28c", "cp-3", ABSENT),
    ("m3.a.example", "m3.b.example", "m4", ABSENT),
    ("m3", "m30", "m33.example", ABSENT),
    ("m3", "m3-old", "old.m3", ABSENT),
    ("ip-10-0-1-23", "ip-10-0-12-3", "m4", ABSENT),
    ("etcd-a1", "etcda-1", "m4", ABSENT),
    (MACHINE_ID, "m3", "", ABSENT),
]
# The same for prefixes of an ID, which name no machine and are therefore absent for `retire`.
PREFIXES = [(A[:8], A), (A[:15], A), (f"0x{A[:8].upper()}", A), (A[:6], AMBIGUOUS), (A[:5], ABSENT)]


def cluster_with(name_a, name_b, **changes):
    return cluster(3, replace(voter(4), id=A, name=name_a), replace(voter(5), id=B, name=name_b), **changes)


def removal(text, **fields):
    return RemoveRequest(cluster="prod", member=text, **fields)


def resolve_change(make_request, text, *names):
    """Return what the preflight, which is also the dry run, finds. The mutation must accept that member only."""
    status, request = cluster_with(*names), make_request(text)
    checks = preflight_checks(status, request.requested_change, LOOSE_POLICY)
    [verdict] = [check.verdict for check in checks if check.name == "member"]
    found = [m.id for m in status.members if verdict.message == f"found {m.label}"]
    authorizer = Authorizer(None, SimpleNamespace(client=None, call=lambda lookup: lookup.close() or request))
    for member_id in (A, B):
        if member_id in found:
            authorizer.verify_old_member(status, context(member_id))
        else:
            with pytest.raises(NameReused):
                authorizer.verify_old_member(status, context(member_id))
    if verdict.code == Failure.AMBIGUOUS_MEMBER:
        assert status.member(A).label in verdict.message
        return AMBIGUOUS
    if not found:
        assert verdict.code == ("" if request.ignore_missing else Failure.MEMBER_NOT_FOUND)
    return found[0] if found else ABSENT


def resolve_stop(text, *names):
    """A member with --force-new-cluster may not be stopped, which reveals the member that was found."""
    codes = {i: getattr(ok_to_stop(cluster_with(*names, forcing_new_cluster=(i,)), [text]), "code", "") for i in (A, B)}
    found = [member_id for member_id, code in codes.items() if code == Code.FORCE_NEW_CLUSTER]
    return "".join(found) or {Failure.AMBIGUOUS_MEMBER: AMBIGUOUS, Failure.MEMBER_NOT_FOUND: ABSENT}[codes[A]]


COMMANDS = {
    "remove": partial(resolve_change, removal),
    "remove --ignore-missing": partial(resolve_change, partial(removal, ignore_missing=True)),  # the Ansible module
    "remove --ignore-missing --force": partial(resolve_change, partial(removal, ignore_missing=True, force=True)),
    "replace": partial(resolve_change, replace_request),
    "replace --ignore-missing": partial(resolve_change, partial(replace_request, ignore_missing=True)),
    "retire": partial(resolve_change, partial(removal, ignore_missing=True, retiring=True)),
    "ok-to-stop": resolve_stop,
}


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(("text", "name_a", "name_b", "expected"), NAMES)
def test_every_command_resolves_a_name_alike(command, text, name_a, name_b, expected):
    assert COMMANDS[command](text, name_a, name_b) == expected


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(("text", "expected"), PREFIXES)
def test_every_command_but_retire_takes_a_prefix_of_an_id(command, text, expected):
    assert COMMANDS[command](text, "m3", "m4") == (ABSENT if command == "retire" else expected)


# ---- Re-runs ----

GONE = "77aa77aa77aa77aa"


def rerun(status, request, removed_id=None, voter_urls=()):
    """Return the refusal's code, the ID of the member that would be removed, or ABSENT."""
    earlier_runs = EarlierRuns(removed_id, "today", voter_urls=voter_urls)
    check, member = check_old_member("prod", status, request.requested_change, earlier_runs)
    return check.verdict.code or (member.id if member else ABSENT)


def test_successor_does_not_make_the_old_name_ambiguous_for_its_replacement():
    request = replace_request("m3", "m3.example", voter(4).peer_urls[0], ignore_missing=True)
    running, down = cluster_with("m3.example", "m4"), cluster_with("m3.example", "m4", down=(A,))
    assert rerun(running, request) == rerun(running, request, GONE) == rerun(down, request, GONE) == ABSENT
    assert first_refusal(preflight_checks(running, request.requested_change, LOOSE_POLICY)) is None
    # Without a record, this may be the dead voter that the command is meant to replace.
    assert rerun(down, request) == Failure.AMBIGUOUS_MEMBER
    assert rerun(cluster_with("m3.example", "M3"), request) == Failure.AMBIGUOUS_MEMBER
    assert rerun(running, replace_request("m3", "m9", NEW_URL, ignore_missing=True)) == Failure.AMBIGUOUS_MEMBER


def test_removal_on_record_rules_out_only_the_voters_that_outlasted_it():
    status, request = cluster_with("m3.example", "m4"), removal("m3", ignore_missing=True)
    assert rerun(status, request, GONE, status.voter_urls) == ABSENT
    assert rerun(status, request, GONE, status.without(A).voter_urls) == Failure.AMBIGUOUS_MEMBER, "it has joined since"
    assert rerun(status, request, A, status.voter_urls) == Failure.AMBIGUOUS_MEMBER, "it has only been renamed"
    alike = replace(status, members=tuple(replace(m, client_urls=("http://0.0.0.0:2379",)) for m in status.members))
    assert rerun(alike, request, GONE, alike.voter_urls) == Failure.AMBIGUOUS_MEMBER, "its URL does not identify it"


def test_successor_on_the_host_that_the_old_member_was_named_after_does_not_block_the_rerun():
    request = replace_request("m3", "m4", "http://m3:2381")
    unstarted = replace(voter(4), name="", peer_urls=request.peer_urls, client_urls=(), is_learner=True)
    assert rerun(cluster(3, unstarted), request, GONE) == ABSENT
    assert rerun(cluster(3, unstarted), removal("m3", ignore_missing=True), GONE) == Failure.AMBIGUOUS_MEMBER
    status = cluster(3, replace(voter(4), name="m4", client_urls=("http://M3.:2379",)))
    assert rerun(status, removal("m3", ignore_missing=True)) == Failure.AMBIGUOUS_MEMBER
    assert rerun(status, removal("m3", ignore_missing=True), GONE, status.voter_urls) == ABSENT


@pytest.mark.parametrize("retiring", [False, True])
@pytest.mark.parametrize("name", [GONE, GONE.upper(), f"{GONE}.example"])
def test_rerun_by_id_spares_a_member_that_is_named_after_that_id(name, retiring):
    assert rerun(cluster_with(name, "m4"), removal(GONE, retiring=retiring), GONE) == ABSENT


def test_only_a_retirement_removes_the_next_member_of_the_same_name():
    status = cluster_with("m3", "m4")
    assert rerun(status, removal("m3"), GONE, status.voter_urls) == Failure.NAME_REUSED
    assert rerun(status, removal("m3", retiring=True), GONE, status.voter_urls) == A


def test_zombie_member_makes_no_name_ambiguous():
    status = cluster(3, replace(voter(4), name="m3.example", is_zombie=True))
    assert rerun(status, removal("m3", ignore_missing=True)) == ABSENT
