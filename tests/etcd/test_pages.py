"""Members' pages and certificates are read across an ocean, leave etcd's log alone, and speak only for their member."""

from __future__ import annotations

import socket
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

import pytest
from stub_members import StubMember, client, stub_voter

from memberflow.etcd.client import EtcdClient
from memberflow.etcd.evidence import member_certificates
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.etcd_cluster import bootstrap, kill_all
from memberflow.local.processes import free_port
from memberflow.local.relay import Relay
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.model.status import State
from support.faults.latency import Latency
from support.harness.core import eventually
from support.harness.member import Member
from support.harness.secure_cluster import SecureCluster


@pytest.fixture
def secure(etcd_binary, tmp_path):
    """Yield three voters with mutual TLS that have not started yet."""
    cluster = SecureCluster(tmp_path, etcd_binary)
    yield cluster
    cluster.stop()


def test_new_worker_checks_everything_at_a_round_trip_of_400_ms(secure):
    """With mutual TLS and a password, a new connection takes the most round trips."""
    with ExitStack() as stack:
        links = [stack.enter_context(closing(Latency(m.client_port))) for m in secure.members]
        stack.callback(secure.stop)
        for member, link in zip(secure.members, links, strict=True):
            member.advertised = f"https://127.0.0.1:{link.port}"
        secure.start()
        access = replace(secure.access, endpoints=tuple(m.advertised for m in secure.members))
        for link in links:
            link.round_trip = 0.4

        etcd = EtcdClient(access)
        status = etcd.with_peer_connectivity(etcd.with_health(etcd.check_status()))
        assert [status.state(m) for m in status.voters] == [State.HEALTHY] * 3
        assert status.connectivity.without_metrics == ()
        assert len(status.progress) == 3

        follower = next(m for m in status.voters if m.id != status.leader)
        next(m for m in secure.members if m.name == follower.name).kill()
        assert etcd.check_status().state(follower) is State.DOWN


