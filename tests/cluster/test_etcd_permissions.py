"""What a user of etcd may not do is said by its name, before anything is sent."""

from __future__ import annotations

from support.harness.auth import PASSWORD, credentials, enable_auth


def test_a_user_who_may_not_change_the_cluster(harness, tmp_path):
    """Plan, doctor and the change itself say so by its name, before anything is sent: no waiting mends it."""
    cluster = harness.cluster(fresh=True)
    enable_auth(cluster, guest="reader")
    cluster.access = credentials(tmp_path, "reader", PASSWORD)
    new = cluster.new_member()
    end = cluster.join(new).wait(60)
    assert (end.code, end.json["outcome"], cluster.changes()) == (5, "refused", []), end
    assert "etcdserver: permission denied" in end.json["reason"]
    assert "role root" in end.json["hint"]
    plan = harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    refused = next(check for check in plan.json["checks"] if check["verdict"] == "refuse")
    assert (plan.code, refused["name"], refused["failure"]) == (5, "access", "PermissionDenied"), plan
    doctor = harness.run("doctor", "--json")
    failed = [row["verdict"] for row in doctor.json["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert any("PermissionDenied" in verdict for verdict in failed), doctor


def test_auth_without_a_user_in_the_file(harness):
    """Plan, doctor and the change itself say so, and nothing retries for ever."""
    cluster = harness.cluster(fresh=True)
    enable_auth(cluster)
    new = cluster.new_member()
    end = cluster.join(new).wait(60)
    assert (end.code, end.json["outcome"], cluster.changes()) == (5, "refused", []), end
    assert "set username and password_file" in end.json["hint"], end
    plan = harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    assert (plan.code, "(UserEmpty)" in plan.json["error"]) == (1, True), plan  # it has seen nothing to judge
    doctor = harness.run("doctor", "--json")
    [row] = [row for row in doctor.json["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert row["level"] == "fail", doctor
