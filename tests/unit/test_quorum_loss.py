"""A cluster without a quorum is explained by the list that one voter keeps for itself."""

from __future__ import annotations

import pytest
from status_builders import voter

from memberflow.membership.model import Member
from memberflow.membership.quorum_loss import quorum_loss_error

ADDED = Member("b", "", ("http://10.0.0.9:2380",), (), is_learner=False)
REFUSED = "http://10.0.0.2:2379: connection refused"
VALUES = (
    "ETCD_NAME=NAME ETCD_INITIAL_CLUSTER=etcd-1=http://10.0.0.1:2380,NAME=http://10.0.0.9:2380 "
    "ETCD_INITIAL_CLUSTER_STATE=existing ETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.0.0.9:2380"
)

SAVE = (
    "etcd-1 lives and has the data. Save it now with `etcdctl --endpoints=http://10.0.0.1:2379 snapshot save etcd.db`"
)


@pytest.mark.parametrize(
    ("members", "silent", "told", "hint"),
    [
        (
            [voter(1), ADDED],
            {"b": ""},
            "of 2 voters 1 answers. The member at http://10.0.0.9:2380 was added as",
            VALUES,
        ),
        ([voter(1), voter(2)], {"2": REFUSED}, f"of 2 voters 1 answers. etcd-2 (2): {REFUSED}", "with their data"),
        ([voter(1), voter(2), voter(3), ADDED], {"2": REFUSED, "3": "", "b": ""}, "1 answers. etcd-2 (2)", SAVE),
    ],
)
def test_why_there_is_no_quorum(members, silent, told, hint):
    """A voter that never started is the cause where its start brings the quorum back."""
    error = quorum_loss_error(tuple(members), silent)
    assert told in str(error)
    assert hint in error.hint


def test_an_election_is_no_lack_of_voters():
    """Enough of them answer, and the next look succeeds."""
    assert quorum_loss_error((voter(1), voter(2), voter(3)), {"3": REFUSED}) is None
