"""The commands that hints suggest are run as printed."""

from __future__ import annotations

import re
import shlex

import grpc
import pytest
from rejecting_proxy import rejecting_proxy

from memberflow.payloads.ids import apply_id, change_id
from support.env_files import read_env_file
from support.harness.core import eventually
from support.harness.running_apply import Apply
from support.policies import LOOSE


def suggested(result, command):
    """Return the arguments of the last suggested command of this kind."""
    output = (result.stdout + result.stderr).replace("\\\n", "")  # joins continued lines, as a shell does
    *_, line = re.findall(rf"memberflow ({command} [^`\n]+)", output)
    return shlex.split(line)


def test_mistakes_on_the_way_to_a_replacement(harness, tmp_path):
    cluster, file = harness.cluster(fresh=True), tmp_path / "join.env"
    old, new = cluster.members[2], cluster.new_member("etcd-5")
    old_id = cluster.id_of(old)
    old.kill()
    peer_url = ["--peer-url", new.peer_url]
    cli_options = ["--until", "added", "--env-file", str(file)]
    options = [*peer_url, *cli_options]

    waiting = harness.command("join", cluster.name, "etcd-5", *options)
    eventually(lambda: "replace it instead" in waiting.stderr_so_far(), "the hint to replace")
    waiting.interrupt()
    join = waiting.wait()
    replacement = ["replace", cluster.name, old_id, "etcd-5", *peer_url, "--only-if-down", *cli_options]
    assert suggested(join, "replace") == replacement, join
    assert suggested(join, "cancel") == ["cancel", cluster.name, "etcd-5"], join
    for name in ((), ("etcd5",)):
        cancel = harness.run("cancel", cluster.name, *name, "--requested-by", "ann")
        assert suggested(cancel, "cancel") == ["cancel", cluster.name, "etcd-5", "--requested-by", "ann"], cancel
    assert harness.run(*suggested(cancel, "cancel")).code == 0

    same_name = harness.run("replace", cluster.name, "etcd-3", "etcd-3", *options)
    assert suggested(same_name, "replace") == ["replace", cluster.name, old_id, "etcd-3", *options], same_name
    typo = harness.run("replace", cluster.name, "etcd3", "etcd-5", *options)
    assert typo.code == 5, typo
    assert "--ignore-missing" not in typo.stderr, typo
    assert harness.run(*suggested(typo, "replace")).code == 0
    new.start(read_env_file(file))
    assert "Replaced etcd-3 with etcd-5" in harness.run("watch", cluster.name, "etcd-5").stdout

    rerun = harness.run(*suggested(typo, "replace"))
    assert rerun.code == 0, rerun
    assert "etcd-3 was already replaced with etcd-5" in rerun.stdout, rerun
    unknown = harness.run("replace", cluster.name, "etcd-8", "etcd-5", *options, "--ignore-missing")
    assert unknown.code == 0, unknown
    assert unknown.stdout.startswith("Nothing to remove: etcd-8 is not"), unknown


def test_client_port_as_peer_port_leads_to_cancel(harness):
    cluster = harness.cluster()
    new = cluster.new_member()
    join, cancel = ("join", cluster.name, new.name, "--peer-url"), ["cancel", cluster.name, new.name]
    waiting = harness.command(*join, "http://127.0.0.1:2379")
    eventually(lambda: "to start" in waiting.stderr_so_far(), "the wait for the new member")
    waiting.interrupt()
    warning = " ".join(waiting.wait().stderr.partition("Warning: ")[2].partition("[1/4]")[0].split())
    assert "client port" in warning, warning
    assert f"memberflow {' '.join(cancel)}" in warning, warning

    added = harness.run(*join, "http://127.0.0.1:2379", "--until", "added")
    assert added.stdout.index("memberflow cancel") < added.stdout.index("start etcd"), added
    assert suggested(added, "cancel") == cancel
    assert harness.run(*cancel).code == 0
    corrected = harness.run(*join, new.peer_url, "--until", "added")
    assert corrected.code == 0, corrected
    assert "memberflow cancel" not in corrected.stdout + corrected.stderr, corrected


