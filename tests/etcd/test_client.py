"""The membership client on real members: TLS, auth, dead endpoints, identities, etcd3's own calls."""

from __future__ import annotations

import importlib
import socket
import threading
import time

import pytest
from stub_members import StubMember, client

from memberflow.etcd.connection import etcd3
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local import loopback
from memberflow.local.processes import free_port
from memberflow.membership.errors import ClusterUnreachable, InvalidConfiguration, WrongCluster
from memberflow.membership.etcd_errors import Kind
from support.checks.etcd_errors import raises_etcd_error
from support.harness.core import eventually
from support.harness.relay import Fault


# etcd3's watch thread ends by an error when its channel is closed: within the test, where that is expected.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_etcd3s_own_client_works_with_todays_protobuf(single):
    """put, get, watch, lease, status, members: on our stubs, with C++ or upb protobuf."""
    own = etcd3.client("127.0.0.1", single.client_port, timeout=5)
    own.put("greeting", "hello")
    assert own.get("greeting")[0] == b"hello"
    assert [value for value, _ in own.get_prefix("greet")] == [b"hello"]
    events, cancel = own.watch("greeting")
    own.put("greeting", "again")
    assert next(events).value == b"again"
    cancel()
    lease = own.lease(30)
    own.put("leased", "x", lease=lease)
    assert 0 < lease.remaining_ttl <= 30
    lease.revoke()
    assert own.get("leased")[0] is None
    assert own.status().version.startswith("3.")
    assert [single.name] == [m.name for m in own.members]
    swapped = own.replace("greeting", "again", "once more")
    assert swapped
    own.close()
    eventually(lambda: not any("etcd3_watch" in thread.name for thread in threading.enumerate()), "the watch to end")


def test_dead_endpoints_cost_nothing(harness):
    """One that refuses, one that never answers, one that drops every packet: the look is as good as without."""
    cluster = harness.cluster()
    mute = socket.create_server(("127.0.0.1", 0))
    refusing = f"http://127.0.0.1:{free_port()}"
    silent = f"http://127.0.0.1:{mute.getsockname()[1]}"
    with client(refusing, silent, *cluster.endpoints()) as etcd:
        started = time.monotonic()
        status = etcd.check_status()
        assert len(status.readers) == 3
        assert time.monotonic() - started < 2 * 2.0 + 1, "more than one deadline was waited for"
    mute.close()


def test_one_endpoint_is_enough(harness):
    """The rest is discovered, asked, and compared."""
    cluster = harness.cluster()
    with client(cluster.endpoints()[0]) as etcd:
        status = etcd.check_status()
        assert 3 == len(status.statuses) == len(status.readers)
        assert status.leader


def test_connections_are_kept(harness):
    """One per endpoint, however many looks. Only the leader's page has one of its own each time."""
    cluster = harness.cluster()
    with client(*cluster.endpoints()) as etcd:
        for _ in range(10):
            etcd.check_status()
        etcd.commit()
        opened = {name: cluster.relays[name].connections for name in ("etcd-1", "etcd-2", "etcd-3")}
    leader = cluster.leader().name
    assert opened == {name: 11 if name == leader else 1 for name in opened}


def test_changes_go_to_the_leader_once(harness):
    """Whoever it is, with `hasleader`, without a retry."""
    cluster = harness.cluster()
    new = cluster.new_member()
    with client(*cluster.endpoints()) as etcd:
        etcd.check_status()
        cluster.inject(Fault("MemberAdd", "unavailable"))
        with raises_etcd_error(Kind.ConnectionLost):
            etcd.add_learner((new.peer_url,), 5)
        assert {cluster.leader().name: 1} == {
            n: len(r.sent("MemberAdd")) for n, r in cluster.relays.items() if r.sent("MemberAdd")
        }
        assert ("hasleader", "true") in cluster.relays[cluster.leader().name].sent("MemberAdd")[0].metadata


def test_without_a_look_no_change_is_sent(harness):
    """Nobody knows the leader yet."""
    with client(*harness.cluster().endpoints()) as etcd, raises_etcd_error(Kind.NoLeader):
        etcd.promote("abc", 1)


def test_learners_are_never_asked_for_the_list(harness):
    """They would refuse, and a retry would find nobody else."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new, "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(new)), "the join to be held")
    with client(*cluster.endpoints(), new.advertised) as etcd:
        # After a snapshot, etcd keeps a new member's client port silent for seconds.
        eventually(lambda: len(etcd.check_status().statuses) == 4, "the learner's own word")
        for _ in range(3):
            assert len(etcd.check_status().statuses) == 4
        etcd.members()
    assert not cluster.relays[new.name].sent("MemberList")


def test_a_list_is_not_read_through_a_member_to_avoid(harness):
    """A member that is being removed is not asked for anything."""
    cluster = harness.cluster()

    def asked() -> dict[str, int]:
        return {name: len(relay.sent("MemberList")) for name, relay in cluster.relays.items()}

    with client(*cluster.endpoints()) as etcd:
        status, before = etcd.check_status(), asked()
        etcd.members()
        [first] = [m for m in status.members if asked()[m.name] > before[m.name]]
        before = asked()
        etcd.members(avoid=(first.id,))
    assert asked()[first.name] == before[first.name]
    assert sum(asked().values()) == sum(before.values()) + 1


def test_an_endpoint_of_another_cluster_is_an_error(harness, single):
    """By its name, and with both IDs."""
    cluster = harness.cluster()
    with (
        client(*cluster.endpoints(), single.client_url) as etcd,
        pytest.raises(WrongCluster, match=single.client_url),
    ):
        etcd.check_status()


def test_a_member_that_advertises_another_clusters_address_is_silent(harness, single):
    """Whose member answers there is no evidence of this cluster: not of its leader, its term or its list."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member(advertised=single.client_url), "--hold-before", "promote")
    join.start_member()
    learner = cluster.id_of(join.new)
    with client(*cluster.endpoints()) as etcd:
        etcd.check_status()
        why = "answers for cluster"  # a look in which its URL is new may not ask there any more
        status = eventually(
            lambda: s if why in (s := etcd.check_status()).silent.get(learner, "") else None, "its answer"
        )
        assert learner not in status.statuses
        assert (cluster.id_of(cluster.leader()), ()) == (status.leader, status.list_conflicts)
        assert len(status.readers) == 3
    harness.cancel(cluster.workflow_id(join.new))
    assert join.wait().code == 1


