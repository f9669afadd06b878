"""Users, passwords and tokens: on real members with auth, and on servers that only seem to be members."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from stub_members import (
    StubMember,
    add_guest_user,
    authenticate_count,
    client,
    enable_auth,
    is_token_expired,
    stub_with_anonymous_reads,
    try_check_status,
)

from memberflow.etcd import rpc as called
from memberflow.etcd.rpc import RpcClient, Token
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.etcd_cluster import LocalMember
from memberflow.membership.errors import ClusterUnreachable, InvalidConfiguration
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.etcd_errors import Kind
from memberflow.membership.model import build_member_env
from support.checks.etcd_errors import raises_etcd_error
from support.harness.core import eventually

INVALID_TOKEN = "etcdserver: invalid auth token"
WRONG_PASSWORD = "etcdserver: authentication failed, invalid user ID or password"


def test_auth_with_a_token_that_expires(guarded, tmp_path):
    """It is renewed, and the read that found it expired is repeated; the change after it is sent once."""
    with client(guarded.client_url, username="root", password_file=tmp_path / "password") as etcd:
        assert etcd.check_status().leader
        first = etcd._rpc.token
        # Whoever asks whether a token is still good renews it: so ask seldom.
        time.sleep(3)
        eventually(lambda: is_token_expired(guarded, first.message), "the token to expire", pause=3)
        member = etcd.check_status() and etcd.add_learner(("http://127.0.0.1:7",), 5)
        assert member.is_learner
        assert first != etcd._rpc.token


def test_a_token_lost_by_a_restart(guarded, tmp_path):
    """The member forgot it; a new one is asked for."""
    with client(guarded.client_url, username="root", password_file=tmp_path / "password") as etcd:
        etcd.check_status()
        guarded.kill()
        guarded.start()
        guarded.wait_until_serving()
        assert eventually(lambda: try_check_status(etcd), "a look after the restart").leader


@pytest.mark.parametrize(
    ("password", "expected", "told"),
    [
        ("wrong", raises_etcd_error(Kind.AuthFailed), "authentication failed, invalid user ID or password"),
        (None, pytest.raises(InvalidConfiguration), "cannot read"),
    ],
)
def test_wrong_credentials_are_named_and_kept_secret(guarded, tmp_path, password, expected, told):
    """The error says what to check, and never what the password was."""
    file = tmp_path / "other"
    if password:
        file.write_text(password)
    with (
        client(guarded.client_url, username="root", password_file=file) as etcd,
        expected as caught,
    ):
        etcd.check_status()
    assert told in str(caught.value)
    assert "pass-of-root" not in str(caught.value)
    assert "'wrong'" not in str(caught.value)


def test_a_password_file_from_windows(guarded, tmp_path):
    """The mark at its beginning and its line end are no part of the password."""
    (tmp_path / "password").write_bytes(b"\xef\xbb\xbfpass-of-root\r\n")
    with client(guarded.client_url, username="root", password_file=tmp_path / "password") as etcd:
        assert etcd.check_status().leader


def test_no_credentials_where_they_are_needed(guarded):
    """Named by etcd's own error."""
    with client(guarded.client_url) as etcd, raises_etcd_error(Kind.UserEmpty):
        etcd.check_status()


def test_who_may_change_members(guarded, single, tmp_path):
    """Only a user with the role root. Asked beforehand, in the same words as a change would be refused."""
    add_guest_user(guarded)
    (tmp_path / "guest").write_text("pass-of-guest")
    for user, file, refusal in (
        ("root", tmp_path / "password", None),
        ("guest", tmp_path / "guest", Kind.PermissionDenied),
        (None, None, Kind.UserEmpty),
    ):
        with client(guarded.client_url, username=user, password_file=file) as etcd:
            if refusal is None:
                etcd.check_access()
                continue
            with raises_etcd_error(refusal):
                etcd.check_access()


