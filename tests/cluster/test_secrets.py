"""What a user of etcd may not do is said by its name, before anything is sent."""

from __future__ import annotations

from support.harness.auth import PASSWORD, credentials, lock


def test_a_user_who_may_not_change_the_cluster(lab, tmp_path):
    """Plan, doctor and the change itself say so by its name, before anything is sent: no waiting mends it."""
    cluster = lab.cluster(fresh=True)
    lock(cluster, guest="reader")
    cluster.access = credentials(tmp_path, "reader", PASSWORD)
    new = cluster.new_member()
    end = cluster.join(new).wait(60)
    assert (end.code, end.answer["outcome"], cluster.changes()) == (5, "refused", []), end
    assert "etcdserver: permission denied" in end.answer["reason"]
    assert "role root" in end.answer["hint"]
    plan = lab.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    refused = next(check for check in plan.answer["checks"] if check["verdict"] == "refuse")
    assert (plan.code, refused["name"], refused["failure"]) == (5, "access", "PermissionDenied"), plan
    doctor = lab.run("doctor", "--json")
    failed = [row["verdict"] for row in doctor.answer["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert any("PermissionDenied" in verdict for verdict in failed), doctor


def test_auth_without_a_user_in_the_file(lab):
    """Plan, doctor and the change itself say so, and nothing retries for ever."""
    cluster = lab.cluster(fresh=True)
    lock(cluster)
    new = cluster.new_member()
    end = cluster.join(new).wait(60)
    assert (end.code, end.answer["outcome"], cluster.changes()) == (5, "refused", []), end
    assert "set username and password_file" in end.answer["hint"], end
    plan = lab.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    assert (plan.code, "(UserEmpty)" in plan.answer["error"]) == (1, True), plan  # it has seen nothing to judge
    doctor = lab.run("doctor", "--json")
    [row] = [row for row in doctor.answer["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert row["level"] == "fail", doctor
