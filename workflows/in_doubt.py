"""Calls of a change without an answer: their effect may still come."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from datetime import timedelta

from temporalio import workflow

from activities.in_doubt import InDoubtActivities
from memberflow.membership.in_doubt import Recipient, all_voters_as_recipients, possible_recipients
from memberflow.membership.model import ClusterStatus
from memberflow.membership.steps import ADD, Step
from memberflow.messages.activity_io import InDoubtInput, MutationResult
from workflows.activity_options import WAIT
from workflows.base import ClusterWorkflow
from workflows.run_activity import Stop


class InDoubtRequests:
    """
    The calls of this change whose effect may still come, and the members that may have them.

    The next step need not wait for them, since etcd refuses the same call the second time. A rollback waits until those
    members have answered.
    """

    def __init__(self) -> None:
        #: The number of these calls, by the name of their step.
        self.acts: Counter[str] = Counter()
        #: Members and client URLs that are not asked for anything: their removal may be under way.
        self.avoid: tuple[str, ...] = ()
        self._holders: dict[str, Recipient] = {}
        #: etcd has answered an add, and no look has shown its member yet.
        self.is_added = False

    def note(self, step: Step, report: MutationResult, before: ClusterStatus, member_id: str) -> None:
        """Notes the report of an act. `before`: the look before it. `member_id`: the member that the step is about."""
        if report.applied == "yes" and not report.response_lost:
            self.is_added = self.is_added or step is ADD
            return
        if report.applied == "no" or step.late_effect_is_harmless:
            return
        leaving = member_id if step.removes else ""
        self.acts[step.name] += 1
        self._holders |= {holder.id: holder for holder in possible_recipients(before, report.sent_to, leaving)}
        self.avoid += (leaving, *before.endpoints_of(leaving)) if leaving else ()

    def took_effect(self, step: Step) -> None:
        """Notes that a look has shown the step's effect. Another add may still come once the member is removed."""
        if step is not ADD:
            del self.acts[step.name]
            self.avoid = () if step.removes else self.avoid  # the next member may have its URLs
        elif self.is_added:
            self.is_added = False
        else:
            self.acts -= Counter({step.name: 1})
        self._holders = self._holders if self.acts else {}

    def suspect(self, status: ClusterStatus) -> None:
        """Notes, after a reset, that the run before may have sent a call that this run does not know."""
        self.acts["call of the run before the reset"] += 1
        self._holders |= {holder.id: holder for holder in all_voters_as_recipients(status)}

    async def cleared(self, change: ClusterWorkflow, look: ClusterStatus, seconds: float) -> bool:
        """Waits until no call can take effect later. Returns False when that takes more than so many seconds."""
        if not self.acts:
            return True
        why = "the members that were sent a call to be heard: its effect may still come"
        left, member = tuple(self._holders.values()), change.subject
        order = InDoubtInput(change.cluster, look.cluster_id, left, seconds, member, self.avoid, look.voter_urls)
        limits: workflow.ActivityConfig = {**WAIT, "schedule_to_close_timeout": timedelta(seconds=seconds + 30)}
        with suppress(Stop):  # no worker was there
            left = await change.run(InDoubtActivities.wait_for_in_doubt_requests, order, limits, why)
        self._holders = {holder.id: holder for holder in left}
        if not left:
            self.acts.clear()
            self.avoid = ()
        return not left

    @property
    def why(self) -> str:
        """The calls in doubt and the members that may have them, for a person. Empty: there are none."""
        if not self.acts:
            return ""
        who = ", ".join(holder.label for holder in self._holders.values())
        what = " and ".join(sorted(self.acts))
        return f"{who} may have been sent the {what} and is silent: its effect may still come"