def test_two_members_move_to_new_machines_and_keep_their_names(harness, tmp_path):
    cluster = harness.cluster(fresh=True)
    moved = {name: cluster.new_member() for name in ("etcd-2", "etcd-3")}
    old = {member.name: member for member in cluster.members[:3]}

    def apply(*names):
        """Return the arguments of an apply in which these members have moved."""
        members = old | {name: moved[name] for name in names}
        file = tmp_path / "members.txt"
        file.write_text("".join(f"{name}={member.peer_url}\n" for name, member in members.items()))
        return "apply", cluster.name, "--from", str(file), "--prune", "--yes", "--env-dir", str(tmp_path)

    both = harness.run(*apply("etcd-2", "etcd-3"))
    assert both.code == 5, both
    assert "change one entry at a time" in both.stderr, both
    assert "stop" not in both.stderr, both

    first = harness.run(*apply("etcd-2"))
    assert "stop etcd on etcd-2" in first.stderr, first
    assert harness.run(*suggested(first, "ok-to-stop"), "--min-uptime", "0s").code == 0
    old["etcd-2"].kill()
    eventually(lambda: "etcd-2 is down" in harness.run("status", cluster.name).stdout, "etcd-2 to be down")
    too_early = harness.run(*apply("etcd-3"))
    assert "keep etcd-3 running" in too_early.stderr, too_early

    running = harness.command(*apply("etcd-2"))
    eventually((tmp_path / "etcd-2.env").exists, "the member env")
    moved["etcd-2"].start(read_env_file(tmp_path / "etcd-2.env"))
    assert running.wait().code == 0
    second = harness.run(*apply("etcd-2", "etcd-3"))
    assert "stop etcd on etcd-3" in second.stderr, second


def test_one_of_two_voters_is_replaced_in_two_steps_without_stopping_it(harness, tmp_path):
    """These are also the steps of the runbook's NewMemberUnreachable."""
    cluster = harness.cluster(2, fresh=True)
    old = cluster.members[1]
    old_id = cluster.id_of(old)
    new = cluster.new_member()
    in_place = harness.run("replace", cluster.name, old_id, old.name, "--peer-url", new.peer_url)
    assert in_place.code == 5, in_place
    assert f"keep {old.name} running" in in_place.stderr, in_place

    assert harness.run("remove", cluster.name, old_id, "--force").code == 0
    eventually(lambda: old.process.exit_code() is not None, "the removed member to exit")
    file = tmp_path / "join.env"
    join = harness.command("join", cluster.name, old.name, "--peer-url", new.peer_url, "--env-file", str(file))
    eventually(file.exists, "the member env")
    new.start(read_env_file(file))
    assert join.wait().code == 0


def test_recalled_replacement_with_only_the_old_name_changed(harness, tmp_path):
    cluster = harness.cluster(5)
    first, second = cluster.members[2], cluster.members[1]
    first_id, second_id = cluster.id_of(first), cluster.id_of(second)
    replacement = cluster.replace(first.name, new := cluster.new_member())
    replacement.start_member()
    assert replacement.wait().code == 0
    voters = cluster.roles()
    for old, *options in ((second.name,), (second_id, "--force"), (second.name, "--dry-run")):
        recalled = harness.run("replace", cluster.name, old, new.name, "--peer-url", new.peer_url, *options, "--json")
        assert recalled.code == 5, recalled
        for text in ("NameReused", f"{first.name} ({first_id})", f"{second.name} ({second_id})"):
            assert text in recalled.stdout, recalled
    assert cluster.replace(first.name, new).wait().json["attempts"] == {}
    assert cluster.roles() == voters

    recalled = harness.run("replace", cluster.name, second.name, new.name, "--peer-url", new.peer_url)
    assert harness.run(*suggested(recalled, "remove"), "--dry-run").code == 0
    successor, file = cluster.new_member(), tmp_path / "join.env"
    placeholders = {"NAME": successor.name, "URL": successor.peer_url}
    command = [placeholders.get(word, word) for word in suggested(recalled, "replace")]
    assert harness.run(*command, "--until", "added", "--env-file", str(file)).code == 0
    successor.start(read_env_file(file))
    assert harness.run("watch", cluster.name, successor.name).code == 0
    assert cluster.roles().keys() == voters.keys() - {second_id} | {cluster.id_of(successor)}


def cancel_commands(result):
    return [shlex.split(line) for line in re.findall(r"memberflow (cancel [^`\n]+)", result.json["hint"])]


