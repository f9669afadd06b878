"""Diagnoses of a learner that does not start, does not receive its snapshot, or does not respond."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from memberflow.membership.config.allow import Allow
from memberflow.membership.diagnosis.peers import advise_on_name_resolution
from memberflow.membership.diagnosis.startup import diagnose_not_started
from memberflow.membership.diagnosis.wording import describe_copied_client_url, hint_for_endpoints
from memberflow.membership.etcd import Etcd
from memberflow.membership.model.status import ClusterStatus, RaftState, copied_client_urls
from memberflow.membership.model.verdicts import StepContext, Wait
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.etcd_errors import Kind, has_kind
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.activity_io import StatusCheckResult

# All durations are in seconds.

# The delay before the peer URL of a member that has not started is first probed, and the interval between probes.
STARTUP_PROBE_INTERVAL = 15.0
# How often to read the leader's count of failed snapshot sends, and how long to keep reporting the last failure.
SNAPSHOT_FAILURE_POLL_INTERVAL = 10.0
SNAPSHOT_FAILURE_WINDOW = 30.0
# A snapshot is slow if it takes longer than the base duration plus its transfer time at the minimum speed.
SNAPSHOT_BASE_DURATION = 60.0
MIN_SNAPSHOT_BYTES_PER_SECOND = 10e6


class StartupDiagnosis:
    """Diagnoses why a new member has not started, by probing its peer URLs periodically once it is overdue."""

    def __init__(self, context: StepContext, allow: Callable[[], Allow]) -> None:
        self._context = context
        self._allow = allow
        # Probe early enough to report the diagnosis before a short `start_timeout` expires.
        self._next_probe_at = min(STARTUP_PROBE_INTERVAL, context.policy.start_timeout.total_seconds() / 2)
        #: The latest diagnosis, or None if the peer URLs have not been probed.
        self.diagnosis: Reason | None = None
        # A server is listening at the peer URLs although the leader sees no new member. That takes an operator to fix.
        self._needs_operator = False

    def explain(self, etcd: Etcd, status: ClusterStatus, waited: float, wait: Wait) -> Wait:
        """Return `wait`, with a diagnosis if the member is overdue. `waited` is the time in this phase, in seconds."""
        if wait.phase != "not started":
            return wait
        if waited >= self._next_probe_at:
            self._next_probe_at = waited + STARTUP_PROBE_INTERVAL
            self.diagnosis = self._probe(etcd, status)
        if self.diagnosis is None:
            return wait
        message = f"{wait.message}: {self.diagnosis.message}"
        return replace(
            wait, message=message, hint=self.diagnosis.hint, code=Code.MEMBER_START_OVERDUE, stuck=self._needs_operator
        )

    def _probe(self, etcd: Etcd, status: ClusterStatus) -> Reason | None:
        """Probe the member's peer URLs and return a diagnosis, or None if the clusters file does not allow them."""
        peer_urls = self._context.peer_urls
        if not self._allow().allows_peer_urls(peer_urls):
            return None
        cluster_id_or_error: str | MemberflowError
        try:
            cluster_id_or_error = etcd.peer_cluster_id(peer_urls)
        except MemberflowError as error:
            cluster_id_or_error = error
        self._needs_operator = isinstance(cluster_id_or_error, str) or has_kind(
            cluster_id_or_error, Kind.ClientCertRequired
        )
        leader = status.member(status.leader)
        issuers = ("", "")
        if leader and self._needs_operator:
            issuer = etcd.peer_issuer(peer_urls)
            issuers = (issuer, etcd.peer_issuer(leader.peer_urls, expected=issuer))
        return diagnose_not_started(status, self._context, cluster_id_or_error, issuers)


