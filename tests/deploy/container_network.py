"""A private Docker network in which every container has a new address, and a writer for the etcd members in it."""

from __future__ import annotations

import ipaddress
from contextlib import closing, suppress
from itertools import count, islice
from pathlib import Path
from threading import Event, Thread
from typing import Any
from uuid import uuid4

import grpc
from docker import DockerClient
from docker.models.containers import Container
from docker.types import IPAMConfig, IPAMPool

from memberflow.etcd.stubs import rpc_pb2


class ContainerNetwork:
    """The network and its containers, whose logs are kept in `directory`."""

    def __init__(self, engine: DockerClient, directory: Path) -> None:
        self._engine, self._directory = engine, directory
        self._name = f"memberflow-test-{uuid4().hex[:8]}"
        # Docker assigns a requested address only in an explicit subnet, so let it choose a free one first.
        trial = engine.networks.create(self._name, internal=True)
        self.subnet = subnet = trial.attrs["IPAM"]["Config"][0]["Subnet"]
        trial.remove()
        ipam = IPAMConfig(pool_configs=[IPAMPool(subnet=subnet)])
        self._network = engine.networks.create(self._name, internal=True, ipam=ipam)
        self._free_addresses = ipaddress.ip_network(subnet).hosts()
        next(self._free_addresses)  # the gateway
        #: The addresses of the containers that run etcd, by member name.
        self.addresses: dict[str, str] = {}

    def client(self, name: str, timeout: float = 20) -> closing[Any]:
        """Return an etcd client for one member."""
        raise NotImplementedError

    def remove(self) -> None:
        for container in self._engine.containers.list(all=True, filters={"network": self._name}):
            self._remove(container)
        self._network.remove()

    def _remove(self, container: Container) -> None:
        """Delete a container, but keep its log in the test's directory."""
        with (self._directory / f"{container.attrs['Config']['Hostname']}.log").open("ab") as log:
            log.write(container.logs(timestamps=True))
        container.remove(force=True)

    def _run(self, settings: dict[str, Any], names: list[str], address: str = "") -> tuple[Container, str]:
        """Start a container with these DNS names, and return it with its address."""
        address = address or str(next(self._free_addresses))
        endpoint = self._engine.api.create_endpoint_config(aliases=names, ipv4_address=address)
        network = {"network": self._name, "networking_config": {self._name: endpoint}}
        return self._engine.containers.run(detach=True, **settings, **network), address


class Writer:
    """Writes numbered keys to any member that accepts them, and remembers those that etcd acknowledged."""

    def __init__(self, cluster: ContainerNetwork) -> None:
        self._cluster, self._stop = cluster, Event()
        self.acknowledged: list[bytes] = []
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._stop.set()
        self._thread.join()

    def lost_keys(self, name: str) -> set[bytes]:
        """Return the acknowledged keys that are missing from a linearizable read on this member."""
        acknowledged = set(self.acknowledged)
        request = rpc_pb2.RangeRequest(key=b"writer/", range_end=b"writer0", keys_only=True)
        with self._cluster.client(name) as client:
            return acknowledged - {kv.key for kv in client.kvstub.Range(request, timeout=20).kvs}

    def _run(self) -> None:
        numbers = count()
        while not self._stop.wait(0.1):
            for name in list(self._cluster.addresses):
                # Fail over to the next member after an error, or if this one has just been deleted.
                with suppress(grpc.RpcError, KeyError), self._cluster.client(name) as client:
                    for number in islice(numbers, 20):
                        key = f"writer/{number:08}".encode()
                        client.kvstub.Put(rpc_pb2.PutRequest(key=key), timeout=1)
                        self.acknowledged.append(key)
                        if self._stop.wait(0.05):
                            return