def test_without_auth_everybody_may_change_members(single):
    """The question is answered, and refuses nobody."""
    with client(single.client_url) as etcd:
        etcd.check_access()


def test_a_change_whose_token_is_missing_is_not_told_to_name_a_user(guarded, tmp_path):
    """The file names one. The next look gets a token, so the change goes on."""
    calls = RpcClient(ConnectionConfig((guarded.client_url,), username="root", password_file=tmp_path / "password"))
    with raises_etcd_error(Kind.InvalidAuthToken):
        calls.send(guarded.client_url, "MemberPromote", rpc_pb2.MemberPromoteRequest(ID=1), 2)


# ---- who is told the password, and how often ----


@pytest.fixture
def root(tmp_path):
    """How `root` comes in."""
    (tmp_path / "password").write_text("pass-of-root\n")
    return {"username": "root", "password_file": tmp_path / "password"}


@pytest.fixture
def neighbour(guarded, root, etcd_binary, tmp_path):
    """What answers where a learner of the guarded cluster says that it is: somebody else's etcd, with auth."""
    told = {"Authenticate": rpc_pb2.AuthenticateResponse(token="a neighbour's")}
    server = StubMember(lambda method, _: told.get(method, INVALID_TOKEN))
    new = LocalMember("new", etcd_binary, tmp_path / "new", advertised=server.url)
    with client(guarded.client_url, **root) as etcd:
        etcd.check_status()
        added = etcd.add_learner((new.peer_url,), 5)
        new.start(build_member_env(etcd.members(), added.id, new.name).env())
        eventually(lambda: etcd.check_status().member(added.id).client_urls, "the learner to advertise it")
    server.requests.clear()
    yield server
    new.stop()
    server.close()


def test_an_advertised_url_without_tls_gets_neither_password_nor_token(guarded, root, neighbour, monkeypatch):
    """The operator learns why the member is silent. Its refusal costs the cluster no Authenticate for each look."""
    before = authenticate_count(guarded)
    with client(guarded.client_url, **root) as etcd:
        for _ in range(3):
            [reason] = etcd.check_status().silent.values()
        monkeypatch.setattr(called, "NEW_FOR", 0)
        monkeypatch.setattr(called, "GOOD_FOR", 0)
        etcd.check_status()
    wanted = "the member asks for a token, which goes to endpoints of the file and to TLS by the cluster's CA alone"
    assert reason == f"{neighbour.url}: {wanted}"
    assert authenticate_count(guarded) == before + 1
    assert neighbour.count("Status") >= 4
    assert {token for _, token in neighbour.requests} == {""}
    assert neighbour.count("Authenticate") == 0


def test_a_change_is_not_sent_with_a_token_to_an_advertised_url_without_tls(root):
    """The leader is not among the configured endpoints: the call would say the token to whatever listens there."""
    leader = stub_with_anonymous_reads(rpc_pb2.AuthenticateResponse(token="good"))
    calls = RpcClient(ConnectionConfig(("http://127.0.0.1:1",), **root))
    calls.token = Token("good", time.monotonic())
    with raises_etcd_error(Kind.Untrusted):
        calls.send(leader.url, "MemberPromote", rpc_pb2.MemberPromoteRequest(ID=1), 2)
    assert leader.requests == []
    leader.close()


def test_remembered_urls_get_the_password_only_with_tls(root):
    """A change carries them, and a forged request could name any."""
    calls = RpcClient(ConnectionConfig(("http://127.0.0.1:1",), **root))
    server = stub_with_anonymous_reads(rpc_pb2.AuthenticateResponse(token="good"))
    with raises_etcd_error(Kind.Unreachable):
        calls.authenticate(["http://127.0.0.1:1", server.url])
    assert server.count("Authenticate") == 0
    assert server.requests == []
    server.close()


