"""Machines that are network namespaces on one switch, so that each has an address of its own and can go silent."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
from dataclasses import dataclass
from ipaddress import ip_network

from support.harness.etcd_tools import skip_unavailable

# Reserved for benchmarks (RFC 2544), so no real network uses it.
_SUBNETS = list(ip_network("198.18.0.0/15").subnets(new_prefix=24))


def _run(command: str) -> None:
    completed = subprocess.run(command.split(), capture_output=True, text=True, check=False)
    assert completed.returncode == 0, f"{command}: {completed.stderr}"


@dataclass(frozen=True)
class Machine:
    """One machine. A process runs on it if its command line starts with `command_prefix`."""

    namespace: str
    address: str

    @property
    def command_prefix(self) -> list[str]:
        return ["ip", "netns", "exec", self.namespace]

    def go_silent(self) -> None:
        """Drop every packet, as for a terminated cloud instance: nothing is refused, and no connection is closed."""
        self._set_policy("DROP")

    def come_back(self) -> None:
        self._set_policy("ACCEPT")

    def _set_policy(self, policy: str) -> None:
        for chain in ("OUTPUT", "INPUT"):
            _run(f"ip netns exec {self.namespace} iptables --wait --policy {chain} {policy}")


class Network:
    """A switch to which this host and the machines are connected. Requires root, iproute2 and iptables."""

    def __init__(self) -> None:
        if os.geteuid() != 0 or not (shutil.which("ip") and shutil.which("iptables")):
            skip_unavailable("machines in network namespaces require root, iproute2 and iptables")
        self._switch = f"mf{secrets.token_hex(4)}"
        self._addresses = map(str, secrets.choice(_SUBNETS).hosts())
        self._machines: list[Machine] = []
        # The switch has a namespace of its own, where the firewall rules of a Docker engine do not apply.
        _run(f"ip netns add {self._switch}")
        _run(f"ip -n {self._switch} link add name switch up type bridge")
        self._connect("ip", self._switch, next(self._addresses))

    def new_machine(self) -> Machine:
        machine = Machine(f"{self._switch}-{len(self._machines)}", next(self._addresses))
        self._machines.append(machine)
        _run(f"ip netns add {machine.namespace}")
        _run(f"ip -n {machine.namespace} link set lo up")
        self._connect(f"ip -n {machine.namespace}", machine.namespace, machine.address)
        return machine

    def _connect(self, ip: str, link: str, address: str) -> None:
        _run(f"{ip} link add name {link} type veth peer name {link} netns {self._switch}")
        _run(f"ip -n {self._switch} link set {link} up master switch")
        _run(f"{ip} address add {address}/24 dev {link}")
        _run(f"{ip} link set {link} up")

    def remove(self) -> None:
        for namespace in (*(machine.namespace for machine in self._machines), self._switch):
            _run(f"ip netns delete {namespace}")
