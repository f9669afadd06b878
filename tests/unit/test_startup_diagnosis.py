"""Why a member does not start: from the answer at its peer URL, and the leader's view of it."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import CLUSTER_ID, NEW_ID, NEW_URL, cluster, context, learner, member_status

from activities.status_checks import evaluate
from activities.waits import StartupDiagnosis, explain_unresponsive_learner
from memberflow.membership.allow import Allow
from memberflow.membership.etcd_errors import EtcdError, Kind
from memberflow.membership.join_rules import diagnose_not_started
from memberflow.membership.model import RaftProgress
from memberflow.membership.policy import Policy
from memberflow.membership.verdicts import Wait
from memberflow.messages.activity_io import StepInput

REFUSED = EtcdError(Kind.Unreachable, f"{NEW_URL}: connection refused")
GUARDED = EtcdError(Kind.ClientCertRequired, "certificate required")
NOT_STARTED = Wait("member etcd-9 has not started", phase="not started")


def seen(state=""):
    """A look at a learner that has not started, which the leader has in this state."""
    status = cluster(3, learner(name=""))
    return cluster(3, learner(name=""), progress={**status.progress, NEW_ID: RaftProgress(0, state)} if state else {})


@pytest.mark.parametrize(
    ("state", "answer", "expected"),
    [
        ("StateProbe", REFUSED, f"{REFUSED}, and the leader gets no answer from it: is etcd running there?"),
        ("StateReplicate", REFUSED, f"{REFUSED}, and the leader reaches it: is etcd running there?"),
        ("", REFUSED, f"{REFUSED}, and the leader does not show it: is etcd running there?"),
        ("StateProbe", "beef", "another cluster (beef) answers at its peer URL, so it was started with"),
        (
            "StateProbe",
            CLUSTER_ID,
            "it answers this worker at its peer URL, and the leader gets no answer from it: can the voters reach this",
        ),
    ],
)
def test_the_reason(state, answer, expected):
    """Each has another thing to check."""
    assert diagnose_not_started(seen(state), context(NEW_ID), answer).startswith(expected)


def test_a_server_that_wants_a_certificate():
    """Without its values, etcd makes a cluster of its own. Where peers use TLS, it does not even say that."""
    told = diagnose_not_started(seen("StateProbe"), context(NEW_ID), GUARDED, ("CN=etcd", "CN=etcd"))
    assert "most likely a cluster of its own, started without the values of `memberflow env prod etcd-9`" in told


def test_a_certificate_of_another_authority():
    """Who issued it is no guess."""
    told = diagnose_not_started(seen("StateProbe"), context(NEW_ID), GUARDED, ("CN=etcd (key 1)", "CN=etcd (key 2)"))
    assert told.startswith(
        "its peer certificate was issued by CN=etcd (key 1), and those of the voters by CN=etcd (key 2)"
    )


def test_a_log_that_the_new_member_cannot_read():
    """Voters that came from 3.5 keep entries in its form, until a snapshot takes their place."""
    old = cluster(3, learner(name=""), statuses={"1": member_status("1", version="3.6.16")})
    assert "`unmarshal should never fail` is etcd 3.7" in diagnose_not_started(old, context(NEW_ID), REFUSED)
    assert "unmarshal" not in diagnose_not_started(seen(), context(NEW_ID), REFUSED)


@pytest.mark.parametrize(
    ("url", "told"),
    [
        (
            "http://0.0.0.0:2379",
            "the learner does not answer: it advertises http://0.0.0.0:2379, which is not an address",
        ),
        (
            "http://localhost:2379",
            "the learner does not answer: it advertises http://localhost:2379, which only its own",
        ),
        ("http://10.0.0.9:2379", "the learner does not answer: DeadlineExceeded"),
    ],
)
def test_a_learner_at_a_client_url_that_leads_nowhere(url, told):
    """It has caught up, and nobody can ask it."""
    status = cluster(3, replace(learner(), client_urls=(url,)), down=(NEW_ID,))
    look = evaluate(status, StepInput("promote_learner", context(NEW_ID)))
    assert explain_unresponsive_learner(look, look.verdict, NEW_ID).message.startswith(told)


class Peer:
    """The peer port of a member that does not run. It counts the questions."""

    def __init__(self):
        self.asked = 0

    def peer_cluster_id(self, urls):
        self.asked += 1
        raise EtcdError(Kind.Unreachable, f"{urls[0]}: connection refused")


def test_it_is_asked_now_and_then():
    """Not in the seconds in which every member starts, and not at every look afterwards."""
    peer, absence = Peer(), StartupDiagnosis(context(NEW_ID), Allow)
    waits = [absence.explain(peer, seen("StateProbe"), waited, NOT_STARTED) for waited in (0, 14, 15, 16, 31)]
    assert [wait.message == NOT_STARTED.message for wait in waits] == [True, True, False, False, False]
    assert (peer.asked, str(REFUSED) in waits[-1].message) == (2, True)
    replicating = Wait("the learner is 5 raft entries behind", phase="replicating")
    assert absence.explain(peer, seen("StateReplicate"), 60, replicating) == replicating


def test_a_peer_url_that_the_file_does_not_allow_is_not_dialled():
    """The worker's own network must not be searched with a request."""
    peer = Peer()
    absence = StartupDiagnosis(context(NEW_ID), lambda: Allow(peer_urls=("https://*.example.com:2380",)))
    assert absence.explain(peer, seen("StateProbe"), 60, NOT_STARTED) == NOT_STARTED
    assert peer.asked == 0


def test_a_short_start_timeout_is_explained_too():
    """The reason is known before the clock rings."""
    peer, absence = Peer(), StartupDiagnosis(context(NEW_ID, Policy(start_timeout="8s")), Allow)
    assert absence.explain(peer, seen("StateProbe"), 3, NOT_STARTED) == NOT_STARTED
    assert str(REFUSED) in absence.explain(peer, seen("StateProbe"), 4, NOT_STARTED).message
