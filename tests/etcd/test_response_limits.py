"""A lying member: its answers are as long, as slow and as large as it likes. No look waits or grows for it."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from http.client import HTTPException

import pytest
from stub_members import StubMember, client, stub_voter

from memberflow.etcd import connection
from memberflow.etcd.connection import MAX_PAGE_BYTES, connection_refused, http_get
from memberflow.etcd.parsing import read_progress
from memberflow.etcd.rpc import MAX_URLS, Page
from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.errors import ClusterUnreachable
from support.harness.command import eventually


class Liar:
    """A TCP server that sends each client these pieces, with a pause after each, until the client goes."""

    def __init__(self, *pieces, pause=0.0):
        self._pieces = pieces
        self._pause = pause
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.sent = 0
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _serve(self):
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._lie, args=(client,), daemon=True).start()

    def _lie(self, client):
        with client:
            client.recv(65536)
            try:
                for piece in self._pieces:
                    client.sendall(piece)
                    self.sent += len(piece)
                    time.sleep(self._pause)
            except OSError:
                pass


HEAD = b"HTTP/1.1 200 OK\r\n"
DRIP = [b"x"] * 1000


@pytest.mark.parametrize(
    "pieces",
    [
        [HEAD + b"Content-Length: 1000\r\n\r\n", *DRIP],
        [HEAD + b"Transfer-Encoding: chunked\r\n\r\n", *[b"1\r\nx\r\n"] * 1000],
        [HEAD + b"X: ", *DRIP],
        DRIP,
        [b"HTTP/1.1 100 Continue\r\n\r\n"] * 1000,
    ],
    ids=["body", "chunks", "header", "no HTTP", "go on"],
)
def test_a_byte_now_and_then_holds_nobody(pieces):
    """There is one deadline for all of an answer, and not one for every byte. The thread that read it ends, too."""
    liar = Liar(*pieces, pause=0.05)
    threads = threading.active_count()
    started = time.monotonic()
    with pytest.raises(TimeoutError):
        http_get(f"http://127.0.0.1:{liar.port}", "/debug/vars", None, 0.3)
    assert 0.25 < time.monotonic() - started < 1
    liar.close()
    eventually(lambda: threading.active_count() <= threads, "the end of the thread", 5)


@pytest.mark.parametrize("length", [f"Content-Length: {10**10}", "Connection: close"])
def test_an_answer_without_an_end_fills_no_memory(length):
    """The member would send gigabytes; a little more than the limit is read, and the connection is closed."""
    liar = Liar(HEAD + length.encode() + b"\r\n\r\n", *[bytes(65536)] * 1000)
    with pytest.raises(OSError, match="more than"):
        http_get(f"http://127.0.0.1:{liar.port}", "/debug/vars", None, 5)
    liar.close()
    assert liar.sent < 2 * MAX_PAGE_BYTES + 8 * 1024 * 1024  # the system's own buffers


def test_a_resolver_that_hangs_holds_nobody(monkeypatch):
    """The system's resolver takes 15 s and more."""
    answer = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: answer.wait(30))
    started = time.monotonic()
    with pytest.raises(TimeoutError):
        http_get("http://etcd.example:2379", "/debug/vars", None, 0.1)
    assert not connection_refused("http://etcd.example:2379", 0.1)
    assert time.monotonic() - started < 1
    answer.set()


def test_a_message_that_is_too_large_is_an_error():
    """A member list has some kB; a server that sends megabytes fails the call, and the message is not kept."""
    row = rpc_pb2.Member(ID=1, name="x" * (connection.MAX_MESSAGE_BYTES + 1))
    server = stub_voter(0xA, 1, MemberList=rpc_pb2.MemberListResponse(members=[row]))
    with client(server.url) as etcd, pytest.raises(ClusterUnreachable, match="larger than max"):
        etcd.check_status()
    server.close()


def test_a_packed_message_that_is_too_large_is_an_error():
    """Ten megabytes of one letter travel as some kB, so the limit counts what they become."""
    row = rpc_pb2.Member(ID=1, name="x" * 10_000_000)
    server = stub_voter(0xA, 1, MemberList=rpc_pb2.MemberListResponse(members=[row]), compressed=True)
    with client(server.url) as etcd, pytest.raises(ClusterUnreachable, match="larger than max"):
        etcd.check_status()
    server.close()


