"""A real worker's metrics make each alert fire in a real Prometheus, and give each panel of the dashboard its data."""

from __future__ import annotations

import math
import signal
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from prometheus_server import PANELS, RULES, STALLED_AFTER, Prometheus, panel_query

from memberflow.local.processes import free_port
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.settings import quiet_runtime
from support.faults.throttle import Throttle
from support.harness.core import Harness, eventually
from support.harness.dev_server import DevServer
from support.harness.worker_process import WorkerProcess


@pytest.fixture(scope="module")
def metrics_address():
    return f"127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
async def shared_harness(tmp_path_factory, etcd_binary, metrics_address):
    """Run a worker that serves metrics, and a Temporal server that the tests may freeze."""
    server = DevServer(tmp_path_factory.mktemp("temporal"))
    await server.start(quiet_runtime())
    harness = Harness(tmp_path_factory.mktemp("alerts"), etcd_binary, server)
    harness.write_clusters_file()
    harness.worker = WorkerProcess(
        harness.directory, server.address, harness.clusters_file, None, "--metrics", metrics_address
    )
    harness.worker.start()
    yield harness
    harness.close()
    await server.stop()


@pytest.fixture(scope="module")
def prometheus_process(prometheus_programs, metrics_address, tmp_path_factory):
    prometheus = Prometheus(prometheus_programs, tmp_path_factory.mktemp("prometheus"), metrics_address)
    yield prometheus
    prometheus.process.terminate()


@pytest.fixture
def prometheus(prometheus_process, harness):
    """Return Prometheus, once it shows that the worker is ready."""
    prometheus_process.wait_until_ready()
    eventually(lambda: panel(prometheus_process, "Workers ready") == [1], "a ready worker")
    return prometheus_process


def panel(prometheus, title):
    """Return the current values of a panel's series."""
    return prometheus.query(panel_query(title), at=time.time())


def panel_in_a_minute(prometheus, title, cluster=None):
    """Return what a panel will show if nothing else happens. The panels "per hour" count once a minute."""
    return prometheus.query(panel_query(title, cluster), at=time.time() + 60)


def add_unreachable_cluster(harness, name, days_left):
    """Add a cluster whose endpoint refuses connections, and whose client certificate expires in `days_left` days."""
    ca = trustme.CA()
    ca_file = harness.directory / f"{name}-ca.pem"
    ca.cert_pem.write_to_path(str(ca_file))
    certificate = ca.issue_cert("memberflow", not_after=datetime.now(UTC) + timedelta(days=days_left))
    file = harness.directory / f"{name}.pem"
    certificate.private_key_and_cert_chain_pem.write_to_path(str(file))
    file.chmod(0o600)
    harness.more_tables += f'[clusters.{name}]\nendpoints = ["https://127.0.0.1:{free_port()}"]\n'
    harness.more_tables += f'ca = "{ca_file}"\ncert = "{file}"\nkey = "{file}"\n'
    harness.write_clusters_file()


def test_every_alert_is_made_to_fire_here():
    source = Path(__file__).read_text()
    for rule in RULES:
        assert f'wait_until_firing("{rule["alert"]}"' in source


def test_unreadable_cluster_and_expiring_certificate_fire(harness, prometheus):
    add_unreachable_cluster(harness, "renewed", days_left=300)
    add_unreachable_cluster(harness, "expiring", days_left=7)
    prometheus.wait_until_firing("MemberflowClusterUnreadable", cluster="expiring")
    prometheus.wait_until_firing("MemberflowCertificateExpires", cluster="expiring", file="cert")
    assert not prometheus.firing("MemberflowCertificateExpires", cluster="renewed")

    harness.more_tables = ""
    harness.write_clusters_file()
    prometheus.wait_until_resolved("MemberflowClusterUnreadable", cluster="expiring")
    prometheus.wait_until_resolved("MemberflowCertificateExpires", cluster="expiring")


