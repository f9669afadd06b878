"""Waits until calls of a change whose answers were lost can no longer take effect."""

from __future__ import annotations

import time
from collections.abc import Callable

from temporalio import activity

from activities.clusters_file import Clusters
from activities.failures import raise_if_interrupted
from activities.heartbeat import heartbeating
from activities.waits import poll_interval
from memberflow.membership.errors import MemberflowError
from memberflow.membership.etcd import Etcd
from memberflow.membership.in_doubt import DRAIN_PERIOD, Recipient, is_responsive
from memberflow.membership.model import ClusterStatus, SyncProgress
from memberflow.messages.activity_io import InDoubtInput


class InDoubtActivities:
    """The wait for calls in doubt, on the clusters of this worker."""

    def __init__(self, clusters: Clusters, clock: Callable[[], float] = time.monotonic) -> None:
        self._clusters = clusters
        self._clock = clock

    @activity.defn(no_thread_cancel_exception=True)
    def wait_for_in_doubt_requests(self, step_input: InDoubtInput) -> tuple[Recipient, ...]:
        """
        Waits until every member that may still have a call has answered for DRAIN_PERIOD seconds or is gone.

        Then it has one more raft entry committed. After the order's time-out it returns the
        members that are left. The heartbeat names them.
        """
        left, heard_since = {holder.id: holder for holder in step_input.holders}, dict[str, float]()
        before, began = _tried_before(), self._clock()
        progress = SyncProgress("a look at the members that were sent a call")
        while True:
            raise_if_interrupted("the wait for calls in doubt")
            activity.heartbeat(progress)
            why = ""
            try:
                with heartbeating(progress):
                    etcd = self._clusters.connect(step_input.cluster).expecting(
                        step_input.cluster_id, step_input.voter_urls
                    )
                    status, now = etcd.check_status(step_input.avoid), self._clock()
                    for holder in tuple(left.values()):
                        if _is_clear(holder, status, etcd, now - heard_since.setdefault(holder.id, now)):
                            del left[holder.id]
                        elif not is_responsive(holder.id, status):
                            del heard_since[holder.id]
                    if not left:
                        etcd.commit()
                        return ()
            except MemberflowError as error:
                why = f" (cannot look: {error.name}: {error})"
                heard_since.clear()  # their DRAIN_PERIOD begins anew
            waited = before + self._clock() - began
            silent = tuple(holder for holder in left.values() if holder.id not in heard_since)
            if waited >= step_input.timeout:
                # Where none is left, all have answered, but no raft entry could be committed.
                return silent or tuple(left.values()) or step_input.holders
            names = ", ".join(holder.label for holder in silent)
            who = f"{names} is silent" if silent else "the voters have only just answered"
            progress = SyncProgress(f"{who}: a call may still take effect{why}", elapsed=waited)
            activity.wait_for_cancelled_sync(poll_interval(waited))


def _is_clear(holder: Recipient, status: ClusterStatus, etcd: Etcd, heard_for: float) -> bool:
    """Whether the member has no call any more: it answered for DRAIN_PERIOD seconds, was removed, or its process is gone."""
    if is_responsive(holder.id, status):
        return heard_for >= DRAIN_PERIOD
    return status.member(holder.id) is None or etcd.connection_refused(holder.urls)


def _tried_before() -> float:
    """Seconds from the first attempt to this one, by Temporal's clock."""
    info = activity.info()
    return (info.current_attempt_scheduled_time - info.scheduled_time).total_seconds()
