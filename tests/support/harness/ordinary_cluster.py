"""A cluster in one of the configurations that people run, without relays, and administered only through etcdctl."""

from __future__ import annotations

import json
import socket
import subprocess
from enum import StrEnum
from pathlib import Path

import trustme

from memberflow.local.etcd_cluster import kill_all
from memberflow.local.processes import clean_environment
from support.harness.auth import PASSWORD
from support.harness.command import eventually
from support.harness.etcd_tools import skip_unavailable, tool
from support.harness.member import Member


class Auth(StrEnum):
    NONE = "no auth"
    #: Without TLS.
    PASSWORD = "password"
    #: For clients and peers. The CN of the client certificate is not an etcd user.
    CERTIFICATES = "certificates"
    BOTH = "certificates and password"


class Addresses(StrEnum):
    IPV4 = "IPv4"
    IPV6 = "IPv6"
    #: DNS names for clients, and addresses for peers.
    DNS = "DNS"


_CLIENT_HOSTS = {Addresses.IPV4: "127.0.0.1", Addresses.IPV6: "[::1]", Addresses.DNS: "localhost"}


class OrdinaryCluster:
    """Three voters, named m1 to m3, and any members that a test adds."""

    def __init__(self, folder: Path, binary: Path, auth: Auth, addresses: Addresses) -> None:
        self._folder = folder
        self._binary = binary
        self.has_password = auth in (Auth.PASSWORD, Auth.BOTH)
        self.has_tls = auth in (Auth.CERTIFICATES, Auth.BOTH)
        self._scheme = "https" if self.has_tls else "http"
        self._client_host = _CLIENT_HOSTS[addresses]
        self._address = "[::1]" if addresses is Addresses.IPV6 else "127.0.0.1"
        if addresses is Addresses.IPV6:
            _require_ipv6()
        #: etcdctl's options for this cluster, apart from the endpoints.
        self.options: list[str] = []
        self.members: dict[str, Member] = {}

    @property
    def host_patterns(self) -> list[str]:
        """The value of `allow.peer_urls` that covers the members' client and peer URLs."""
        return [f"{self._scheme}://{host}:*" for host in dict.fromkeys((self._address, self._client_host))]

    def new_member(self, name: str) -> Member:
        """Create a member, without starting it."""
        member = Member(name, self._binary, self._folder / name)
        member.advertised = f"{self._scheme}://{self._client_host}:{member.client_port}"
        member.peer = f"{self._scheme}://{self._address}:{member.peer_port}"
        flags = [
            f"--listen-client-urls={self._scheme}://{self._address}:{member.client_port}",
            f"--listen-peer-urls={member.peer}",
        ]
        if self.has_tls:
            files = {"cert-file": "member.crt", "key-file": "member.key", "trusted-ca-file": "ca.crt"}
            for port in ("", "peer-"):
                flags += [f"--{port}{flag}={self._folder / file}" for flag, file in files.items()]
                flags.append(f"--{port}client-cert-auth")
        member.flags = tuple(flags)
        self.members[name] = member
        return member

    def start(self) -> None:
        if self.has_tls:
            self._issue_certificates()
        founders = [self.new_member(name) for name in ("m1", "m2", "m3")]
        peers = ",".join(f"{member.name}={member.peer_url}" for member in founders)
        for member in founders:
            member.start({"ETCD_INITIAL_CLUSTER": peers, "ETCD_INITIAL_ADVERTISE_PEER_URLS": member.peer_url})
        for member in founders:
            eventually(
                lambda m=member: self._etcdctl(m, "endpoint", "health").returncode == 0, f"{member.name} to serve"
            )
        if self.has_password:
            commands = (f"user add root:{PASSWORD}", "role add root", "user grant-role root root", "auth enable")
            for command in commands:
                self._etcdctl(founders[0], *command.split()).check_returncode()
            self.options.append(f"--user=root:{PASSWORD}")

    def stop(self) -> None:
        kill_all(list(self.members.values()))

    def roles(self, through: str) -> dict[str, str]:
        """Return "voter" or "learner" for each name in the member list that this voter serves."""
        result = self._etcdctl(self.members[through], "member", "list", "--write-out=json")
        assert result.returncode == 0, result.stderr
        members = json.loads(result.stdout)["members"]
        return {m.get("name", ""): "learner" if m.get("isLearner") else "voter" for m in members}

    def _etcdctl(self, member: Member, *args: str) -> subprocess.CompletedProcess[str]:
        command = [tool("etcdctl"), f"--endpoints={member.advertised}", "--dial-timeout=10s", *self.options, *args]
        return subprocess.run(command, env=clean_environment(), capture_output=True, text=True, check=False)

    def _issue_certificates(self) -> None:
        folder = self._folder
        authority = trustme.CA()
        authority.cert_pem.write_to_path(folder / "ca.crt")
        for name in ("member", "client"):
            issued = authority.issue_cert("127.0.0.1", "::1", "localhost", common_name=name)
            issued.cert_chain_pems[0].write_to_path(folder / f"{name}.crt")
            issued.private_key_pem.write_to_path(folder / f"{name}.key")
            (folder / f"{name}.key").chmod(0o600)
        self.options += [f"--cacert={folder}/ca.crt", f"--cert={folder}/client.crt", f"--key={folder}/client.key"]


def _require_ipv6() -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        skip_unavailable("enable IPv6 on the loopback interface: sysctl net.ipv6.conf.lo.disable_ipv6=0")