@pytest.mark.parametrize("of", ["Status", "MemberList"])
def test_a_long_answer_is_no_answer(of):
    """The look of a change is kept by Temporal, which takes two megabytes: one member would end all changes."""
    header = rpc_pb2.ResponseHeader(cluster_id=0xA, member_id=1)
    long = {
        "Status": rpc_pb2.StatusResponse(header=header, version="\x01" * 65_537, leader=1, raftTerm=2),
        "MemberList": rpc_pb2.MemberListResponse(header=header, members=[rpc_pb2.Member(ID=1, name="x" * 65_537)]),
    }
    server = stub_voter(0xA, 1, **{of: long[of]})
    with client(server.url) as etcd, pytest.raises(ClusterUnreachable, match="bytes, more than etcd ever sends"):
        etcd.check_status()
    server.close()


@pytest.mark.parametrize(
    "pieces",
    [
        [HEAD + b"X: " + b"y" * 100_000 + b"\r\n\r\n"],
        [HEAD, *[b"X: y\r\n"] * 100_000],
        [HEAD + b"Content-Encoding: gzip\r\nContent-Length: 4\r\n\r\n\x1f\x8b\x08\x00"],
        [HEAD + b"Content-Length: -5\r\n\r\n{}"],
        [HEAD + b"Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\nx"],
        [HEAD + b"Content-Length: 100000\r\n\r\n" + b"[" * 100_000],
        [b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/debug/vars\r\nContent-Length: 0\r\n\r\n"],
    ],
    ids=["long header", "many headers", "packed", "negative", "endless chunk", "deep", "redirect"],
)
def test_a_page_of_another_shape_is_none(pieces):
    """Such a page is no evidence, and no other error than these comes of it."""
    liar = Liar(*pieces)
    started = time.monotonic()
    with suppress(OSError, HTTPException):
        assert read_progress(http_get(f"http://127.0.0.1:{liar.port}", "/debug/vars", None, 1)[1]) == {}
    assert time.monotonic() - started < 3
    liar.close()


def test_a_look_has_one_deadline(monkeypatch):
    """Its parts share it: each of them would have its own two seconds, and there is no bound to their number."""
    release = threading.Event()
    header = rpc_pb2.ResponseHeader(cluster_id=1, member_id=2)
    rows = [rpc_pb2.Member(ID=2, name="a"), rpc_pb2.Member(ID=3, name="b", clientURLs=["http://127.0.0.1:1"])]
    answers = {
        "Status": rpc_pb2.StatusResponse(header=header, version="3.6.0", leader=2, raftTerm=2),
        "MemberList": rpc_pb2.MemberListResponse(header=header, members=rows),
    }

    def slow(method, _):
        release.wait(0.6)
        return answers[method]

    server = StubMember(slow)
    monkeypatch.setattr("memberflow.etcd.client.STATUS_CHECK_DEADLINE", 0.5)
    with client(server.url) as etcd:
        started = time.monotonic()
        with pytest.raises(ClusterUnreachable):
            etcd.check_status()
        assert time.monotonic() - started < 1
    release.set()
    server.close()


def test_a_member_that_left_takes_no_time_from_a_silent_learner(monkeypatch):
    """Each costs a look a deadline, and a second look tells who has left. No look may fail for that."""
    release = threading.Event()
    gone, new = silent = [StubMember(lambda *_: release.wait(30) and "too late") for _ in range(2)]
    header = rpc_pb2.ResponseHeader(cluster_id=1, member_id=2)
    rows = [
        rpc_pb2.Member(ID=2, name="a"),
        rpc_pb2.Member(ID=3, name="gone", clientURLs=[gone.url]),
        rpc_pb2.Member(ID=4, name="new", clientURLs=[new.url], isLearner=True),
    ]
    server = stub_voter(1, 2, MemberList=rpc_pb2.MemberListResponse(header=header, members=rows))
    log = b'{"match": 1, "state": "StateReplicate"}'
    monkeypatch.setattr("memberflow.etcd.client.STATUS_CHECK_DEADLINE", 1.25)
    monkeypatch.setattr("memberflow.etcd.status_check.REQUEST_TIMEOUT", 0.5)
    with client(server.url) as etcd:
        page = b'{"raft.status": {"progress": {"2": %b, "4": %b}}}' % (log, log)
        monkeypatch.setattr(etcd._rpc, "page", lambda *_: Page(page))
        for _ in range(2):
            assert [m.id for m in etcd.check_status().voters] == ["2"]
    release.set()
    for each in (server, *silent):
        each.close()


def test_a_forged_order_leads_to_few_addresses():
    """An order names URLs at which the cluster may be. Each costs the worker a connection."""
    with client("http://127.0.0.1:1") as etcd:
        with pytest.raises(ClusterUnreachable):
            etcd.pinned_to(
                "c0ffee", extra_endpoints=[f"http://127.0.0.1:{port}" for port in range(1, 1000)]
            ).check_status()
        assert len(etcd._rpc._connections) <= MAX_URLS + 1
