"""Whom an activity obeys: its own name, the change that runs it and the worker's file, and no payload against them."""

from __future__ import annotations

from dataclasses import replace

import pytest
from temporalio.testing import ActivityEnvironment

from activities.authorization import Authorizer, NotAllowed, UntrustedCaller
from memberflow.membership.allow import Allow
from memberflow.membership.errors import MemberflowError
from memberflow.membership.policy import Policy
from memberflow.membership.steps import STEPS
from memberflow.membership.verdicts import StepContext
from memberflow.messages.activity_io import StepInput
from support.fake_etcd.activity_environment import activity_environment
from support.fake_etcd.cluster import CLUSTER_ID, FakeCluster
from support.fake_etcd.etcd import FakeEtcd

FACTS = StepContext("prod", CLUSTER_ID, "etcd-4", Policy(), ("http://etcd-4:2380",), "a1")
MEMBER_ENV = {
    "ETCD_NAME": "etcd-4",
    "ETCD_INITIAL_CLUSTER": "etcd-1=http://etcd-1:2380,etcd-4=http://etcd-4:2380",
    "ETCD_INITIAL_CLUSTER_STATE": "existing",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS": "http://etcd-4:2380",
}


class File:
    """A clusters file with one cluster in memory."""

    def __init__(self, policy: Policy | None = None, allow: Allow | None = None):
        self.etcd = FakeEtcd(FakeCluster(3))
        self._policy, self._allow = policy or Policy(), allow or Allow()

    def policy(self, cluster):
        return self._policy

    def allow(self, cluster):
        return self._allow

    def connect(self, cluster):
        return self.etcd


class Server:
    """Temporal, of which the run is asked whose it was at first."""

    client = None

    def __init__(self, original: str = "another-run"):
        self._original = original

    def call(self, question):
        question.close()
        return self._original


def asked(environment: ActivityEnvironment, do, *args, file: File | None = None, server: Server | None = None):
    """The answer of Trust's method, asked from within an activity."""
    trust = Authorizer(file or File(), server or Server())
    return environment.run(lambda: getattr(trust, do)(*args))


def refusal(*args, **more) -> MemberflowError:
    with pytest.raises((UntrustedCaller, NotAllowed)) as caught:
        asked(*args, **more)
    return caught.value


def order(environment: ActivityEnvironment, step: str = "add", **context) -> StepInput:
    return StepInput(step, replace(FACTS, **context))


@pytest.mark.parametrize("activity", STEPS)
@pytest.mark.parametrize("step", ["add", "promote", "rollback", "move", "remove", "gone"])
def test_the_step_of_an_act_is_its_own(activity, step):
    """An order that says `add` to a removal would have it judged as an add, which a removal always passes."""
    environment = activity_environment(activity, "replace")
    assert asked(environment, "act", order(environment, step)).step == activity


def test_the_policy_is_the_workers_own():
    """Whatever the order says: its caller may have made it up."""
    own, told = Policy(min_voters=3), Policy(min_voters=1)
    environment = activity_environment("remove_member", "remove")
    assert asked(environment, "act", order(environment, policy=told), file=File(own)).context.policy == own


def test_only_a_replace_has_another_half():
    """A removal that says that a voter comes, or has come, in its place would be judged by that."""
    told = {"returning": True, "successor": "a1"}
    remove, replacing = (
        activity_environment("remove_member", "remove"),
        activity_environment("remove_member", "replace"),
    )
    context = asked(remove, "act", order(remove, **told)).context
    assert (context.is_replacement_pending, context.successor) == (False, "")
    context = asked(replacing, "act", order(replacing, **told)).context
    assert (context.is_replacement_pending, context.successor) == (True, "a1")


@pytest.mark.parametrize(
    ("activity", "operation", "context", "allow"),
    [
        ("remove_member", "remove", {"force": True}, Allow(force=False)),
        ("remove_member", "remove", {}, Allow(operations=("join",))),
        ("add_learner", "join", {}, Allow(peer_urls=("http://*.example:2380",))),
        ("promote_learner", "join", {}, Allow(peer_urls=("http://*.example:2380",))),
        ("move_leader", "remove", {}, Allow(operations=())),
    ],
)
def test_what_the_file_does_not_allow_is_not_done(activity, operation, context, allow):
    """Whatever was allowed when the change began; what it added may still be taken back."""
    environment = activity_environment(activity, operation)
    refused = refusal(environment, "act", order(environment, **context), file=File(allow=allow))
    assert refused.code == "NotAllowed"
    environment = activity_environment("remove_learner", operation)
    assert asked(environment, "act", order(environment, **context), file=File(allow=allow))


@pytest.mark.parametrize(
    "context",
    [
        {"name": "a\nb"},
        {"name": "x" * 200},
        {"peer_urls": ("http://a,b:2380",)},
        {"peer_urls": ("http://0.0.0.0:2380",)},
        {"peer_urls": ("http://root:secret@etcd-4:2380",)},
        {"peer_urls": tuple(f"http://etcd-4:{port}" for port in range(1, 18))},
        {"member_id": "../a1"},
        {"member_id": "A1"},
    ],
)
def test_names_in_an_order_are_checked_as_in_a_request(context):
    """They go to etcd, to a log and to a handover all the same."""
    environment = activity_environment("add_learner", "join")
    assert refusal(environment, "act", order(environment, **context)).name == "UntrustedCaller"


def test_an_act_sends_a_url_in_its_one_spelling():
    """The judgements compare text, and etcd is sent the text that was judged."""
    environment = activity_environment("add_learner", "join")
    odd = order(environment, peer_urls=("HTTP://ETCD-4:02380/",))
    assert asked(environment, "act", odd).context.peer_urls == ("http://etcd-4:2380",)
