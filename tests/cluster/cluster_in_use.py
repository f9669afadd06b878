"""A cluster as users have it: with TLS, a password, data and a client, on machines that can go silent."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from threading import Event, Thread
from typing import Any

import grpc
import trustme

from memberflow.etcd.client import EtcdClient
from memberflow.etcd.stubs import rpc_pb2, rpc_pb2_grpc
from memberflow.etcd.transport.connection import http_get, tls_context
from memberflow.local.etcd_cluster import LocalMember, kill_all
from memberflow.membership.etcd import ConnectionConfig
from support.harness.auth import PASSWORD
from support.harness.command import eventually
from support.harness.machines import Machine, Network

# etcd 3.6 and later send a snapshot to every new member once the log has more than 100 entries.
KEYS, VALUE_BYTES = 200, 100_000
# The client's timeout for one request, and the time after which it gives up a watch that delivers nothing, in seconds.
CLIENT_TIMEOUT = 2.0


@dataclass(kw_only=True)
class MachineMember(LocalMember):
    """A member with mutual TLS on etcd's default ports. Its certificates are in `directory`."""

    machine: Machine

    @property
    def client_url(self) -> str:
        return f"https://{self.machine.address}:2379"

    @property
    def peer_url(self) -> str:
        return f"https://{self.machine.address}:2380"

    @property
    def command(self) -> list[str]:
        files = {"cert-file": "etcd.pem", "key-file": "etcd.pem", "trusted-ca-file": "../ca.crt"}
        return [
            *self.machine.command_prefix,
            str(self.binary),
            f"--data-dir={self.directory / 'data'}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self.peer_url}",
            "--client-cert-auth",
            "--peer-client-cert-auth",
            *(f"--{kind}{flag}={self.directory / file}" for flag, file in files.items() for kind in ("", "peer-")),
        ]


class ClusterInUse:
    """
    Three voters at first. Whoever starts another appends it to `voters`, where the client finds its endpoints.

    `other` is the only member of a second cluster with the same CA and password, at an address that `endpoints` lists.
    """

    def __init__(self, folder: Path, binary: Path) -> None:
        self._folder, self._binary = folder, binary
        self._network, self._authority, self._numbers = Network(), trustme.CA(), count(1)
        self._authority.cert_pem.write_to_path(folder / "ca.crt")
        self._issue(folder / "client.pem", "client.test")
        (folder / "password").write_text(PASSWORD)
        (folder / "password").chmod(0o600)
        self._members: list[MachineMember] = []
        self.voters = [self.new_member() for _ in range(3)]
        self.other = self.new_member("staging")
        # These are the settings in the clusters file, whose endpoints are never updated. The last one is of a machine
        # that the worker has never reached. gRPC would fail at once on a connection that it knows to be broken.
        long_gone = self._network.new_machine()
        long_gone.go_silent()
        endpoints = (*(member.client_url for member in (*self.voters, self.other)), f"https://{long_gone.address}:2379")
        identity = folder / "client.pem"
        self._access = ConnectionConfig(endpoints, folder / "ca.crt", identity, identity, "root", folder / "password")

    def _issue(self, file: Path, identity: str) -> None:
        self._authority.issue_cert(identity).private_key_and_cert_chain_pem.write_to_path(file)
        file.chmod(0o600)

    def new_member(self, name: str = "") -> MachineMember:
        """Prepare a new machine, without starting etcd."""
        name = name or f"etcd-{next(self._numbers)}"
        member = MachineMember(name, self._binary, self._folder / name, machine=self._network.new_machine())
        member.directory.mkdir()
        self._issue(member.directory / "etcd.pem", member.machine.address)
        self._members.append(member)
        return member

    def start(self) -> None:
        """Start both clusters, store the data, and enable authentication with etcd's default (simple) tokens."""
        self._bootstrap(self.voters, KEYS, VALUE_BYTES)
        # A member rejects a simple token only once its log has reached the token's raft index. Until then, it hangs.
        self._bootstrap([self.other], 10 * KEYS, 0)

    def _bootstrap(self, members: list[MachineMember], keys: int, value_bytes: int) -> None:
        initial_cluster = ",".join(f"{m.name}={m.peer_url}" for m in members)
        for member in members:
            member.start({"ETCD_INITIAL_CLUSTER": initial_cluster, "ETCD_INITIAL_ADVERTISE_PEER_URLS": member.peer_url})
        with self.channel(members[0]) as channel:
            kv, auth = rpc_pb2_grpc.KVStub(channel), rpc_pb2_grpc.AuthStub(channel)
            for number in range(keys):
                request = rpc_pb2.PutRequest(key=b"data/%d" % number, value=bytes(value_bytes))
                kv.Put(request, timeout=60, wait_for_ready=True)
            auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password=PASSWORD))
            auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name="root"))
            auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
            auth.AuthEnable(rpc_pb2.AuthEnableRequest())

    def has_configured_endpoint(self) -> bool:
        """Return whether one of the endpoints in the clusters file still leads to a running voter."""
        return any(m.client_url in self._access.endpoints and m.process.exit_code() is None for m in self.voters)

    def assert_other_cluster_unchanged(self) -> None:
        """Assert that it has received no membership request, not even one that a rollback has undone."""
        page = http_get(self.other.client_url, "/metrics", tls_context(self._access), 20).body.decode()
        requests = dict(re.findall(r'^grpc_server_started_total{grpc_method="(\w+)".*} (\S+)$', page, re.MULTILINE))
        assert requests["Status"] != "0", "the worker has never tried that endpoint"
        assert {requests.get(method, "0") for method in ("MemberAdd", "MemberPromote", "MemberRemove")} == {"0"}
        members = EtcdClient(replace(self._access, endpoints=(self.other.client_url,))).members()
        assert [member.name for member in members] == [self.other.name]

    def stop(self) -> None:
        kill_all(self._members)
        self._network.remove()

    def terminate(self, member: MachineMember) -> None:
        """Terminate a member's machine for good."""
        self.voters.remove(member)
        member.machine.go_silent()
        member.kill()

    def shut_down(self, member: MachineMember) -> None:
        """Stop a member and its machine, and wait until the others have a leader."""
        member.stop()
        member.machine.go_silent()
        self.leader()

    def boot(self, member: MachineMember) -> None:
        """Start a member again, and wait until every voter is connected to all others."""

        def are_connected() -> bool:
            status = etcd.with_peer_connectivity(etcd.check_status())
            return len(status.live_voters) == len(self.voters) and not status.connectivity.disconnected

        etcd = EtcdClient(replace(self._access, endpoints=tuple(m.client_url for m in self.voters)))
        member.start()
        eventually(are_connected, "the voters to connect")

    def wait_for_removed_member(self) -> MachineMember:
        """Return the member whose etcd has exited, as it does once it has been removed."""
        return eventually(
            lambda: next((m for m in self.voters if m.process.exit_code() is not None), None), "a member to exit"
        )

    def table(self, name: str) -> str:
        """Return the cluster's table for the clusters file."""
        keys = ("endpoints", "ca", "cert", "key", "username", "password_file")
        lines = (f"{key} = {json.dumps(getattr(self._access, key), default=str)}\n" for key in keys)
        return f"[clusters.{name}]\n{''.join(lines)}"

    def channel(self, member: MachineMember) -> grpc.Channel:
        ca, identity = self._access.ca.read_bytes(), self._access.cert.read_bytes()
        options = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))
        credentials = grpc.ssl_channel_credentials(ca, identity, identity)
        return grpc.secure_channel(member.client_url.removeprefix("https://"), credentials, options)

    def _metric(self, member: MachineMember, name: str) -> float:
        """Return the sum of a metric's samples on one member."""
        page = http_get(member.client_url, "/metrics", tls_context(self._access), 20).body.decode()
        return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", page, re.MULTILINE)))

    def has_received_snapshot(self, member: MachineMember) -> bool:
        return self._metric(member, "etcd_network_snapshot_receive_success") > 0

    def leader(self) -> MachineMember:
        running = [m for m in self.voters if m.process.exit_code() is None]
        return eventually(
            lambda: next((m for m in running if self._metric(m, "etcd_server_is_leader")), None), "a leader"
        )

    def follower(self) -> MachineMember:
        """Return the oldest voter that is not the leader."""
        leader = self.leader()
        return next(member for member in self.voters if member is not leader)


