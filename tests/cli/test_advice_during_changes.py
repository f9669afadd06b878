"""`status`, `doctor` and `setup` do not advise doing, or undoing, what an open change is doing."""

from __future__ import annotations

from contextlib import closing

from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.reasons.codes import Code
from support.harness.core import dead_follower, eventually
from support.harness.running_apply import Apply


def hints(cluster, code):
    """Return the hints of the warnings with this code, which `status` and `doctor` must agree on."""
    run = cluster.harness.run
    in_status = [w["hint"] for w in run("status", cluster.name, "--json").json["warnings"] if w["code"] == code]
    checks = [c for c in run("doctor", "--json").json["checks"] if c["check"] == f"cluster {cluster.name}"]
    assert [c["hint"] for c in checks if c["code"] == code] == in_status
    return in_status


def wait_until_queued(cluster, workflow_id):
    cluster.harness.wait_for_code(workflow_id, Code.QUEUED)
    status = ("status", cluster.name, "--json")
    eventually(lambda: workflow_id in str(cluster.harness.run(*status).json["changes"]), "visibility to list it")


def test_replacement_that_waits_for_its_new_member(harness):
    cluster = harness.cluster(fresh=True)
    old, new = dead_follower(cluster), cluster.new_member()
    cluster.extra_endpoints.append(new.advertised)
    cluster.replace(old.name, new).member_env()

    assert hints(cluster, Code.BELOW_MIN_VOTERS) == [""]
    env = {**harness.env, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
    for command in (("status", cluster.name), ("setup", cluster.name), ("setup", cluster.name, "--refresh")):
        output = harness.run(*command, env=env).stdout
        assert f"the replacement by {new.name} is in progress" in " ".join(output.split()), output
        assert not any(text in output for text in ("memberflow join", "memberflow remove", new.advertised)), output
    assert new.advertised in harness.clusters_file.read_text()

    harness.run("cancel", cluster.name, new.name)
    [hint] = hints(cluster, Code.BELOW_MIN_VOTERS)
    assert "memberflow join" in hint


def test_only_a_voter_that_no_open_change_removes_gets_the_advice_to_replace_it(harness):
    cluster = harness.cluster(5)
    first, second = [m for m in cluster.members if m is not cluster.leader()][:2]
    cluster.join(cluster.new_member()).member_env()  # it holds the lock, so that the others stay open
    first.kill()
    second.kill()

    cluster.remove(first.name, "--force")
    wait_until_queued(cluster, f"memberflow:{cluster.name}:remove:{first.name}")
    no_hint, hint = sorted(hints(cluster, Code.VOTER_DOWN))
    assert no_hint == ""
    assert f"memberflow replace {cluster.name} {cluster.id_of(second)}" in hint

    replacement = cluster.replace(cluster.id_of(second), cluster.new_member())
    wait_until_queued(cluster, cluster.workflow_id(replacement.new, "replace"))
    assert hints(cluster, Code.VOTER_DOWN) == ["", ""]


def test_apply_covers_the_members_that_it_has_not_reached_yet(harness, tmp_path):
    cluster = harness.cluster(5)
    kept, listed, unlisted, *others = sorted(cluster.members, key=lambda member: member is not cluster.leader())
    listed_id, new = cluster.id_of(listed), cluster.new_member()
    cluster.join(new).member_env()  # the apply finishes this join first
    Apply(cluster, tmp_path, [kept, listed, *others, new], "--prune", "--yes")
    harness.wait_for_code(f"memberflow:{cluster.name}:apply", Code.AWAITING_OTHER_CHANGE)
    listed.kill()
    unlisted.kill()

    no_hint, hint = sorted(hints(cluster, Code.VOTER_DOWN))
    assert no_hint == ""
    assert f"memberflow replace {cluster.name} {listed_id}" in hint


def test_join_of_a_voter_that_etcdctl_added(harness):
    cluster = harness.cluster(fresh=True)
    new = cluster.new_member()
    with closing(cluster.client(cluster.leader())) as client:
        client.clusterstub.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[new.peer_url]), timeout=5)
    cluster.join(new).member_env()
    assert hints(cluster, Code.VOTER_NEVER_STARTED) == [""]