def test_unreachable_clusters_say_why():
    """Every endpoint with its own reason."""
    one, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    with client(one, other) as etcd, pytest.raises(ClusterUnreachable) as caught:
        etcd.check_status()
    assert one in str(caught.value)
    assert other in str(caught.value)
    assert "round trip" not in caught.value.hint


def test_a_worker_may_be_too_far_away():
    """That is said only where an answer did not come in time."""
    mute = socket.create_server(("127.0.0.1", 0))
    with client(f"http://127.0.0.1:{mute.getsockname()[1]}") as etcd, pytest.raises(ClusterUnreachable) as caught:
        etcd.check_status()
    assert "round trip" in caught.value.hint
    mute.close()


def test_a_leader_that_is_not_agreed_on_is_none(harness):
    """The members of the highest term decide; a frozen leader is silent, and a new one is found."""
    cluster = harness.cluster(fresh=True)
    old = cluster.leader()
    old_id = cluster.id_of(old)
    with client(*cluster.endpoints()) as etcd:
        assert old_id == etcd.check_status().leader
        old.freeze()

        def new_leader():
            try:
                status = etcd.check_status()
            except ClusterUnreachable:
                return None
            return status if status.leader not in ("", old_id) else None

        status = eventually(new_leader, "a new leader")
        assert old_id in status.unresponsive
        old.thaw()


def test_a_look_that_meets_an_election_reads_again():
    """etcd answers `leader changed` to a read that began before the election. A new one succeeds at once."""
    header = rpc_pb2.ResponseHeader(cluster_id=1, member_id=2)
    row = rpc_pb2.Member(ID=2, name="a")
    lists = iter(["etcdserver: leader changed", rpc_pb2.MemberListResponse(header=header, members=[row])])
    leaders = iter([0, 2])

    def answer(method, _):
        if method == "MemberList":
            return next(lists)
        return rpc_pb2.StatusResponse(header=header, version="3.6.0", leader=next(leaders), raftTerm=2)

    server = StubMember(answer)
    with client(server.url) as etcd:
        assert etcd.check_status().leader == "2"
    server.close()


# ---- TLS ----


def test_tls_with_a_client_certificate(tls):
    """gRPC and `/debug/vars` alike."""
    member, _, access = tls
    with client(member.client_url, **access) as etcd:
        status = etcd.check_status()
    assert 1 == len(status.statuses) == len(status.progress)


@pytest.mark.parametrize("wrong", ["no certificate", "another CA", "plain text"])
def test_wrong_tls_is_unreachable(tls, wrong):
    """Never a hang, and nothing secret in the text."""
    member, folder, access = tls
    url = member.client_url
    if wrong == "no certificate":
        access = {"ca": access["ca"]}
    elif wrong == "another CA":
        access = {**access, "ca": folder / "other-ca.crt"}
    else:
        access, url = {}, url.replace("https", "http")
    with client(url, **access) as etcd, pytest.raises(ClusterUnreachable) as caught:
        etcd.check_status()
    assert "PRIVATE KEY" not in str(caught.value)


@pytest.mark.parametrize(
    ("key", "holds", "told"),
    [("ca", "no PEM", "ca .*/own"), ("key", "client's of another", "key .*/own: key values mismatch")],
)
def test_files_that_openssl_cannot_use(tls, tmp_path, key, holds, told):
    """Named with what OpenSSL said of it, as something to configure: not as whatever may come of a call."""
    member, folder, access = tls
    content = (folder / "server.key").read_text() if key == "key" else holds
    (tmp_path / "own").write_text(content)
    with (
        client(member.client_url, **{**access, key: tmp_path / "own"}) as etcd,
        pytest.raises(InvalidConfiguration, match=told) as caught,
    ):
        etcd.check_status()
    assert "PRIVATE KEY" not in str(caught.value)


# ---- ways ----


def test_a_proxy_of_the_environment_is_not_asked(single, monkeypatch):
    """Members are reached directly, by clients and by what starts them."""
    for name in ("http_proxy", "https_proxy", "grpc_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{free_port()}")
    for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy"):
        monkeypatch.delenv(name, raising=False)
    importlib.reload(loopback)  # openers read the environment when they are made
    with client(single.client_url) as etcd:
        assert etcd.check_status().leader
    assert single.is_serving()
