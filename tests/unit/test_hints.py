"""Hints must lead the right way."""

from __future__ import annotations

import ast
import re
from dataclasses import replace

import pytest
from status_builders import (
    NEW_URL,
    cluster,
    context,
    join_checks,
    learner,
    removal_checks,
    replace_checks,
    replace_request,
    verdict_named,
    verdicts,
    voter,
)

from memberflow.cli.run_change import describe_outcome
from memberflow.clusters import parse_clusters_file
from memberflow.membership.config.policy import Policy
from memberflow.membership.desired_state import plan_changes
from memberflow.membership.diagnosis.peers import member_update_command
from memberflow.membership.diagnosis.stop_advice import advise_stop
from memberflow.membership.diagnosis.wording import describe_voter_state, save_snapshot_command
from memberflow.membership.model.status import BlockedBy
from memberflow.membership.model.verdicts import first_refusal
from memberflow.membership.names import is_misspelling
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.documentation import Section
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.rules.cluster import check_voter_count, diagnose
from memberflow.membership.rules.common_guards import wait_if_unstable
from memberflow.membership.rules.guards import evaluate_stop
from memberflow.membership.rules.stop import StopRequest
from memberflow.payloads.apply import DesiredMember
from memberflow.payloads.outcomes import Outcome
from support.repository import ROOT


@pytest.mark.parametrize("typed", ["etcd13", "ETCD-13", "etcd_13", "ectd-13", "13-etcd", "Ectd.13"])
def test_case_punctuation_and_order_of_letters_are_misspellings(typed):
    assert is_misspelling(typed, "etcd-13")


@pytest.mark.parametrize("typed", ["etcd-31", "etcd-1", "etcd-1-3", "etcd-013", "etcd-14", "etc-13", "etcd-13a"])
def test_other_digits_or_letters_name_another_member(typed):
    assert not is_misspelling(typed, "etcd-13")


@pytest.mark.parametrize(
    ("name", "url", "old"),
    [("etcd-9", NEW_URL, "etcd-3"), ("etcd-3", NEW_URL, "3"), ("etcd-9", voter(3).peer_urls[0], "3")],
)
def test_typo_gets_near_match_instead_of_ignore_missing(name, url, old):
    """The command has the ID if a name would be refused."""
    [typo] = verdicts(replace_checks(cluster(3, down=("3",)), replace_request("etcd3", name, url)))
    assert typo.hint == f"did you mean etcd-3? If so, run: `memberflow replace prod {old} {name} --peer-url {url}`"


def test_successor_is_not_suggested_as_the_old_member():
    [missing] = verdicts(replace_checks(cluster(3), replace_request("etcd3", "etcd-3", voter(3).peer_urls[0])))
    assert "did you mean" not in missing.hint


def test_remove_and_ok_to_stop_offer_near_matches():
    [typo] = verdicts(removal_checks(cluster(3), context(), "Etcd3", force=True))
    assert typo.hint == "did you mean etcd-3? If so, run: `memberflow remove prod etcd-3 --force`"
    [typo] = verdicts(removal_checks(cluster(3, replace(voter(4), name="etcd.3")), context(), "etcd3"))
    assert typo.hint == "did you mean etcd-3 or etcd.3?"
    stop = evaluate_stop(cluster(3), StopRequest(cluster="prod", members=("etcd3",)))
    assert stop.hint == "did you mean etcd-3?"


@pytest.mark.parametrize(
    ("kind", "attempts", "text"),
    [
        ("replaced", {"add": 1}, "Replaced a with b in p."),
        ("replaced", {}, "No changes: a was already replaced with b in p."),
        ("promoted", {"add": 1}, "Nothing to remove: a is not a member. Added b to p as a voter."),
        ("already-voter", {}, "Nothing to remove: a is not a member. b is already a voter in p."),
    ],
)
def test_result_of_a_replacement_says_what_happened(kind, attempts, text):
    ids = {"workflow_id": "memberflow:p:replace:b", "run_id": ""}
    assert (
        describe_outcome(Outcome(cluster="p", member="b", old_member="a", outcome=kind, attempts=attempts, **ids))
        == text
    )


@pytest.mark.parametrize("voters", [3, 5])
def test_join_beside_a_dead_voter_suggests_replacing_it(voters):
    """With three voters the join would wait, and with five it would succeed."""

    def hints(checks):
        return [verdict.hint for verdict in verdicts(checks) if verdict.code == Code.DEAD_VOTER_REMAINS]

    degraded = cluster(voters, down=("3",))
    [hint] = hints(join_checks(degraded, context()))
    assert f"`memberflow replace prod 3 etcd-9 --peer-url {NEW_URL} --only-if-down`" in hint
    assert hints(replace_checks(degraded)) == hints(join_checks(cluster(voters), context())) == []


