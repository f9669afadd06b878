"""What an act does before its one call: the token, the look, the question; and what it says when one of them fails."""

from __future__ import annotations

import pytest

from activities.mutations import Mutations
from memberflow.membership.allow import Allow
from memberflow.membership.errors import ClusterUnreachable, InvalidConfiguration
from memberflow.membership.etcd_errors import EtcdError, Kind
from memberflow.membership.policy import Policy
from memberflow.membership.verdicts import StepContext
from memberflow.messages.activity_io import StepInput
from support.fake_etcd.activity_environment import activity_environment
from support.fake_etcd.cluster import CLUSTER_ID, FakeCluster
from support.fake_etcd.etcd import FakeEtcd


class Told(FakeEtcd):
    """Notes what it is asked for, in order; what it is told to, it raises instead."""

    def __init__(self, **raises):
        super().__init__(FakeCluster(3))
        self.asked = []
        self._raises = raises

    def connect(self, name):
        return self

    def names(self):
        return ("c",)

    def policy(self, name):
        return Policy()

    def allow(self, name):
        return Allow()

    def _note(self, what):
        self.asked.append(what)
        if error := self._raises.get(what):
            raise error

    def authenticate(self, avoid=()):
        assert avoid == ("a-url",)
        self._note("authenticate")

    def check_status(self, avoid=(), *scope, **more):
        self._note("look")
        return super().check_status(avoid, *scope, **more)

    def add_learner(self, peer_urls, deadline):
        self._note("add")
        return super().add_learner(peer_urls, deadline)


class Granting:
    """Temporal, as far as an act asks it: it may send."""

    def __init__(self, etcd):
        self._etcd = etcd

    def call(self, answer):
        return answer

    def reason_not_to_send(self, cluster, sent_to):
        assert sent_to == self._etcd.cluster.leader
        self._etcd._note("ask")
        return "", False


def add(etcd):
    context = StepContext("prod", CLUSTER_ID, "etcd-4", Policy(), ("http://etcd-4:2380",), avoid=("a-url",))
    environment = activity_environment("add_learner")
    # The step of an act is its own, whatever an order says.
    order = StepInput("remove", context)
    return environment.run(Mutations(etcd, Granting(etcd)).activities()[0], order)


def test_a_token_is_asked_for_before_anything_is_checked():
    """So that nothing comes between the last check and the call."""
    etcd = Told()
    assert add(etcd).applied == "yes"
    assert etcd.asked == ["authenticate", "look", "ask", "add", "look"]


ERRORS = [EtcdError(Kind.AuthFailed, "wrong password"), OSError("no such file"), KeyError("a bug")]


@pytest.mark.parametrize("step", ["authenticate", "look", "ask"])
@pytest.mark.parametrize("error", ERRORS)
def test_whatever_fails_before_the_call_means_that_nothing_was_sent(step, error):
    """Also what nobody foresaw: its type is told, and nobody has to find out whether the call was applied."""
    etcd = Told(**{step: error})
    report = add(etcd)
    assert (report.sent, report.applied, report.reason.code) == (False, "no", "NotSent")
    assert type(error).__name__ in report.reason.message
    assert etcd.asked[-1] == step


def test_files_that_cannot_be_used_send_nothing():
    """A leader that is not looked at is connected to by the call itself."""
    report = add(Told(add=InvalidConfiguration("ca /a: no PEM")))
    assert (report.sent, report.reason.message) == (False, "ca /a: no PEM")


def test_a_report_names_the_member_that_was_sent_the_call():
    """Its answer may be lost with it, and it alone knows then whether the effect still comes."""
    etcd = Told(add=EtcdError(Kind.DeadlineExceeded, "Deadline Exceeded", "DEADLINE_EXCEEDED"))
    report = add(etcd)
    assert (report.applied, report.sent_to) == ("maybe", etcd.cluster.leader)
    assert not add(Told(look=ClusterUnreachable("nobody answers"))).sent_to
