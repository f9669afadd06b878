"""A proxy passes a member's gRPC on, but lets its pages hang. The timeouts must not make every status check stale."""

from __future__ import annotations

import pytest

from memberflow.membership.reasons.failures import Failure
from support.harness.core import Cluster, LocalMember, follower
from support.harness.etcd_versions import latest_binary, old_binary
from support.harness.relay import Fault

PAGES = ("/metrics", "/debug/vars")


def hang(cluster: Cluster, member: LocalMember, *pages: str) -> list[Fault]:
    faults = [Fault(f"GET {page}", "delay", times=None, seconds=10) for page in pages]
    for fault in faults:
        cluster.relays[member.name].inject(fault)
    return faults


@pytest.mark.parametrize(("version", "follower_pages"), [("3.5", ()), ("3.6.5", PAGES)])
def test_learner_with_hanging_pages_is_promoted(harness, version, follower_pages):
    """On both versions, only `/metrics` shows a default quota. On 3.6.5, it is also read for the follower's role."""
    cluster = harness.cluster(binary=latest_binary(version) if version == "3.5" else old_binary(version))
    new = cluster.new_member()
    faults = hang(cluster, new, *PAGES)
    hang(cluster, follower(cluster), *follower_pages)
    join = cluster.join(new)
    join.start_member()
    result = join.wait(100)
    assert result.json["outcome"] == "promoted", result
    assert cluster.counts() == (1, 1, 0)
    assert all(fault.hits for fault in faults)


def test_force_new_cluster_rolls_back_although_metrics_hang(harness):
    cluster = harness.cluster(binary=latest_binary("3.5"))
    new = cluster.new_member(flags=("--force-new-cluster",))
    [fault] = hang(cluster, new, "/metrics")
    join = cluster.join(new)
    join.start_member()
    result = join.wait()
    assert result.json["outcome"] == "rolled-back", result
    assert result.json["failure"] == Failure.UNFIT_MEMBER, result
    assert fault.hits
