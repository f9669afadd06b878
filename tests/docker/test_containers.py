"""Members in containers: their environment, their names and addresses, and their deaths."""

from __future__ import annotations

import pytest

from memberflow.etcd.connection import etcd3
from support.harness.core import eventually
from support.harness.etcd_tools import skip_unavailable


def test_a_member_that_dies_in_its_snapshot(containers):
    """It knows the cluster by the handover alone. It comes back at another address, and becomes a voter."""
    client = etcd3.client(containers.address("etcd-1"), 2379)
    for number in range(40):
        client.put(f"fill/{number}", bytes(1_000_000))
    client.close()
    # With a twentieth of a core, the snapshot takes seconds.
    new, other = containers.add_member("etcd-4", cpu_quota=5_000), containers.members["etcd-3"]
    eventually(lambda: b"receiving database snapshot" in new.logs(), "the snapshot")
    address = containers.address("etcd-4")
    new.kill()
    assert b"saved database snapshot" not in new.logs()
    new.update(cpu_quota=-1)
    other.kill()
    new.start()  # the first free address is the other's
    other.start()
    assert containers.address("etcd-4") != address
    end = containers.watch_change("etcd-4")
    assert (end.code, end.json["outcome"], end.json["verified"]) == (0, "promoted", True), end


def test_a_member_whose_container_is_gone(containers):
    """With its data, its name and its address. A new container replaces it, under the same name."""
    members = containers.memberflow("status", "prod", "--json").json["status"]["members"]
    [old] = [member["id"] for member in members if member["name"] == "etcd-2"]
    containers.members["etcd-2"].remove(force=True)
    containers.add_member("etcd-2", "replace", old)
    end = containers.watch_change("etcd-2")
    assert (end.code, end.json["outcome"], end.json["verified"]) == (0, "replaced", True), end
    assert "http://etcd-2:2379" in end.json["voter_urls"]


def test_ci_has_an_engine(monkeypatch):
    """Elsewhere, tests that miss one are skipped with the reason. On CI they fail."""
    monkeypatch.delenv("CI", raising=False)
    with pytest.raises(pytest.skip.Exception, match="no engine"):
        skip_unavailable("no engine")
    monkeypatch.setenv("CI", "true")
    with pytest.raises(pytest.fail.Exception, match="no engine"):
        skip_unavailable("no engine")
