"""The question to a peer port: what it takes for an answer, how long it waits, and what it never tells."""

from __future__ import annotations

import ssl
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
import trustme
from stub_members import client

from memberflow.local.processes import free_port
from memberflow.membership.etcd_errors import Kind
from support.checks.etcd_errors import raises_etcd_error


class Server(ThreadingHTTPServer):
    """Answers each GET with these headers, and keeps the requests' headers."""

    def __init__(self, **headers):
        self.asked = []
        self.headers = {name.replace("_", "-"): value for name, value in headers.items()}
        super().__init__(("127.0.0.1", 0), Handler)
        Thread(target=self.serve_forever, daemon=True).start()

    @property
    def url(self):
        return f"http://127.0.0.1:{self.server_port}"

    def handle_error(self, request, client_address):
        """A client that hangs up is what these tests are about."""


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.asked.append((self.path, dict(self.headers)))
        self.send_response(200)
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"[]")

    def log_message(self, *args):
        """Quiet."""


@pytest.fixture
def serve():
    """Makes servers that end with the test."""
    servers = []

    def make(**headers):
        servers.append(Server(**headers))
        return servers[-1]

    yield make
    for server in servers:
        server.shutdown()
        server.server_close()


def asked(*urls, **access):
    """The answer of these peer URLs."""
    with client("http://127.0.0.1:1", **access) as etcd:
        return etcd.peer_cluster_id(urls)


def test_the_cluster_of_a_peer_port(serve):
    """No credential goes there. Of several URLs one is enough."""
    server = serve(X_Etcd_Cluster_ID="C0FFEE")
    assert asked(f"http://127.0.0.1:{free_port()}", server.url) == "c0ffee"
    [(path, headers)] = server.asked
    assert path == "/members"
    assert set(headers) <= {"Host", "Accept-Encoding"}


@pytest.mark.parametrize("headers", [{}, {"X_Etcd_Cluster_ID": "not hex"}, {"X_Etcd_Cluster_ID": "c" * 100_000}])
def test_other_answers_are_none(serve, headers):
    """Something else listens there."""
    with raises_etcd_error(Kind.Unreachable):
        asked(serve(**headers).url)


def test_why_nothing_answers():
    """Each URL with its reason, and one deadline for all of them."""
    started = time.monotonic()
    with raises_etcd_error(Kind.Unreachable, match="refused"):
        asked(f"http://127.0.0.1:{free_port()}")
    assert time.monotonic() - started < 1


def test_an_https_peer_must_be_certified_by_the_clusters_authority(serve, tmp_path):
    """And is told no certificate of ours."""
    authority, server = trustme.CA(), serve(X_Etcd_Cluster_ID="c0ffee")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    for name, known in (("own", authority), ("other", trustme.CA())):
        known.cert_pem.write_to_path(tmp_path / name)
    url = server.url.replace("http:", "https:")
    assert asked(url, ca=tmp_path / "own") == "c0ffee"
    with raises_etcd_error(Kind.ClientCertRequired, match="unable to get local issuer certificate"):
        asked(url, ca=tmp_path / "other")
    context.verify_mode = ssl.CERT_REQUIRED  # as members with mTLS have it
    with raises_etcd_error(Kind.ClientCertRequired):
        asked(url, ca=tmp_path / "own")