class Client:
    """Writes numbered keys and watches them, until it is closed. It stays with a member until that member fails."""

    def __init__(self, cluster: ClusterInUse) -> None:
        self._cluster, self._stop, self._numbers = cluster, Event(), count()
        self._acknowledged: list[bytes] = []
        self._watched: list[bytes] = []
        self._next_revision = 1
        self._threads = [Thread(target=self._run, args=(use,), daemon=True) for use in (self._write, self._watch)]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def assert_nothing_lost(self) -> None:
        """Assert that writes succeed, and that the watch and every voter have each acknowledged one."""
        before = len(self._acknowledged)
        eventually(lambda: len(self._acknowledged) > before, "a successful write")
        acknowledged = set(self._acknowledged)
        eventually(lambda: acknowledged <= set(self._watched), "the watch to deliver every acknowledged write")
        request = rpc_pb2.RangeRequest(key=b"client/", range_end=b"client0", keys_only=True)
        for voter in self._cluster.voters:
            with self._cluster.channel(voter) as channel:
                response = rpc_pb2_grpc.KVStub(channel).Range(request, timeout=20, metadata=_log_in(channel, 20))
            assert acknowledged - {kv.key for kv in response.kvs} == set(), voter.name

    def _run(self, use: Callable[[grpc.Channel, Any], None]) -> None:
        for attempt in count():
            if self._stop.wait(0.1):
                return
            voters = list(self._cluster.voters)
            with suppress(grpc.RpcError), self._cluster.channel(voters[attempt % len(voters)]) as channel:
                use(channel, _log_in(channel, CLIENT_TIMEOUT))

    def _write(self, channel: grpc.Channel, token: Any) -> None:
        while not self._stop.wait(0.05):
            key = b"client/%08d" % next(self._numbers)
            rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=key), timeout=CLIENT_TIMEOUT, metadata=token)
            self._acknowledged.append(key)

    def _watch(self, channel: grpc.Channel, token: Any) -> None:
        create = rpc_pb2.WatchCreateRequest(key=b"client/", range_end=b"client0", start_revision=self._next_revision)
        delivered = Event()

        def requests():
            yield rpc_pb2.WatchRequest(create_request=create)
            while delivered.wait(CLIENT_TIMEOUT) and not self._stop.is_set():
                delivered.clear()
            responses.cancel()

        responses = rpc_pb2_grpc.WatchStub(channel).Watch(requests(), metadata=token)
        for response in responses:
            delivered.set()
            for event in response.events:
                self._watched.append(event.kv.key)
                self._next_revision = event.kv.mod_revision + 1


def _log_in(channel: grpc.Channel, timeout: float) -> list[tuple[str, str]]:
    request = rpc_pb2.AuthenticateRequest(name="root", password=PASSWORD)
    return [("token", rpc_pb2_grpc.AuthStub(channel).Authenticate(request, timeout=timeout).token)]
