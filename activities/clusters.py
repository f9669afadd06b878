"""The interface through which activities read the worker's clusters file."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from memberflow.membership.config.allow import Allow
from memberflow.membership.config.policy import Policy
from memberflow.membership.etcd import Etcd


@dataclass(frozen=True)
class WorkflowConfig:
    """The settings from the clusters file that a workflow needs."""

    task_queue: str
    #: Both in seconds. The workflow only announces `start_timeout`; the wait enforces it.
    change_timeout: float
    start_timeout: float = Policy().start_timeout.total_seconds()


class Clusters(Protocol):
    """The clusters configured in this worker's clusters file."""

    #: The file's path, for messages.
    path: Path

    def names(self) -> tuple[str, ...]:
        """Return the names of the clusters, in file order."""

    def policy(self, cluster: str) -> Policy:
        """Return the cluster's policy. Raises UnknownCluster or InvalidConfiguration."""

    def allow(self, cluster: str) -> Allow:
        """Return which changes callers may request. Raises UnknownCluster or InvalidConfiguration."""

    def endpoints(self, cluster: str) -> tuple[str, ...]:
        """Return the cluster's configured client URLs."""

    def cluster_id(self, cluster: str) -> str:
        """Return the configured cluster ID, or an empty string if the file does not pin one."""

    def task_queue(self, cluster: str) -> str:
        """Return the task queue that the cluster's activities run on."""

    def configured_task_queue(self, cluster: str) -> str:
        """Return the task queue in the cluster's entry, or the default. A local dev server's worker does not use it."""

    def config_error(self, cluster: str) -> str:
        """Describe the error in the cluster's entry or credential files and when it began. Empty if there is none."""

    def record_cluster_id(self, cluster: str, cluster_id: str) -> None:
        """Record the observed ID. Raises InvalidConfiguration if the file has that cluster under two names."""

    def connect(self, cluster: str) -> Etcd:
        """Return an etcd client, which is cached until the cluster's entry or its credential files change."""