@pytest.mark.parametrize(
    "change",
    [
        replace_request("1", "etcd-1"),
        replace_request("1", "etcd-9", voter(1).peer_urls[0]),
        replace_request("1", order="remove-first"),
    ],
    ids=["same name", "same URL", "remove-first"],
)
def test_add_is_not_predicted_if_no_voter_would_remain(change):
    checks = replace_checks(cluster(1), change)
    assert first_refusal(checks).code == Failure.LAST_VOTER
    assert "join" not in [check.name for check in checks]


def test_small_cluster_is_told_to_grow_not_to_lower_min_voters():
    [warning] = verdicts(check_voter_count(cluster(1), Policy(), "prod"))
    assert re.fullmatch("set min_voters .*, add a member: `memberflow join prod NAME --peer-url URL`", warning.hint)


@pytest.mark.parametrize("name", ["prod", "prod.eu"])
def test_hint_for_min_voters_names_the_table(name):
    [warning] = verdicts(check_voter_count(cluster(1), Policy(), name))
    [table] = re.findall(r"\[.*\]", warning.hint)
    tables = parse_clusters_file(f'[clusters."{name}"]\nendpoints = ["http://a:2379"]\n{table}\nmin_voters = 1')
    assert tables.clusters[name].policy.min_voters == 1


def test_top_level_policy_table_names_the_right_one():
    [error] = parse_clusters_file('[policy]\ncluster_id = "a"').errors.values()
    assert error == "policy: unknown key (did you mean the table [clusters.NAME.policy]?)"


@pytest.mark.parametrize("section", Section, ids=lambda section: section.name)
def test_section_named_in_a_hint_exists(section):
    title, heading = section.value
    pages = (path.read_text() for path in (ROOT / "docs").glob("*.md"))
    [page] = [text for text in pages if text.startswith(f"# {title}\n")]
    assert re.search(rf"^##+ {re.escape(heading)}$", page, re.MULTILINE)