def test_name_whose_first_address_drops_packets_is_reachable(tls, monkeypatch):
    """Linux drops the SYNs for a listener whose queue is full."""
    member, _, access = tls
    addresses = [(host, member.client_port) for host in ("127.0.0.2", "127.0.0.1")]
    records = [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", address) for address in addresses]
    with socket.create_server(addresses[0], backlog=0), socket.create_connection(addresses[0]):
        monkeypatch.setattr(socket, "getaddrinfo", lambda host, *_, **__: records[host != "localhost" :])
        with client(f"https://localhost:{member.client_port}", **access) as etcd:
            assert etcd.check_status().leader
            assert etcd._rpc.page(f"https://localhost:{member.client_port}", "/metrics", 1).body


def test_peer_certificate_is_read_hourly_and_before_a_warning(secure, monkeypatch):
    """A peer port logs every handshake without a peer certificate. Nothing else appears in the log."""
    monkeypatch.setattr(member_certificates, "HANDSHAKE_TIMEOUT", 30)  # a timeout would change the count
    secure.start()
    etcd, log = EtcdClient(secure.access), secure.members[-1].directory / "etcd.log"
    peer_urls, offset = [secure.members[-1].peer_url], len(log.read_text())

    def assert_logged(count):
        def lines():
            return [line for line in log.read_text()[offset:].splitlines() if "rejected connection" in line]

        eventually(lambda: len(lines()) >= count, "etcd to log the handshake")
        assert len(lines()) == count
        for line in lines():
            assert "on peer endpoint" in line

    for _ in range(5):
        assert etcd.expiring_certificates() == ()
        etcd.with_command_lines(etcd.with_peer_connectivity(etcd.with_health(etcd.check_status())))
    assert_logged(1)

    issuer = etcd.peer_issuer(peer_urls, expected="CN=another CA")
    assert etcd.peer_issuer(peer_urls, expected=issuer) == issuer
    assert_logged(2)

    secure.issue("member", datetime.now(UTC) + timedelta(days=9))
    assert len(etcd.expiring_certificates()) == 3, "only the client URLs are read again"
    with monkeypatch.context() as patch:
        patch.setattr(member_certificates, "PEER_CERTIFICATE_MAX_AGE", 0)
        assert len(etcd.expiring_certificates()) == 6
    secure.issue("member", datetime.now(UTC) + timedelta(days=99))
    assert etcd.expiring_certificates() == ()
    assert_logged(4)


class Metrics(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.server.page)

    def log_message(self, *args):
        """Disable logging."""


@pytest.fixture
def impostor():
    """Yield a port at which `Status` hangs, as with a blocked database, and the server of its `/metrics`."""
    release = Event()
    stub = StubMember(lambda *_: release.wait(30) and "too late")
    with ThreadingHTTPServer(("127.0.0.1", 0), Metrics) as pages:
        Thread(target=pages.serve_forever, args=(0.05,), daemon=True).start()
        relay = Relay(free_port(), pages.server_port)
        relay.start()
        relay._listener.grpc_port, pages.page = int(stub.url.rpartition(":")[2]), b""
        yield relay.port, pages
        release.set()
        relay.stop()
        stub.close()
        pages.shutdown()


def test_page_speaks_only_for_the_member_that_advertises_its_url(etcd_binary, tmp_path, impostor):
    """A member advertises a second URL, whose `/metrics` has a dead voter's ID and shows no defragmentation."""
    port, pages = impostor
    members = [Member(f"etcd-{n}", etcd_binary, tmp_path / str(n)) for n in (1, 2, 3)]
    members[0].advertised = f"{members[0].client_url},http://127.0.0.1:{port}"
    with ExitStack() as stack:
        stack.callback(kill_all, members)
        bootstrap(members, "pages")
        etcd = EtcdClient(ConnectionConfig(tuple(m.client_url for m in members)))
        status = etcd.check_status()
        dead = next(m for m in status.voters if m.id != status.leader and m.name != "etcd-1")
        peers = f'etcd_network_active_peers{{Local="{dead.id}",Remote="{status.leader}"}} 1'
        pages.page = f"\netcd_disk_defrag_inflight 0\n{peers}\n".encode()
        next(m for m in members if m.name == dead.name).kill()
        assert etcd.check_status().state(dead) is State.DOWN


def test_url_from_a_caller_speaks_for_no_member():
    """Neither a member nor the clusters file names the URL, so its pages are never read."""
    header = rpc_pb2.ResponseHeader(cluster_id=1, member_id=2)
    members = [rpc_pb2.Member(ID=2, name="a"), rpc_pb2.Member(ID=3, name="dead", clientURLs=["http://127.0.0.1:1"])]
    voter = stub_voter(1, 2, MemberList=rpc_pb2.MemberListResponse(header=header, members=members))
    status = rpc_pb2.StatusResponse(header={"cluster_id": 1, "member_id": 3}, version="3.6.0", leader=2, raftTerm=2)
    forged = stub_voter(1, 3, Status=status, MemberList="not here")
    with closing(voter), closing(forged), client(voter.url) as etcd:
        assert list(etcd.pinned_to("1", [forged.url]).check_status().statuses) == ["2"]


def test_slow_page_is_reported_as_a_timeout(single):
    with closing(Latency(single.client_port)) as link, ExitStack() as stack:
        stack.callback(single.kill)
        etcd = EtcdClient(ConnectionConfig((single.client_url,)))
        status = etcd.check_status()
        assert status.page_timeouts == ()
        link.round_trip = 1.5
        far = replace(status.statuses[status.leader], urls=(f"http://127.0.0.1:{link.port}",))
        status = etcd.with_peer_connectivity(replace(status, statuses={status.leader: far}))
        assert status.connectivity.without_metrics == status.page_timeouts == (status.leader,)
