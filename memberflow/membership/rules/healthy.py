"""The rule of `memberflow status --check`: whether a cluster is whole, as it should be at the end of a rollout."""

from __future__ import annotations

from memberflow.membership.diagnosis.peers import peer_connectivity_warnings
from memberflow.membership.diagnosis.wording import describe_unhealthy_voters, unhealthy_voters_code
from memberflow.membership.model.status import ClusterStatus, State
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.lists import join_words
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.cluster import blocking_alarm
from memberflow.membership.rules.common_guards import wait_if_unstable
from memberflow.membership.rules.stop import StopRequest, recently_started, wait_for_uptime


def find_health_problem(status: ClusterStatus, request: StopRequest) -> Reason | None:
    """
    Return None if every voter is shown to be healthy and connected, and no alarm blocks writes. Otherwise, say why not.

    There must also be `min_voters` voters. Only the worker knows the policy, so that comes from the request's warnings.

    Learners do not matter. The request's `assume_connected` excuses the voters whose `/metrics` is unavailable. A voter
    must also have its `min_uptime`, if its uptime is known: one in a crash loop looks healthy between two crashes.
    """
    if alarm := blocking_alarm(status, request.cluster):
        return alarm
    if wait := wait_if_unstable(status):
        return Reason(wait.message, code=wait.code)  # its hint is for an open change
    if unhealthy := describe_unhealthy_voters(status):
        return Reason(unhealthy, code=Code.VOTERS_DIVERGED if status.diverged else unhealthy_voters_code(status))
    if unchecked := [m.name for m in status.voters if status.state(m) is not State.HEALTHY]:
        return Reason(f"the health check has not covered {join_words(sorted(unchecked))}", code=Code.CHECKING_STATUS)
    if problem := _find_connectivity_problem(status, request):
        return problem
    if recent := recently_started(status, status.voters, request.min_uptime):
        return wait_for_uptime(recent, request.min_uptime)
    return next((warning for warning in request.warnings if warning.code == Code.BELOW_MIN_VOTERS), None)


def _find_connectivity_problem(status: ClusterStatus, request: StopRequest) -> Reason | None:
    """Return why the voters are not known to reach each other, or None if they are."""
    without_learners = status.without(*(m.id for m in status.learners))
    if disconnected := peer_connectivity_warnings(without_learners):
        return disconnected[0]
    unknown = [m.name for m in status.voters if not status.connectivity or m.id in status.connectivity.without_metrics]
    if not unknown or len(status.voters) == 1 or request.assume_connected:
        return None
    message = f"cannot check the peer connectivity of {join_words(sorted(unknown))}: `/metrics` is unavailable"
    hint = "give the worker access to `/metrics`, or check the peer connections yourself and use --assume-connected"
    return Reason(message, hint, Code.PEER_CONNECTIVITY_UNKNOWN)