@pytest.mark.parametrize("ca", [None, Path("/etc/etcd/ca.crt")])
def test_https_alone_proves_no_cluster(root, ca):
    """Everyone can get a certificate of the system's CAs: without a CA of its own, a cluster's secrets went there."""
    endpoint, stranger = "http://127.0.0.1:1", "https://stranger.example:2379"
    calls = RpcClient(ConnectionConfig((endpoint,), ca=ca, **root))
    calls.token = Token("good", time.monotonic())
    assert bool(calls._token_for(stranger)) is (ca is not None)
    assert calls._token_for(endpoint) == [("token", "good")]


def test_a_change_never_authenticates(guarded, root, monkeypatch):
    """What was checked before it would be old by then: a token is asked for before the checks."""
    urls = (f"http://127.0.0.1:{port}" for port in (7, 9))
    with client(guarded.client_url, **root) as etcd:
        etcd.check_status()
        etcd._rpc.token = None
        before = authenticate_count(guarded)
        with raises_etcd_error(Kind.InvalidAuthToken):
            etcd.add_learner((next(urls),), 5)
        assert authenticate_count(guarded) == before
        etcd.authenticate()
        etcd.authenticate()
        assert authenticate_count(guarded) == before + 1
        assert etcd.add_learner((next(urls),), 5).is_learner
        monkeypatch.setattr(called, "GOOD_FOR", 0)
        etcd.authenticate()
        assert authenticate_count(guarded) == before + 2
        etcd.authenticate(avoid=[guarded.client_url])
        assert authenticate_count(guarded) == before + 2


def test_a_token_that_a_change_finds_refused_is_asked_for_anew(guarded, root):
    """By the look before the next one."""
    with client(guarded.client_url, **root) as etcd:
        etcd.check_status()
        etcd._rpc.token = Token("forgotten", time.monotonic())
        with raises_etcd_error(Kind.InvalidAuthToken):
            etcd.promote("abc", 5)
        etcd.check_status()
        with raises_etcd_error(Kind.MemberNotFound):
            etcd.promote("abc", 5)


def test_a_user_where_auth_is_off(single, root):
    """Nothing to say: no token is needed, which is asked once. From when auth is on, one is."""
    with client(single.client_url, **root) as etcd:
        for _ in range(3):
            assert etcd.check_status().leader
        etcd.authenticate()
        assert authenticate_count(single) == 1
        enable_auth(single)
        assert eventually(lambda: try_check_status(etcd), "a look with a token").leader
        with raises_etcd_error(Kind.MemberNotFound):
            etcd.promote("abc", 5)


def test_reads_that_pass_without_a_token_hide_no_wrong_password(root):
    """The preflight says it: no change could ever work."""
    server = stub_with_anonymous_reads(WRONG_PASSWORD)
    with client(server.url, **root) as etcd:
        with raises_etcd_error(Kind.AuthFailed):
            etcd.check_status()
        with raises_etcd_error(Kind.AuthFailed):
            etcd.authenticate()
    server.close()


def test_reads_that_pass_without_a_token_get_one(root):
    """Once; and an Authenticate that fails for the moment spoils no read."""
    server = stub_with_anonymous_reads(rpc_pb2.AuthenticateResponse(token="good"))
    with client(server.url, **root) as etcd:
        for _ in range(3):
            etcd.check_status()
    assert server.count("Authenticate") == 1
    assert server.requests[-1] == ("MemberList", "good")
    server.close()
    server = stub_with_anonymous_reads("etcdserver: request timed out")
    with client(server.url, **root) as etcd:
        assert etcd.check_status().leader
    server.close()


def test_a_read_renews_once(root):
    """However often the new token is refused too."""
    told = {"Authenticate": rpc_pb2.AuthenticateResponse(token="good for nothing")}
    server = StubMember(lambda method, _: told.get(method, INVALID_TOKEN))
    with client(server.url, **root) as etcd, pytest.raises(ClusterUnreachable, match="invalid auth token"):
        etcd.check_status()
    assert (server.count("Authenticate"), server.count("Status")) == (1, 4)
    server.close()