def test_messages_refer_to_the_documentation_only_through_sections():
    """The pages are not installed, so a path is of no use, and any other reference would go unchecked."""
    sources = [path for name in ("memberflow", "activities", "workflows") for path in (ROOT / name).rglob("*.py")]
    for path in (*sources, ROOT / "worker.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
        assert [text for text in texts if re.search(r"\w\.md\b|\bthe (runbook|README)", text)] == [], path


@pytest.mark.parametrize(
    ("fields", "option"),
    [
        ({"only_if_down": True}, "--only-if-down"),
        ({"order": "add-first"}, "--order add-first"),
        ({"clients_updated": True}, "--clients-updated"),
    ],
)
def test_corrected_command_keeps_the_conditions_of_the_request(fields, option):
    """The hint is also read in the Temporal UI and by `watch`, which do not know the original command line."""
    [typo] = verdicts(replace_checks(cluster(5), replace_request("etcd3", **fields)))
    assert f"`memberflow replace prod etcd-3 etcd-9 --peer-url {NEW_URL} {option}`" in typo.hint


def test_refusal_to_remove_first_says_how_to_add_first():
    refusal = verdict_named("removal", replace_checks(cluster(3), replace_request(order="remove-first"), Policy()))
    assert "its own name and peer URLs" in refusal.hint
    assert "no `--order remove-first`" in refusal.hint


def test_removal_that_would_lose_quorum_says_so_first_and_offers_no_force():
    """`apply` agrees with the command."""
    status = cluster(3, down=("3",))
    desired = [DesiredMember(name=m.name, peer_urls=m.peer_urls) for m in (voter(1), voter(3))]
    for checks in (
        removal_checks(status, context(), "etcd-2"),
        plan_changes("prod", status, desired, Policy(), prune=True).checks,
    ):
        refusal = first_refusal(checks)
        assert refusal.code == Failure.TOO_FEW_VOTERS
        assert refusal.message.index("would lose quorum") < refusal.message.index("min_voters")
        assert refusal.hint.endswith("restore or replace etcd-3 first")


@pytest.mark.parametrize(
    ("status", "advice"),
    [
        (cluster(3), "stop etcd on etcd-2 once `memberflow ok-to-stop prod etcd-2` allows it"),
        (cluster(2), "keep etcd-2 running, because the cluster needs it"),
        (cluster(3, down=("3",)), "the cluster needs it for its quorum; restore or replace etcd-3 first"),
        (cluster(3, disconnected=(("1", "3"), ("3", "1"))), "the cluster needs it"),
        (cluster(3, down=("3",), unknown_voters=("3",)), "not known to be a quorum without it; add a reachable"),
        (cluster(3, connectivity=None, health=None), "stop etcd on etcd-2"),
    ],
)
def test_stop_is_advised_only_if_the_other_live_voters_are_a_quorum(status, advice):
    assert (
        advice in verdict_named("old member", replace_checks(status, replace_request("etcd-2", only_if_down=True))).hint
    )


def test_wait_for_a_blocked_leader_says_which_evidence_its_advice_lacks():
    status = cluster(3, blocked={"1": BlockedBy.OTHER})
    assert wait_if_unstable(status).hint.endswith("stop etcd on etcd-1")
    unchecked = wait_if_unstable(replace(status, connectivity=None, health=None))
    assert unchecked.hint.endswith("stop etcd on etcd-1, unless `memberflow status` warns about another voter")


def test_good_copy_is_not_blamed_for_a_diverged_voter():
    status = cluster(3, revisions={"1": 9, "2": 5, "3": 9}, revision_conflicts=(("2", "1"), ("2", "3")))
    assert advise_stop(status, voter(1)).text.endswith("restore or replace etcd-2 first")


def refusal_to_move(status, *numbers):
    """Return the refusal of a list in which the voters with these numbers have new addresses."""
    desired = [
        DesiredMember(name=m.name, peer_urls=(f"http://10.0.1.{m.id}:2380",) if int(m.id) in numbers else m.peer_urls)
        for m in status.voters
    ]
    return first_refusal(plan_changes("prod", status, desired, Policy(), prune=True).checks)


@pytest.mark.parametrize("voters", [3, 5])
def test_several_members_move_one_at_a_time(voters):
    hint = refusal_to_move(cluster(voters), 2, 3).hint
    assert "etcd-2 and etcd-3 are moving to new machines, change one entry at a time" in hint
    assert "stop" not in hint


def test_move_of_a_voter_that_cannot_be_shown_down_names_the_forced_replacement():
    status = cluster(3, down=("2",), progress={})
    assert (
        "`memberflow replace prod 2 etcd-2 --peer-url http://10.0.1.2:2380 --force`" in refusal_to_move(status, 2).hint
    )
    forced = replace_request("2", "etcd-2", "http://10.0.1.2:2380", force=True)
    assert first_refusal(replace_checks(status, forced, Policy())) is None


@pytest.mark.parametrize(("others", "command"), [(2, "replace"), (3, "remove")])
def test_advice_for_a_voter_that_never_started_is_not_refused(others, command):
    status = cluster(others, replace(learner(""), is_learner=False), silent=("9",))
    [warning] = diagnose(status, "prod", Policy(), {}, is_changing=False)
    assert re.findall(r"memberflow (\w+)", warning.hint) == ["join", command]
    if command == "remove":
        assert first_refusal(removal_checks(status, context(), "9")) is None
    else:
        assert (
            first_refusal(replace_checks(status, replace_request("9", "new", "http://10.0.1.1:2380"), Policy())) is None
        )


def test_replacement_does_not_call_its_own_learner_foreign():
    checks = replace_checks(cluster(3, learner(), down=("3",)))
    assert not [verdict for verdict in verdicts(checks) if "memberflow join" in verdict.hint]


def test_voter_without_a_leader_is_not_called_unresponsive():
    assert describe_voter_state(cluster(leader=""), voter(2)) == "etcd-2 responds, but is not following the leader"


def test_second_client_url_is_not_taken_for_a_new_peer_address():
    member = replace(voter(3), client_urls=(*voter(3).client_urls, "http://balancer.example:2379"))
    assert member_update_command(member) == "etcdctl member update 3 --peer-urls=URL"


@pytest.mark.parametrize("local_url", ["http://127.0.0.1:2379", "http://0.0.0.0:2379"])
def test_snapshot_command_prefers_a_url_that_works_from_any_machine(local_url):
    assert "=http://192.168.0.1:2379 " in save_snapshot_command([local_url, "http://192.168.0.1:2379"], "a.db")
    assert f"={local_url} " in save_snapshot_command([local_url], "a.db")


def test_comma_separated_endpoints_get_advice_for_a_file():
    tables = parse_clusters_file('clusters.prod.endpoints = ["http://a:2379,http://b:2379"]')
    assert '["URL", "URL"]' in tables.errors["clusters.prod"]
