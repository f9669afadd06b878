"""The answers to `memberflow status` and `memberflow doctor`."""

from __future__ import annotations

from dataclasses import dataclass

from memberflow.membership.model import ClusterStatus
from memberflow.membership.reason import Reason
from memberflow.messages.lock import LockState


@dataclass(frozen=True)
class Inspection:
    """One look at a cluster, and whose turn it is."""

    cluster: str
    status: ClusterStatus
    lock: LockState
    #: Oddities of the certificates and of the configured endpoints.
    warnings: tuple[Reason, ...] = ()


@dataclass(frozen=True)
class Reachability:
    """Whether a worker reaches a cluster."""

    cluster: str
    #: The queue of its activities, empty where the clusters file does not name it, because the table is wrong.
    task_queue: str
    #: The number of members. 0 where it was not reached.
    members: int = 0
    #: The ID of the leader. Empty where none is known.
    leader: str = ""
    #: Why the cluster is not reached. None: it is.
    problem: Reason | None = None
    #: The ID of the etcd cluster, in hex, empty where it was not reached.
    cluster_id: str = ""
    #: The client URLs that the clusters file has of it.
    endpoints: tuple[str, ...] = ()
    #: Oddities of a cluster that is reached.
    warnings: tuple[Reason, ...] = ()
    #: Days until the first of the worker's certificates for it expires. None where it has none.
    certificate_days: float | None = None


@dataclass(frozen=True)
class CredentialFindings:
    """A worker's findings about the certificate, key and password files of a cluster."""

    warnings: tuple[Reason, ...] = ()
    #: Days until the first certificate expires. None without certificates.
    certificate_days: float | None = None


@dataclass(frozen=True)
class ClusterList:
    """The clusters that the workers of the workflow queue know."""

    #: In the order of the clusters file. Empty where it cannot be read.
    clusters: tuple[Reachability, ...] = ()
    #: Why their clusters file cannot be read, empty when it can.
    problem: str = ""
    #: Seconds since 1970 by Temporal's clock, when a worker began to answer.
    asked: float = 0.0
