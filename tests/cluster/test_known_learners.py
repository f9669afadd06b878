"""Permanent learners that the policy lists in `known_learners` do not block joins."""

from __future__ import annotations

from memberflow.etcd.stubs import rpc_pb2


def test_join_ignores_known_learner(harness):
    """With --max-learners=2, the standby remains a learner and causes neither a wait nor a warning."""
    cluster = harness.cluster(flags=("--max-learners=2",))
    cluster.single_use = True
    client = cluster.client(cluster.leader())
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)
    standby = f"{client.clusterstub.MemberAdd(request, timeout=5).member.ID:x}"
    client.close()
    cluster.policy = {"known_learners": [standby]}
    join = cluster.join(cluster.new_member(flags=("--max-learners=2",)))
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert result.json["warnings"] == [], result
    assert cluster.roles()[standby] == "learner"
