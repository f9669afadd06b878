"""The certificates, keys and passwords of this worker's clusters: their expiry, and files that other users may read."""

from __future__ import annotations

import asyncio
import time

from temporalio import activity

from activities.clusters_file import Clusters
from activities.failures import as_application_errors
from memberflow.membership.duration import describe_clock_skew
from memberflow.messages.inspection import CredentialFindings


class CredentialChecks:
    """The question of `memberflow doctor` about the files of a cluster."""

    def __init__(self, clusters: Clusters) -> None:
        self._clusters = clusters

    @activity.defn
    async def check_credentials(self, cluster: str) -> CredentialFindings:
        """Warnings about the certificates of a cluster and of its members, and about the clock that judges them."""
        with as_application_errors():
            etcd = await asyncio.to_thread(self._clusters.connect, cluster)
            found, members = await asyncio.to_thread(lambda: (etcd.credentials(), etcd.expiring_certificates()))
        now, info = time.time(), activity.info()
        clocks = describe_clock_skew("a worker", now, info.started_time.timestamp(), now)
        return CredentialFindings((*found.warnings, *members, *filter(None, [clocks])), found.days_left)