@pytest.mark.parametrize("operation", ["remove", "replace"])
def test_refused_change_does_not_hide_an_open_replacement_from_cancel(harness, operation):
    cluster = harness.cluster()
    old, new = cluster.members[1], cluster.new_member()
    in_place = (cluster.id_of(old), old.name, "--peer-url", new.peer_url)
    refused = harness.run(operation, cluster.name, *(in_place if operation == "replace" else (old.name,)), "--json")
    assert refused.code == 5, refused
    replace = ("replace", cluster.name, old.name, new.name, "--peer-url", new.peer_url, "--until", "added")
    assert harness.run(*replace).code == 0

    mistaken = harness.run("cancel", cluster.name, old.name, "--json")
    assert mistaken.code == 2, mistaken
    assert f"the replacement of {old.name} with {new.name}" in mistaken.json["error"], mistaken
    assert "only if" in mistaken.json["hint"], mistaken
    of_replacement, of_refused = cancel_commands(mistaken)
    selected = harness.run(*of_refused, "--json")
    assert selected.code == 0, selected
    assert selected.json["run_id"] == refused.json["run_id"], selected
    assert "hint" in selected.json, selected
    assert harness.run(*of_replacement, "--json").json["outcome"] == "cancelled"

    repeated = harness.run("cancel", cluster.name, old.name)
    assert repeated.code == 0, repeated
    assert repeated.stdout.startswith("Nothing to cancel"), repeated
    assert "Next:" not in repeated.stdout, repeated


def test_cancelled_removal_does_not_hide_other_removals_from_cancel(harness, tmp_path):
    """An open join removes nobody, so it is not named."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    old, ahead = cluster.members[1], cluster.new_member()
    old_id = cluster.id_of(old)
    cluster.join(ahead).member_env()
    assert cluster.remove(old.name, "--no-wait").wait().code == 0
    for _ in range(2):
        assert harness.run("cancel", cluster.name, old.name).code == 0

    assert cluster.remove(old_id, "--no-wait").wait().code == 0
    Apply(cluster, tmp_path, [ahead])
    others = {change_id(cluster.name, "remove", old_id), apply_id(cluster.name)}
    eventually(lambda: others <= set(harness.executions.running(cluster.name)), "visibility to list the changes")
    mistaken = harness.run("cancel", cluster.name, old.name, "--json")
    assert mistaken.code == 2, mistaken
    assert mistaken.json["error"].endswith(f"the removal of {old_id} and the apply"), mistaken
    for command in cancel_commands(mistaken):
        assert harness.run(*command).code == 0
    assert harness.run("cancel", cluster.name, old.name).code == 0


def test_cancel_of_an_open_removal_lists_the_changes_that_may_still_remove_the_member(harness):
    cluster = harness.cluster()
    cluster.policy = LOOSE
    old = cluster.members[1]
    ahead = cluster.new_member()
    new = cluster.new_member()
    cluster.join(ahead).member_env()

    def remove_and_cancel(*options, env=None):
        assert cluster.remove(old.name, "--no-wait").wait().code == 0
        result = harness.run("cancel", cluster.name, old.name, "--json", *options, env=env)
        assert result.code == 0, result
        assert result.json["outcome"] == "cancelled", result
        return result

    warning = f"Warning: another change may still remove {old.name}"
    assert warning not in remove_and_cancel().stderr

    cluster.replace(old.name, new)
    replacement = cluster.workflow_id(new, "replace")
    eventually(lambda: replacement in harness.executions.running(cluster.name), "visibility to list the replacement")
    assert warning not in remove_and_cancel("--operation", "remove").stderr
    denied = grpc.StatusCode.PERMISSION_DENIED
    with rejecting_proxy(harness.server.address, ListWorkflowExecutions=denied) as (address, _):
        assert warning in remove_and_cancel(env={**harness.env, "TEMPORAL_ADDRESS": address}).stderr

    assert cluster.remove(old.name, "--no-wait").wait().code == 0
    with rejecting_proxy(harness.server.address, GetWorkflowExecutionHistory=denied) as (address, _):
        unreadable = harness.run("cancel", cluster.name, old.name, env={**harness.env, "TEMPORAL_ADDRESS": address})
    assert f"{warning}. The open changes could not be looked up" in unreadable.stderr, unreadable
    assert harness.run("watch", cluster.name, old.name, "--json").json["outcome"] == "cancelled"

    result = remove_and_cancel()
    assert f"{warning}. In progress: the replacement of {old.name} with {new.name}\n" in result.stderr, result
    assert "only if" in result.stderr, result
    assert harness.run(*suggested(result, "cancel"), "--json").json["workflow_id"] == replacement
