"""The results behind `memberflow status`, `doctor`, `env` and `exec`."""

from __future__ import annotations

from dataclasses import dataclass, field

from memberflow.membership.config.policy import Policy
from memberflow.membership.model.failure_tolerance import failure_tolerance
from memberflow.membership.model.status import ClusterStatus
from memberflow.membership.model.versions import parse_version
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.lock import LockState


@dataclass(frozen=True)
class Inspection:
    """The status of a cluster and of its lock."""

    cluster: str
    status: ClusterStatus
    #: None if the worker could not read it from Temporal.
    lock: LockState | None
    #: All warnings about the cluster.
    warnings: tuple[Reason, ...] = ()
    #: The first of `warnings` for which every change would be refused, if any.
    refusal: Reason | None = None
    #: Whether the worker's clusters file has a `cluster_id` for the cluster.
    is_pinned: bool = False

    @property
    def is_other_cluster(self) -> bool:
        """Whether `status` is that of another cluster than past changes were made to. `refusal` then says so."""
        return self.refusal is not None and self.refusal.code == Failure.WRONG_CLUSTER

    @property
    def status_warnings(self) -> list[Reason]:
        """The warnings that `status` and `setup` show."""
        # A firewall before the peer ports is good practice, so only `ok-to-stop` and `doctor` mention it.
        return [warning for warning in self.warnings if warning.code != Code.PEER_CERTIFICATE_UNREADABLE]


@dataclass(frozen=True)
class Probe:
    """The result of a single status check, for a caller that has to decide how a member may start."""

    policy: Policy
    #: None if the cluster is unreachable.
    status: ClusterStatus | None = None
    #: Why there is no status. Its fields are empty if there is one.
    problem: Reason = field(default_factory=lambda: Reason(""))
    #: Whether no member responds, the clusters file has no `cluster_id`, and no past change has seen the cluster.
    may_be_new: bool = False
    #: The requested peer URLs. One that resolves to a member's peer URL is spelled as in the member list.
    listed_peer_urls: tuple[str, ...] = ()


@dataclass(frozen=True)
class HealthSummary:
    """A cluster's health in a few numbers."""

    voters: int
    #: The voters that respond to the worker, follow the leader, and have not failed the health check.
    healthy_voters: int
    #: How many more voters can fail without losing quorum.
    failure_tolerance: int
    #: The etcd versions of the members that responded, oldest first.
    versions: tuple[str, ...]
    #: Whether an alarm blocks all writes.
    rejects_writes: bool = False

    @classmethod
    def of(cls, status: ClusterStatus) -> HealthSummary:
        versions = {member_status.version for member_status in status.statuses.values()}
        return cls(
            voters=len(status.voters),
            healthy_voters=len(status.live_voters),
            failure_tolerance=max(0, failure_tolerance(status)),
            versions=tuple(sorted(versions, key=parse_version)),
            rejects_writes=bool(status.alarms),
        )


@dataclass(frozen=True)
class ClusterSummary:
    """One entry in the list of clusters: its configuration, whether a worker can reach it, and its health."""

    cluster: str
    #: The task queue for the cluster's activities. Empty if the cluster's configuration is invalid.
    task_queue: str
    #: The number of members. 0 if the cluster is unreachable.
    members: int = 0
    #: The leader's ID. Empty if unknown.
    leader: str = ""
    #: Why the cluster is unreachable, or why every change would be refused. None otherwise.
    problem: Reason | None = None
    #: The etcd cluster ID, in hex. Empty if the cluster is unreachable.
    cluster_id: str = ""
    #: The `cluster_id` in the clusters file. Empty if the entry has none.
    configured_id: str = ""
    #: The task queue in the clusters file, which tells apart clusters with the same ID.
    configured_queue: str = ""
    #: The client URLs configured in the clusters file.
    endpoints: tuple[str, ...] = ()
    #: None if the cluster is unreachable.
    health: HealthSummary | None = None
    #: Whether the cluster is unreachable although a member responds, because a majority of its voters does not.
    lacks_quorum: bool = False
    #: The workflow ID of the change that holds the cluster lock. None if there is none, or if that is unknown.
    lock_holder: str | None = None
    #: Warnings about a reachable cluster.
    warnings: tuple[Reason, ...] = ()
    #: Days until the first of the worker's certificates for this cluster expires. None if there are no certificates.
    certificate_days: float | None = None

    @property
    def known_id(self) -> str:
        """The cluster's ID as configured, or else as observed. Empty if it is neither."""
        return self.configured_id or self.cluster_id


@dataclass(frozen=True)
class CredentialFindings:
    """The result of a worker's check of a cluster's certificate, key and password files."""

    warnings: tuple[Reason, ...] = ()
    #: Days until the first certificate expires. None if there are no certificates.
    certificate_days: float | None = None


@dataclass(frozen=True)
class ClusterList:
    """The clusters configured on the workers that poll the workflow task queue."""

    #: The clusters, in the order of the clusters file. Empty if the file cannot be read.
    clusters: tuple[ClusterSummary, ...] = ()
    #: Why the clusters file cannot be read. Empty if it can.
    problem: str = ""
    #: When a worker started to handle the request, as a Unix time on the Temporal server's clock.
    server_time: float = 0.0
