"""A DNS name or a load balancer may lead elsewhere on a new connection, as after the restart of a pod."""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress

import pytest
from stub_members import stub_voter

from memberflow.etcd.client import EtcdClient
from memberflow.etcd.transport.connection import host_and_port
from memberflow.etcd.transport.connection_pool import MIN_CONNECTION_AGE
from memberflow.local.etcd_cluster import bootstrap
from memberflow.local.processes import free_port
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import ClusterUnreachable, WrongCluster
from support.faults.latency import Latency
from support.harness.command import eventually
from support.harness.member import Member
from support.harness.mount_namespace import unshare_mount

# gRPC reads /etc/hosts itself, so the client runs in a mount namespace. It checks the status once per line of input.
CLIENT = """
import sys
from memberflow.etcd.client import EtcdClient
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.etcd import ConnectionConfig

etcd = EtcdClient(ConnectionConfig((sys.argv[1],)))
for _ in sys.stdin:
    try:
        etcd = etcd.pinned_to(etcd.check_status().cluster_id)
        print("ok", flush=True)
    except MemberflowError as error:
        print(error.name, flush=True)
"""


@pytest.mark.parametrize(
    ("address", "is_old_address_reused"),
    [("127.0.0.1", False), ("127.0.0.2", False), ("127.0.0.2", True)],
    ids=["same address", "new address", "old address reused"],
)
def test_first_status_check_after_restart_succeeds(etcd_binary, tmp_path, address, is_old_address_reused):
    """The client has also checked the status while the member was down and its name had the old address."""
    member, hosts = Member("pod", etcd_binary, tmp_path / "pod"), tmp_path / "hosts"
    member.advertised = f"http://pod.test:{member.client_port}"
    hosts.write_text("127.0.0.1 pod.test\n")
    script = 'mount --bind "$0" /etc/hosts && exec "$@"'
    command = [*unshare_mount(), "sh", "-c", script, hosts, sys.executable, "-c", CLIENT, member.advertised]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client,
        ExitStack() as stack,
    ):

        def check_status():
            print(file=client.stdin, flush=True)
            return client.stdout.readline().strip()

        bootstrap([member], "pod")
        stack.callback(member.kill)
        assert check_status() == "ok"
        member.kill()
        if is_old_address_reused:
            other = Member("other", etcd_binary, tmp_path / "other", client_port=member.client_port)
            bootstrap([other], "other")
            stack.callback(other.kill)
        time.sleep(MIN_CONNECTION_AGE)
        assert check_status() == ("WrongCluster" if is_old_address_reused else "ClusterUnreachable")
        hosts.write_text(f"{address} pod.test\n")
        # The test polls a second port, which does not depend on the address.
        moved_url = f"http://{address}:{member.client_port}"
        member.client_port = free_port()
        member.flags = (f"--listen-client-urls={moved_url},{member.client_url}",)
        member.start()
        member.wait_until_serving()
        time.sleep(MIN_CONNECTION_AGE)
        assert check_status() == "ok"


@pytest.mark.parametrize(
    ("cluster_id", "error"), [(0xC0FFEE, ClusterUnreachable), (0xBAD, WrongCluster)], ids=["stalled", "other cluster"]
)
def test_failed_status_check_reconnects_to_the_address_of_a_load_balancer(cluster_id, error):
    """The connection to the first backend stays open, and the client knows no other URL yet."""
    useless = stub_voter(cluster_id, 0xA, MemberList="etcdserver: request timed out")
    healthy = stub_voter(0xC0FFEE, 0xB)
    with closing(Latency(host_and_port(useless.url)[1])) as balancer, closing(useless), closing(healthy):
        etcd = EtcdClient(ConnectionConfig((f"http://127.0.0.1:{balancer.port}",), cluster_id="c0ffee"))
        with pytest.raises(error):
            etcd.check_status()
        balancer.upstream = host_and_port(healthy.url)[1]

        def try_check_status():
            with suppress(error):  # a connection is kept until it is MIN_CONNECTION_AGE old
                return etcd.check_status()

        assert eventually(try_check_status, "a connection to the other backend", 10).readers == ("b",)
