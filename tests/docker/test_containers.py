"""Members in containers: the member env, DNS names, changing addresses and crashes."""

from __future__ import annotations

import pytest

from memberflow.etcd.transport.connection import etcd3
from support.harness.core import eventually
from support.harness.etcd_tools import skip_unavailable


def test_join_survives_container_restart_during_snapshot(containers):
    """The member is configured only by its member env. It restarts at a different address, and is still promoted."""
    client = etcd3.client(containers.address("etcd-1"), 2379)
    for number in range(40):
        client.put(f"fill/{number}", bytes(1_000_000))
    client.close()
    # With 5% of a core, the snapshot takes several seconds.
    new, other = containers.add_member("etcd-4", cpu_quota=5_000), containers.members["etcd-3"]
    eventually(lambda: b"receiving database snapshot" in new.logs(), "the snapshot")
    address = containers.address("etcd-4")
    new.kill()
    assert b"saved database snapshot" not in new.logs()
    new.update(cpu_quota=-1)
    other.kill()
    new.start()  # takes the first free address, which was the other member's
    other.start()
    assert containers.address("etcd-4") != address
    result = containers.watch_change("etcd-4")
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert result.json["verified"] is True, result


def test_deleted_container_is_replaced_under_same_name(containers):
    """The old member's data, DNS name and address are all gone."""
    members = containers.memberflow("status", "prod", "--json").json["status"]["members"]
    [old] = [member["id"] for member in members if member["name"] == "etcd-2"]
    containers.members["etcd-2"].remove(force=True)
    containers.add_member("etcd-2", "replace", old)
    result = containers.watch_change("etcd-2")
    assert result.code == 0, result
    assert result.json["outcome"] == "replaced", result
    assert result.json["verified"] is True, result
    assert "http://etcd-2:2379" in result.json["voter_urls"]


def test_missing_docker_engine_fails_only_in_ci(monkeypatch):
    """Outside CI, tests that need a Docker engine are skipped with the reason."""
    monkeypatch.delenv("CI", raising=False)
    with pytest.raises(pytest.skip.Exception, match="no engine"):  # noqa: TID251
        skip_unavailable("no engine")
    monkeypatch.setenv("CI", "true")
    with pytest.raises(pytest.fail.Exception, match="no engine"):
        skip_unavailable("no engine")
