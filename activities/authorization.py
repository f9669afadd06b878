"""
The permissions of activities, judged here, where the credentials are.

Every client that may write to the Temporal namespace can start any workflow and any activity, with any payload. So
an activity that changes something is judged by its own name, by the workflow that runs it and by this worker's
clusters file. Its payload counts only where that asks for less, or for an exception that the file allows.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace

from temporalio import activity
from temporalio.client import Client

from activities.callers import UntrustedCaller
from activities.clusters_file import Clusters
from activities.temporal_client import TemporalClient
from memberflow.client.runs import start_of
from memberflow.membership.allow import HINT, RequestedChange
from memberflow.membership.errors import MemberflowError
from memberflow.membership.model import ClusterStatus
from memberflow.membership.names import MAX_PEER_URLS, check_name, check_peer_url
from memberflow.membership.preflight import find_members
from memberflow.membership.steps import ROLLBACK
from memberflow.membership.verdicts import Refuse, StepContext
from memberflow.messages.activity_io import StepInput
from memberflow.messages.ids import operation_of, parse_change_id
from memberflow.messages.requests import REQUESTS, ChangeRequest

_NEWCOMERS = ("join", "replace")

_MEMBER_ID = re.compile(r"[0-9a-f]{0,16}")


class NotAllowed(MemberflowError):
    """The worker's clusters file does not allow it."""

    hint = HINT


class NameReused(MemberflowError):
    """The member to be removed is not, or no longer, the one that the request of the change names."""

    hint = "find the member with `memberflow status`, and give its hex ID"


class Authorizer:
    """The judgement of this worker, by its clusters file. Every method is for a caller in an activity's thread."""

    def __init__(self, clusters: Clusters, temporal: TemporalClient) -> None:
        self._clusters = clusters
        self._temporal = temporal

    def authorize_mutation(self, step_input: StepInput) -> StepInput:
        """
        The order as this worker carries it out: with the activity's own step, and no weaker policy than in its file.

        Raises UntrustedCaller for an order that no change of this service gives, NotAllowed for a change that the
        clusters file does not allow.
        """
        step = activity.info().activity_type
        operation = self._operation_of_change(step_input.cluster)
        context = step_input.context
        _check_name(context.name)
        _check_member_id(context.member_id)
        context = self._limited(replace(context, peer_urls=_checked_urls(context.peer_urls)), operation)
        if step != ROLLBACK.activity:
            # A rollback is always allowed, whatever the file says by now.
            urls = context.peer_urls if operation in _NEWCOMERS else ()
            self._check_allowed(step_input.cluster, RequestedChange(operation, urls, step_input.context.force))
        return replace(step_input, step=step, context=context)

    def verify_old_member(self, status: ClusterStatus, member_id: str) -> None:
        """
        Raises NameReused unless the request of the change means this very member, by this look.

        The change has the ID from an earlier look. Every client that may write to the namespace can forge its answer.
        """
        wanted = self._temporal.call(_request(self._temporal.client)).leaving
        found = find_members(status, wanted)
        if [m.id for m in found] != [member_id]:
            means = " and ".join(m.label for m in found) or "no member"
            raise NameReused(f"{wanted} means {means} now, and the change was about to remove {member_id}")

    def _operation_of_change(self, cluster: str) -> str:
        """The kind of the change that runs this activity. `activities.callers` has checked its cluster."""
        return operation_of(cluster, activity.info().workflow_id or "")

    def _limited(self, context: StepContext, operation: str) -> StepContext:
        """The facts with this worker's policy. `returning` and `successor` soften it, and only a replace has them."""
        context = replace(context, policy=self._clusters.policy(context.cluster))
        return context if operation == "replace" else replace(context, is_replacement_pending=False, successor="")

    def _check_allowed(self, cluster: str, asked: RequestedChange) -> None:
        refused: Refuse | None = self._clusters.allow(cluster).objection(asked)
        if refused:
            raise NotAllowed(refused.message)


async def _request(client: Client) -> ChangeRequest:
    """The request with which this activity's workflow was started."""
    info = activity.info()
    _, operation, _ = parse_change_id(info.workflow_id or "")
    started = await start_of(client.get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id))
    [request] = await client.data_converter.decode(started.input.payloads)
    return REQUESTS[operation].model_validate(request)


def _check_name(name: str) -> None:
    try:
        check_name(name)
    except ValueError as error:
        raise UntrustedCaller(str(error)) from None


def _checked_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """The peer URLs in their one spelling, as in a request. Raises UntrustedCaller for others, and for too many."""
    try:
        checked = tuple(check_peer_url(url) for url in urls)
    except ValueError as error:
        raise UntrustedCaller(str(error)) from None
    if len(checked) > MAX_PEER_URLS:
        raise UntrustedCaller(f"{len(checked)} peer URLs are too many: a member has {MAX_PEER_URLS} at most")
    return checked


def _check_member_id(member_id: str) -> None:
    if not _MEMBER_ID.fullmatch(member_id):
        raise UntrustedCaller(f"{member_id!r} is not a member ID")
