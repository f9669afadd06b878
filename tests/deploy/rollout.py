"""The hosts of a rolling restart: a stub systemctl that stops and starts a real cluster's members, with disk faults."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Thread
from xmlrpc.server import SimpleXMLRPCServer

from support.checks.write_load import WriteLoad
from support.faults.disks import hung_disk
from support.harness.core import Cluster

#: Seconds without an acknowledged write that count as a loss of quorum. Elections and client failover take less.
OUTAGE = 10.0
# Seconds for each sync of the slow member's disk, which is longer than any request waits.
_SLOW_SYNC = 3
# The slow member recovers once the cluster has been checked this many times since its restart.
_CHECKS_WHILE_SLOW = 3
_SYSTEMCTL = """#!{python}
import sys, xmlrpc.client
print(xmlrpc.client.ServerProxy("http://127.0.0.1:{port}").systemctl(*(a for a in sys.argv[1:] if a[0] != "-")))
"""


class Rollout:
    """The first member is slow to catch up after its restart. In a cluster of five, the last one's disk hangs."""

    def __init__(self, cluster: Cluster, load: WriteLoad) -> None:
        self._cluster, self._load = cluster, load
        self._members = {member.name: member for member in cluster.members}
        self._slow, self._hung = cluster.members[0], cluster.members[-1]
        self._slow_disk, self._hung_disk = ExitStack(), ExitStack()
        self._recover_at = float("inf")
        #: The names of the members that have been restarted, in order.
        self.restarted: list[str] = []
        #: The names of the members without which no write succeeded.
        self.stopped_writes: list[str] = []

    @contextmanager
    def serve(self, systemctl: Path) -> Iterator[None]:
        """Write the stub to `systemctl`, and serve its requests until the block exits."""
        with SimpleXMLRPCServer(("127.0.0.1", 0), logRequests=False) as server, self._slow_disk, self._hung_disk:
            systemctl.write_text(_SYSTEMCTL.format(python=sys.executable, port=server.server_address[1]))
            systemctl.chmod(0o755)
            if len(self._members) == 5:
                self._hung_disk.enter_context(hung_disk(self._hung))
            server.register_function(self._systemctl, "systemctl")
            server.service_actions = self._recover_when_due
            Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()

    def _systemctl(self, verb: str, unit: str = "") -> str:
        member = self._members.get(unit)
        if verb == "show":
            return f"LoadState=loaded\nActiveState={'active' if member.process.exit_code() is None else 'inactive'}"
        if verb == "stop":
            if member is self._hung:
                self._hung_disk.close()
            member.stop()
            if not self._writes_continue():
                self.stopped_writes.append(unit)
                self._slow_disk.close()
        if verb == "start":
            member.start()
            self.restarted.append(unit)
            if member is self._slow:
                member.freeze()  # or strace could miss a new thread
                self._slow_disk.enter_context(hung_disk(member, _SLOW_SYNC))
                member.thaw()
                self._recover_at = self._checks() + _CHECKS_WHILE_SLOW
        return ""

    def _writes_continue(self) -> bool:
        target, deadline = self._load.count + 5, time.monotonic() + OUTAGE
        while self._load.count < target and time.monotonic() < deadline:
            time.sleep(0.05)
        return self._load.count >= target

    def _checks(self) -> int:
        return len(self._cluster.relays[self._cluster.members[1].name].sent("GET /metrics"))

    def _recover_when_due(self) -> None:
        if self._checks() >= self._recover_at:
            self._slow_disk.close()
