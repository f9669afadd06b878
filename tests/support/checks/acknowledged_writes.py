"""A background writer that verifies that no acknowledged write is lost."""

from __future__ import annotations

import time
from contextlib import closing
from threading import Event, Thread
from typing import Any

from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.connection import etcd3
from support.harness.core import Cluster

PREFIX = "chaos/"
INTERVAL = 0.05
# Seconds before a put times out and the writer tries the next member. Such a put is not acknowledged.
TIMEOUT = 0.5


class AcknowledgedWrites:
    """Writes sequentially numbered keys to any available member, from `start` until `stop`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._stop = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self._clients: dict[int, Any] = {}
        self._last = time.monotonic()
        #: The longest time without an acknowledged put since the last `take_gap`, in seconds.
        self._gap = 0.0
        #: The keys that etcd acknowledged, in order.
        self.acknowledged: list[str] = []

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()
        for client in self._clients.values():
            client.close()

    def take_gap(self) -> float:
        """Return and reset the longest time without an acknowledged put, in seconds."""
        gap, self._gap = max(self._gap, time.monotonic() - self._last), 0.0
        return gap

    def lost(self, since: int = 0) -> list[str]:
        """Return the acknowledged keys, from index `since` on, that are missing from a linearizable read."""
        acknowledged = self.acknowledged[since:]
        if not acknowledged:
            return []
        request = rpc_pb2.RangeRequest(
            key=acknowledged[0].encode(), range_end=(acknowledged[-1] + "~").encode(), keys_only=True
        )
        with closing(self._cluster.client(self._cluster.leader())) as client:
            stored = {kv.key.decode() for kv in client.kvstub.Range(request, timeout=10).kvs}
        return [key for key in acknowledged if key not in stored]

    def _run(self) -> None:
        number = endpoint_index = 0
        while not self._stop.is_set():
            ports = self._ports()
            key = f"{PREFIX}{number:08}"
            number += 1
            if ports and self._put(ports[endpoint_index % len(ports)], key):
                now = time.monotonic()
                self._gap, self._last = max(self._gap, now - self._last), now
                self.acknowledged.append(key)
            else:
                endpoint_index += 1
            self._stop.wait(INTERVAL)

    def _put(self, port: int, key: str) -> bool:
        client = self._clients.get(port)
        if client is None:
            client = self._clients[port] = etcd3.client("127.0.0.1", port, timeout=TIMEOUT)
        try:
            client.put(key, "x")
        except Exception:  # noqa: BLE001  (fail over to the next member, as an etcd client does)
            return False
        return True

    def _ports(self) -> list[int]:
        members = list(self._cluster.members)
        return [m.client_port for m in members if m.process is not None and m.process.exit_code() is None]