class SnapshotDiagnosis:
    """Diagnoses why a learner's snapshot is not arriving, from the leader's count of failed snapshot sends."""

    def __init__(self, context: StepContext, allow: Callable[[], Allow]) -> None:
        self._context = context
        self._allow = allow
        self._next_poll_at = float("-inf")
        # Whether the learner's peer URLs refuse connections. None if they have not been probed since the last poll.
        self._is_port_closed: bool | None = None
        self._failure_count: int | None = None
        self._last_failure_at = float("-inf")
        # Seconds between the last two failures.
        self._failure_interval = float("inf")

    def explain(self, etcd: Etcd, status: ClusterStatus, now: float, waited: float, wait: Wait) -> Wait:
        """
        Return `wait`, with a diagnosis if the snapshot is failing or slow.

        `now` is the current time and `waited` is the time in this phase, both in seconds.
        """
        raft_progress = status.progress.get(self._context.member_id)
        if raft_progress is None or raft_progress.state == RaftState.REPLICATE:
            return wait
        if now >= self._next_poll_at:
            self._read_failure_count(etcd, now)
        leader = status.member(status.leader)
        leader_name = leader.name if leader else "the leader"
        if self._has_failed_recently(now):
            message = self._describe_failures(etcd, leader_name)
            return Wait(message, code=Code.SNAPSHOT_FAILING, phase="receiving snapshot", stuck=True)
        if wait.phase == "receiving snapshot" and waited > _expected_snapshot_duration(status):
            advice = self._advise_on_closed_port(etcd) or (
                f"the network path from {leader_name} to {self._context.name} may be dropping large packets (MTU)"
            )
            message = f"the snapshot is taking longer than expected; {advice}"
            return replace(wait, message=message, code=Code.SNAPSHOT_SLOW)
        return wait

    def _read_failure_count(self, etcd: Etcd, now: float) -> None:
        self._next_poll_at = now + SNAPSHOT_FAILURE_POLL_INTERVAL
        previous_count = self._failure_count
        self._failure_count = etcd.failed_snapshot_sends(self._context.member_id)
        self._is_port_closed = None
        # Each leader has its own counter, so only an increase is meaningful.
        if previous_count is not None and self._failure_count > previous_count:
            self._failure_interval = now - self._last_failure_at
            self._last_failure_at = now

    @property
    def _fails_slowly(self) -> bool:
        """Whether there have been two failures, and they were further apart than SNAPSHOT_FAILURE_WINDOW."""
        return SNAPSHOT_FAILURE_WINDOW < self._failure_interval < float("inf")

    def _has_failed_recently(self, now: float) -> bool:
        window = 2 * self._failure_interval if self._fails_slowly else SNAPSHOT_FAILURE_WINDOW
        return now - self._last_failure_at <= window

    def _describe_failures(self, etcd: Etcd, leader_name: str) -> str:
        learner_name = self._context.name
        # In tests, a network path that drops large packets also caused send failures, although only rarely.
        advice = self._advise_on_closed_port(etcd) or (
            f"check that {leader_name} can reach {self._context.peer_urls[0]}, including with large packets (MTU), "
            f"and that {learner_name} has free disk space"
        )
        advice += advise_on_name_resolution(self._context.peer_urls[0], leader_name)
        if self._fails_slowly:
            return (
                f"{learner_name} exits partway through its snapshot every {self._failure_interval:.0f}s. systemd "
                "kills a service that takes more than 90s to start, so set TimeoutStartSec=infinity in the etcd "
                "unit. The startup probe of kubeadm's static pod kills etcd after about four minutes, so raise "
                f"startupProbe.failureThreshold in its manifest. Otherwise, {advice}"
            )
        times = "once" if self._failure_count == 1 else f"{self._failure_count} times"
        return f"the leader failed to send the snapshot {times}; {advice}"

    def _advise_on_closed_port(self, etcd: Etcd) -> str:
        """Return what to do if nothing listens at the learner's peer URLs, and an empty string otherwise."""
        urls = self._context.peer_urls
        if self._is_port_closed is None:
            self._is_port_closed = self._allow().allows_peer_urls(urls) and etcd.connection_refused(urls)
        if not self._is_port_closed:
            return ""
        return f"nothing listens at {urls[0]}, so check that etcd runs there, and its --listen-peer-urls"


def _expected_snapshot_duration(status: ClusterStatus) -> float:
    """Return the seconds after which a snapshot of the leader's database counts as slow."""
    leader = status.statuses.get(status.leader)
    db_size = leader.db_size if leader else 0
    return SNAPSHOT_BASE_DURATION + db_size / MIN_SNAPSHOT_BYTES_PER_SECOND


def explain_unresponsive_learner(result: StatusCheckResult, wait: Wait, member_id: str) -> Wait:
    """Return `wait`, with a diagnosis if the learner is unresponsive and advertises unusable client URLs."""
    problems = [
        f"{check.verdict.message} ({check.verdict.hint})"
        for check in result.unfit
        if check.verdict.code == Code.CLIENT_URL_UNUSABLE
    ]
    problems += _describe_copied_client_urls(result.status, member_id)
    if not problems or wait.phase != "replicating" or member_id in result.status.statuses:
        return wait
    return replace(wait, message=f"the learner is not responding: {'; '.join(problems)}", code=Code.CLIENT_URL_UNUSABLE)


def _describe_copied_client_urls(status: ClusterStatus, learner_id: str) -> list[str]:
    """Describe the learner's copied client URLs. They do not hold its promotion if `endpoints` leads to it."""
    learner = status.member(learner_id)
    if learner is None:
        return []
    hint = (
        "restart the learner with its own --advertise-client-urls or, if that URL is intended, "
        f"{hint_for_endpoints(learner.name)}"
    )
    copied = (url for url in copied_client_urls(status.members) if url in learner.client_urls)
    return [f"{describe_copied_client_url(url, status.members)} ({hint})" for url in copied]