def test_held_join_with_a_queue_fires_but_does_not_count_as_stalled(harness, prometheus):
    cluster = harness.cluster(fresh=True)
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    prometheus.wait_until_firing("MemberflowLearnerTooLong", cluster=cluster.name)
    prometheus.wait_until_firing("MemberflowChangeHeld", cluster=cluster.name)

    for number in range(6):
        peer_url = f"http://127.0.0.1:{free_port()}"
        started = harness.run("join", cluster.name, f"queued-{number}", "--peer-url", peer_url, "--no-wait")
        assert started.code == 0, started
    prometheus.wait_until_firing("MemberflowChangesQueued", cluster=cluster.name)

    idle = f'memberflow_lock_idle_seconds{{cluster="{cluster.name}"}}'
    eventually(lambda: prometheus.query(idle, at=time.time()) == [0], "an idle time of 0")


def test_hung_snapshot_fires_lock_stalled(harness, prometheus):
    cluster = harness.cluster(flags=("--snapshot-count=10", "--snapshot-catchup-entries=10"))
    cluster.fill(20)
    new = cluster.new_member()
    throttle = Throttle(new.peer_port, 100_000)
    cluster.cleanups.append(throttle.close)
    new.peer = throttle.url
    join = cluster.join(new)
    join.start_member()
    assert_stalls(prometheus, join, Code.RECEIVING_SNAPSHOT)

    throttle.rate = 10**9
    assert join.wait().code == 0
    prometheus.wait_until_resolved("MemberflowLockStalled", cluster=cluster.name)


def test_unresponsive_leader_fires_lock_stalled(harness, prometheus):
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    join.member_env()
    cluster.hide(cluster.leader())
    join.start_member()
    assert_stalls(prometheus, join, Code.LEADER_UNRESPONSIVE)


def assert_stalls(prometheus, join, code):
    """Assert that the join's wait with this code fires the alert, and not just a slow step before it."""
    cluster = join.cluster
    cluster.harness.wait_for_code(cluster.workflow_id(join.new), code)
    waiting_since = time.time()
    idle = f'memberflow_lock_idle_seconds{{cluster="{cluster.name}"}}'

    def is_idle_throughout_threshold():
        now = time.time()
        return now > waiting_since + STALLED_AFTER and prometheus.query(f"{idle} > {STALLED_AFTER}", at=now)

    eventually(is_idle_throughout_threshold, "the idle time to grow", pause=1)
    prometheus.wait_until_firing("MemberflowLockStalled", cluster=cluster.name)


def test_first_failure_fires_and_every_panel_has_data(harness, prometheus):
    add_unreachable_cluster(harness, "secure", days_left=300)
    cluster = harness.cluster(fresh=True)
    cluster.policy = {"start_timeout": "2s"}
    assert not prometheus.firing("MemberflowChangeFailed", failure=Failure.START_TIMEOUT)
    assert cluster.join(cluster.new_member()).wait().json["failure"] == Failure.START_TIMEOUT
    prometheus.wait_until_firing("MemberflowChangeFailed", cluster=cluster.name, failure=Failure.START_TIMEOUT)

    for title in ("Finished changes per hour", "Refusals and failures per hour"):
        eventually(lambda title=title: panel_in_a_minute(prometheus, title, cluster.name) == [1], f"1 in {title}")
    for title in PANELS:
        eventually(
            lambda title=title: any(map(math.isfinite, panel_in_a_minute(prometheus, title))), f"data in {title}"
        )


def test_frozen_temporal_fires_worker_not_ready(harness, prometheus):
    prometheus.wait_until_resolved("MemberflowWorkerNotReady")
    harness.server.process.send(signal.SIGSTOP)
    try:
        prometheus.wait_until_firing("MemberflowWorkerNotReady")
    finally:
        harness.server.process.send(signal.SIGCONT)
    prometheus.wait_until_resolved("MemberflowWorkerNotReady")


def test_dead_worker_fires_no_worker_and_shows_on_the_dashboard(harness, prometheus):
    prometheus.wait_until_resolved("MemberflowNoWorker")
    harness.worker.kill()
    try:
        prometheus.wait_until_firing("MemberflowNoWorker")
        assert panel(prometheus, "Workers ready") == [0]
    finally:
        harness.worker.start()
    prometheus.wait_until_resolved("MemberflowNoWorker")
