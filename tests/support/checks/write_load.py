"""A background write load of 50 puts per second that records write outages."""

from __future__ import annotations

import time
from collections.abc import Sequence
from threading import Event, Thread
from typing import Self

from memberflow.etcd.transport.connection import etcd3
from support.harness.core import Cluster

INTERVAL = 1 / 50
TIMEOUT = 0.5  # seconds per put; a follower that is waiting for a leader then causes a failover
# The write outage that one election causes: 1.0 to 2.2 s from SIGKILL to a new leader, plus the put in flight.
MAX_ELECTION_OUTAGE = 3.0
# Shorter gaps between acknowledged puts are not outages. The achievable rate depends on the machine.
_MIN_OUTAGE = 0.25
# Allowed failures outside of outages, as a count plus a fraction: the member in use may have been removed.
_MAX_FAILURES, _MAX_FAILURE_RATIO = 2, 0.05


class WriteLoad:
    """A context manager that generates the load. Call `check` afterward to assert that writes stayed available."""

    def __init__(self, cluster: Cluster, *, ports: Sequence[int] = ()) -> None:
        """Write to the given client ports or, by default, to those of all members that have been started."""
        self._ports = ports or [m.client_port for m in cluster.members if m.process is not None]
        self._stop = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self.count = 0
        #: Puts that failed, outside of outages.
        self.failed = 0
        self.gaps: list[float] = []  # the outages, in seconds

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def check(self) -> None:
        """Assert that nearly all puts succeeded, and that no outage lasted longer than one election."""
        assert max(self.gaps, default=0.0) < MAX_ELECTION_OUTAGE, self.gaps
        assert self.count > 0, self.gaps
        assert self.failed <= _MAX_FAILURES + _MAX_FAILURE_RATIO * self.count, (self.failed, self.count, self.gaps)

    def _run(self) -> None:
        clients = [etcd3.client("127.0.0.1", port, timeout=TIMEOUT) for port in self._ports]
        last = due = time.monotonic()
        endpoint_index = failed = 0
        while not self._stop.is_set():
            try:
                clients[endpoint_index].put("load", str(self.count))
            except Exception:  # noqa: BLE001  (fail over to the next member, as an etcd client does)
                endpoint_index = (endpoint_index + 1) % len(clients)
                failed += 1
                due = time.monotonic()
            else:
                self.count += 1
                outages = len(self.gaps)
                last = self._record_gap(last)
                self.failed += failed if outages == len(self.gaps) else 0
                failed = 0
            due += INTERVAL
            self._stop.wait(due - time.monotonic())
        self._record_gap(last)
        for client in clients:
            client.close()

    def _record_gap(self, last: float) -> float:
        """Record the time since `last` if it counts as an outage, and return the current time."""
        now = time.monotonic()
        if now - last > _MIN_OUTAGE:
            self.gaps.append(round(now - last, 3))
        return now
