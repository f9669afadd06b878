"""Missing etcd credentials or permissions are reported by name, before any mutation is sent."""

from __future__ import annotations

from support.harness.auth import PASSWORD, credentials, enable_auth


def test_user_without_root_role_is_refused(harness, tmp_path):
    """The change, --dry-run and `doctor` all report PermissionDenied, because retrying would not help."""
    cluster = harness.cluster(fresh=True)
    enable_auth(cluster, guest="reader")
    cluster.access = credentials(tmp_path, "reader", PASSWORD)
    new = cluster.new_member()
    result = cluster.join(new).wait(60)
    assert result.code == 5, result
    assert result.json["outcome"] == "refused", result
    assert cluster.changes() == [], result
    assert "etcdserver: permission denied" in result.json["reason"]
    assert "root role" in result.json["hint"]
    plan = harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    refused = next(check for check in plan.json["checks"] if check["verdict"] == "refuse")
    assert plan.code == 5, plan
    assert refused["name"] == "access", plan
    assert refused["failure"] == "PermissionDenied", plan
    doctor = harness.run("doctor", "--json")
    codes = [row["code"] for row in doctor.json["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert "PermissionDenied" in codes, doctor


def test_missing_credentials_are_refused(harness):
    """The change, --dry-run and `doctor` all report the error instead of retrying forever."""
    cluster = harness.cluster(fresh=True)
    enable_auth(cluster)
    new = cluster.new_member()
    result = cluster.join(new).wait(60)
    assert result.code == 5, result
    assert result.json["outcome"] == "refused", result
    assert cluster.changes() == [], result
    assert "set username and password_file" in result.json["hint"], result
    plan = harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    assert plan.code == 5, plan
    assert [check["failure"] for check in plan.json["checks"]] == ["UserEmpty"], plan
    doctor = harness.run("doctor", "--json")
    [row] = [row for row in doctor.json["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert row["level"] == "fail", doctor
