"""Why a member does not start, on a real member: each mistake with its own evidence."""

from __future__ import annotations

import pytest
from stub_members import client, try_check_status

from activities.waits import StartupDiagnosis
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.etcd_cluster import LocalMember
from memberflow.membership.allow import Allow
from memberflow.membership.errors import ClusterUnreachable
from memberflow.membership.join_rules import evaluate_sync
from memberflow.membership.model import build_member_env
from memberflow.membership.policy import Policy
from memberflow.membership.verdicts import StepContext
from support.harness.command import eventually

REFUSED = "connection refused, and the leader gets no answer from it: is etcd running there?"
FOREIGN = "answers at its peer URL, so it was started without its values or with old data"


def never_started(new, values):
    """Nothing runs there."""


def started_as_a_new_cluster(new, values):
    """STATE=new in place of existing."""
    new.start({**values, "ETCD_INITIAL_CLUSTER_STATE": "new"})


def started_with_old_data(new, values):
    """It was the only member of a cluster of its own."""
    alone = {"ETCD_INITIAL_CLUSTER": f"{new.name}={new.peer_url}", "ETCD_INITIAL_CLUSTER_STATE": "new"}
    new.start({**values, **alone})
    new.wait_until_serving()
    new.stop()
    new.start(values)


def started_with_a_wrong_cluster(new, values):
    """Its own URL alone: etcd ends at once."""
    new.start({**values, "ETCD_INITIAL_CLUSTER": f"{new.name}={new.peer_url}"})
    eventually(lambda: new.process.exit_code() is not None, "the end of the member")


def test_a_voter_that_never_started(single, etcd_binary, tmp_path):
    """`etcdctl member add` to a single member takes its quorum. The values that the error names bring it back."""
    with client(single.client_url) as etcd:
        etcd.check_status()
        new = LocalMember("new", etcd_binary, tmp_path / "new")
        request = rpc_pb2.MemberAddRequest(peerURLs=[new.peer_url], isLearner=False)
        etcd._rpc.send(single.client_url, "MemberAdd", request, 5)
        with pytest.raises(ClusterUnreachable, match="was added as a voter, and never started") as lost:
            etcd.check_status()
        new.start(dict(value.split("=", 1) for value in lost.value.hint.split() if value.startswith("ETCD_")))
        assert len(eventually(lambda: try_check_status(etcd), "the quorum to be back").live_voters) == 2
        new.stop()


@pytest.mark.parametrize(
    ("mistake", "evidence"),
    [
        (never_started, REFUSED),
        (started_as_a_new_cluster, FOREIGN),
        (started_with_old_data, FOREIGN),
        (started_with_a_wrong_cluster, REFUSED),
    ],
)
def test_a_mistake(single, etcd_binary, tmp_path, mistake, evidence):
    """The wait's text says what answers at the peer URL, what the leader sees, and what to check."""
    new = LocalMember("new", etcd_binary, tmp_path / "new")
    with client(single.client_url) as etcd:
        etcd.check_status()
        added = etcd.add_learner((new.peer_url,), 5)
        status = etcd.check_status()
        context = StepContext("prod", status.cluster_id, "new", Policy(), (new.peer_url,), added.id)
        mistake(new, build_member_env(status.members, added.id, "new").env())

        def reason():
            look = etcd.check_status()
            wait = evaluate_sync(look, context)
            return evidence in StartupDiagnosis(context, Allow).explain(etcd, look, 15.0, wait).message

        eventually(reason, f"the evidence: {evidence}")
    new.stop()
