"""A change does not cut the cluster's clients off unannounced. tests/deploy has the same with a real kube-apiserver."""

from __future__ import annotations

from contextlib import closing, contextmanager

from memberflow.etcd.stubs import rpc_pb2, rpc_pb2_grpc
from support.harness.core import dead_follower, eventually, follower
from support.harness.running_apply import Apply
from support.policies import LOOSE


@contextmanager
def watching(cluster, member):
    """Keep a watch open on the member."""
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"key"))
    with closing(cluster.client(member)) as client:
        responses = rpc_pb2_grpc.WatchStub(client.channel).Watch(iter([request]))
        assert next(responses).created
        yield


def dry_run(harness, *args):
    """Return the exit code of a dry run, and the codes of what it found about clients."""
    result = harness.run(*args, "--dry-run", "--json")
    return result.code, [check["code"] for check in result.json["checks"] if check["name"] == "clients"]


def apply_words(cluster, folder, members):
    file = folder / "planned"
    file.write_text("".join(f"{member.name} {member.peer_url}\n" for member in members))
    return "apply", cluster.name, "--from", str(file), "--prune"


def test_apply_that_keeps_no_healthy_host_is_refused(harness, tmp_path):
    """Keeping a voter that is down does not help the clients. Replacing that voter is not held up."""
    cluster = harness.cluster()
    old, moved = list(cluster.members), [cluster.new_member_on(f"127.0.0.{n}") for n in (2, 3, 4)]

    def plan(members, *args):
        return dry_run(harness, *apply_words(cluster, tmp_path, members), *args)

    assert plan([old[0], *moved[1:]]) == (0, [])
    assert plan(moved) == (5, ["ClientsNotUpdated"])
    assert plan(moved, "--clients-updated") == (0, [])
    assert plan([cluster.new_member(), *moved[1:]]) == (0, ["ClientPortsChange"])
    result = Apply(cluster, tmp_path, moved, "--prune").command.wait()
    assert result.code == 5, result
    assert result.json["failure"] == "ClientsNotUpdated", result
    assert cluster.changes() == [], result
    dead = dead_follower(cluster)
    eventually(lambda: plan([dead, *moved[1:]])[0] == 5, "the refusal of a plan that keeps only the dead voter")
    assert plan([*(member for member in old if member is not dead), moved[0]]) == (0, [])


def test_only_voter_moves_once_clients_are_updated(harness, tmp_path):
    """The apply's replacement is not refused again. The warning is printed while the old member still serves."""
    cluster = harness.cluster(1, fresh=True, stable=False)
    cluster.policy, [old], new = LOOSE, list(cluster.members), cluster.new_member_on("127.0.0.2")
    harness.write_clusters_file()
    replace = ("replace", cluster.name, old.name, new.name, "--peer-url", new.peer_url)
    assert dry_run(harness, *replace) == (5, ["ClientsNotUpdated"])
    assert dry_run(harness, *replace, "--clients-updated") == (0, [])
    refused = cluster.replace(old.name, new, "--force").wait()
    assert refused.code == 5, refused
    assert refused.json["failure"] == "ClientsNotUpdated", refused
    assert cluster.changes() == [], refused
    with watching(cluster, old):
        apply = Apply(cluster, tmp_path, [new], "--prune", "--yes", "--clients-updated")
        eventually(lambda: "serves 1 watcher" in apply.command.stderr_so_far(), "the warning", timeout=20)
    apply.start_members()
    result = apply.command.wait()
    assert result.code == 0, result
    assert result.json["warning_codes"] == ["EndpointsOutdated", "WatchersOnOldMember"], result
    assert result.stderr.count("serves 1 watcher") == 1, result
    assert [member.name for member in cluster.member_list(through=new)] == [new.name]


def test_removing_only_watched_member_warns_beforehand(harness, tmp_path):
    """There is no warning without watchers, or if a remaining voter has some too."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    harness.write_clusters_file()
    leader, old = cluster.leader(), follower(cluster)
    kept, new = [member for member in cluster.members if member is not old], cluster.new_member_on("127.0.0.2")
    commands = (
        ("replace", cluster.name, old.name, new.name, "--peer-url", new.peer_url),
        ("remove", cluster.name, old.name),
        apply_words(cluster, tmp_path, [*kept, new]),
    )
    assert dry_run(harness, *commands[0]) == (0, [])
    with watching(cluster, old):
        assert [dry_run(harness, *command) for command in commands] == [(0, ["WatchersOnOldMember"])] * 3
        with watching(cluster, leader):
            assert dry_run(harness, *commands[0]) == (0, [])
        eventually(lambda: dry_run(harness, *commands[0])[1], "the leader's watch to end")
        replacement = cluster.replace(old.name, new)
        eventually(lambda: "serves 1 watcher" in replacement.command.stderr_so_far(), "the warning", timeout=20)
    assert cluster.sent("MemberRemove") == []
    harness.cancel(cluster.workflow_id(new, "replace"))
    assert "WatchersOnOldMember" in replacement.wait().json["warning_codes"]
