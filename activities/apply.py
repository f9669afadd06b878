"""ApplyActivities state: compares a cluster with the list of an apply, and follows the changes on the way there."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from temporalio import activity

from activities.clusters_file import Clusters
from activities.failures import as_application_errors
from activities.heartbeat import heartbeating
from activities.past_changes import check_cluster_status
from activities.peer_urls import check_url_spelling, normalize_peer_urls
from activities.preflight import check_operation, with_recheck
from activities.status_checks import is_fatal_at_first_check
from activities.temporal_client import TemporalClient
from memberflow.client.changes import pending_removal, read_lock
from memberflow.membership.allow import Allow, check_allowed
from memberflow.membership.checks import Check, check_cluster, check_endpoints_after_apply, refusal
from memberflow.membership.desired_state import ChangePlan, compare
from memberflow.membership.errors import MemberflowError
from memberflow.membership.etcd import Etcd
from memberflow.membership.etcd_errors import Kind, has_kind
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus
from memberflow.membership.names import host_port_of
from memberflow.membership.policy import Policy
from memberflow.membership.preflight import is_down
from memberflow.membership.verdicts import Refuse, StepContext, Wait, wait_if_unstable
from memberflow.messages.apply import ApplyRequest, CompareInput, CompareResult, DesiredMember
from memberflow.messages.ids import describe_change
from memberflow.messages.lock import LockState


class ApplyActivities:
    """The looks of an apply. They change nothing."""

    def __init__(self, clusters: Clusters, temporal: TemporalClient) -> None:
        self._clusters = clusters
        self._temporal = temporal

    @activity.defn(no_thread_cancel_exception=True)
    def compare_members(self, question: CompareInput) -> CompareResult:
        """One look, and the changes that are left by the policy of this worker's clusters file."""
        with (
            as_application_errors(is_final=lambda error: not question.cluster_id and is_fatal_at_first_check(error)),
            heartbeating(),
        ):
            return with_recheck(lambda: self._compare(question))

    def _compare(self, question: CompareInput) -> CompareResult:
        request, name = question.request, question.cluster
        instead = "Without --prune, no member leaves, and no answer is needed" if request.prune else ""
        etcd, status, strange = check_cluster_status(question, self._clusters, self._temporal, lambda _: instead)
        spelled = [normalize_peer_urls(etcd, status, each.peer_urls) for each in request.members]
        members = [m.model_copy(update={"peer_urls": urls}) for m, urls in zip(request.members, spelled, strict=True)]
        policy = self._clusters.policy(name)
        way = compare(status, members, policy, prune=request.prune)
        wait = wait_if_unstable(status) if way.steps else self._why_not_reached(name, status, members)
        ahead: tuple[Check, ...] = ()
        if way.steps and not question.cluster_id:
            listed = request.model_copy(update={"members": tuple(members)})
            ahead = check_plan(etcd.with_peer_connectivity(status), way, listed, policy)
        checks = (
            *strange,
            *check_cluster(status),
            *way.checks,
            *(
                c
                for m, urls in zip(request.members, spelled, strict=True)
                for c in check_url_spelling(m.name, m.peer_urls, urls)
            ),
            *_check_new(etcd, status, way, members, self._clusters.allow(name)),
            *_not_allowed(request, way, self._clusters.allow(name)),
            *ahead,
            *check_endpoints_after_apply(status, self._clusters.endpoints(name), {step.old for step in way.steps}),
        )
        return CompareResult(
            way.steps,
            checks,
            status.cluster_id,
            tuple(sorted(member.name or member.id for member in status.voters)),
            status.voter_urls,
            wait.message if wait else "",
        )

    def _why_not_reached(self, cluster: str, status: ClusterStatus, members: Iterable[DesiredMember]) -> Wait | None:
        """A Wait where a listed member is about to leave, since its removal is open. None: no such removal is open."""
        client = self._temporal.client
        lock = self._temporal.call_or_default(read_lock(client, cluster), LockState())
        if lock.is_free:
            return None
        for member in (found for each in members for found in status.with_peer_urls(each.peer_urls)):
            removal = self._temporal.call_or_default(pending_removal(client, cluster, member, lock.holder), None)
            if removal is None:
                return Wait("Temporal's list of changes, which is late")
            if removal:
                return Wait(f"{describe_change(removal)}, which is under way")
        return None


def check_plan(status: ClusterStatus, way: ChangePlan, request: ApplyRequest, policy: Policy) -> tuple[Check, ...]:
    """
    The refusal of the first change that could not go through, so that no apply stops in its middle for it.

    `status`: the look before the first change. Each change before the refused one counts as made, and its new voter as
    alive.
    """
    for step in way.steps:
        change, old = request.change(step), status.member(step.old)
        context = StepContext(
            request.cluster, status.cluster_id, change.subject, policy, change.requested_change.peer_urls
        )
        if refused := refusal(check_operation(status, context, change, old)):
            return (Check("list", replace(refused, message=f"{step.what}: {refused.message}")),)
        joined = status.with_peer_urls(context.peer_urls)
        status = status.without(step.old)
        if context.peer_urls:
            status = status.with_voter(joined[0].id if joined else step.member)
    return ()


def _check_new(
    etcd: Etcd, status: ClusterStatus, way: ChangePlan, members: Iterable[DesiredMember], allow: Allow
) -> Iterable[Check]:
    """
    Refuses a list that would remove a member while a new member of the list may be one that is in the cluster already.

    So the addresses of both must be found, and no server may answer yet where a new member is to be.
    """
    leaving = [member for step in way.steps if (member := status.member(step.old))]
    new = [each for each in members if not status.with_peer_urls(each.peer_urls)]
    if not leaving or not new:
        return
    known = ", ".join(f"{member.label} at {', '.join(member.peer_urls)}" for member in leaving)
    hint = f"write each member that is there as etcd has it: {known}"
    # A machine that only starts again may have lost its DNS name for a while.
    names = {each.name for each in new}
    live = [member for member in leaving if not is_down(status, member) or member.name in names]
    urls = [url for each in new for url in each.peer_urls] + [url for member in live for url in member.peer_urls]
    hosts = {place[0] for url in urls if (place := host_port_of(url))}
    if lost := sorted(hosts - etcd.resolve(hosts).keys()):
        reason = f"the address of {lost[0]} can't be found, so a new member of the list may be one that is there"
        help_ = "let the worker's machine find that name, or write an IP address"
        yield Check("list", Refuse(reason, help_, Failure.PEER_URL_CONFLICT))
    for each in new:
        if allow.fits(each.peer_urls) and (who := _listening(etcd, each)):
            reason = f"{who} answers at {', '.join(each.peer_urls)}, where {each.name} is new"
            yield Check("list", Refuse(reason, hint, Failure.PEER_URL_CONFLICT))


def _listening(etcd: Etcd, member: DesiredMember) -> str:
    """The server at the peer URLs of a new member, for a person. Empty: none is known to be there."""
    try:
        return f"a member of cluster {etcd.peer_cluster_id(member.peer_urls)}"
    except MemberflowError as error:
        return "a server that asks for a certificate" if has_kind(error, Kind.Guarded) else ""


def _not_allowed(request: ApplyRequest, way: ChangePlan, allow: Allow) -> Iterable[Check]:
    """Refusals of all changes that this caller may not ask for, so that the apply fails before its first change."""
    for step in way.steps:
        yield from (
            c for c in check_allowed(allow, request.change(step).requested_change) if isinstance(c.verdict, Refuse)
        )
