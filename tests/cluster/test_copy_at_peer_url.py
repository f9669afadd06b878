"""No learner is added at the peer URL of a copy of the cluster, whose response would make the voters exit."""

from __future__ import annotations

import socket

from memberflow.local.etcd_cluster import bootstrap
from support.faults.disks import start_copy
from support.harness.core import follower
from support.harness.running_apply import Apply


def test_every_change_is_refused_until_the_copy_is_gone(harness, tmp_path):
    cluster = harness.cluster()
    cluster.single_use = True
    voters = list(cluster.members)
    original = follower(cluster)
    new = cluster.new_member()
    start_copy(original, new)
    url = ("--peer-url", new.peer_url)
    for command in (
        ("replace", cluster.name, original.name, new.name, *url, "--dry-run"),
        ("replace", cluster.name, original.name, new.name, *url, "--order", "remove-first", "--force"),
        ("join", cluster.name, new.name, *url),
    ):
        result = harness.run(*command, "--json")
        assert result.code == 5, result
        assert "PeerURLConflict" in result.stdout, result
    result = Apply(cluster, tmp_path, [*voters, new]).command.wait()
    assert result.code == 5, result
    assert result.json["failure"] == "PeerURLConflict", result
    assert new.peer_url in result.json["reason"], result
    named = [voter for voter in voters if voter.name in result.json["reason"]]
    assert named == [voter for voter in voters if voter is not original], result
    assert cluster.counts() == (0, 0, 0)
    assert all(member.process.exit_code() is None for member in cluster.members)

    new.stop()
    (new.directory / "data").rename(tmp_path / "aside")
    join = cluster.join(new)
    join.start_member()
    result = join.wait()
    assert result.code == 0, result


def test_another_cluster_or_silence_at_the_peer_url_does_not_prevent_the_add(harness):
    """Provisioning systems clean such a machine after they have started the change."""
    cluster = harness.cluster()
    new = cluster.new_member()
    bootstrap([new], "another")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent_url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        result = cluster.join(new, "--peer-url", silent_url, "--until", "added").wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "added", result
