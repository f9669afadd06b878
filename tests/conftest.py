"""Fixtures, and the order of the files."""

from __future__ import annotations

import signal
from collections import Counter
from contextlib import closing

import pytest
from docker import DockerClient

from memberflow.local.binary import find_etcd
from memberflow.settings import cache_dir, quiet_runtime
from support.harness.containers import Containers
from support.harness.dev_server import DevServer
from support.harness.docker_engine import docker_engine
from support.harness.lab import Lab, eventually
from support.harness.secure_worker import secure_worker
from support.harness.worker_process import WorkerProcess

# What starts the tests may ignore these, as nohup does, and shells for their background. The commands under test must
# hear them.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)


# The folders, those whose files take longest first: a long file that starts last keeps one process busy, and the
# others idle.
LONGEST_FIRST = ("promises", "sweep", "cluster", "deploy", "docker", "commands", "contract", "temporal", "etcd", "unit")


def pytest_collection_modifyitems(items):
    """The longest files first: by folder, and in it by the number of tests."""
    sizes = Counter(item.path for item in items)

    def place(item):
        folder = item.path.parent.name
        return (LONGEST_FIRST.index(folder) if folder in LONGEST_FIRST else 1, -sizes[item.path], item.path)

    items.sort(key=place)


@pytest.fixture(scope="session")
def etcd_binary():
    """The etcd that all tests run."""
    return find_etcd(cache_dir(), print)


@pytest.fixture(scope="session")
async def server(tmp_path_factory):
    """A Temporal dev server."""
    may_pause = ("--dynamic-config-value", "frontend.WorkflowPauseEnabled=true")
    server = DevServer(tmp_path_factory.mktemp("temporal"), persistent=True, extra_args=may_pause)
    await server.start(quiet_runtime())
    yield server
    await server.stop()


@pytest.fixture(scope="session")
def temporal(server):
    """A client of the dev server."""
    return server.client


@pytest.fixture(scope="session")
def shared_lab(tmp_path_factory, etcd_binary, server):
    """Clusters and a worker process; tests take it as `lab`."""
    lab = Lab(tmp_path_factory.mktemp("lab"), etcd_binary, server)
    lab.write_clusters_file()
    lab.worker = WorkerProcess(lab.folder, server.address, lab.clusters_file)
    lab.worker.start()
    # A command says at once when nobody polls; a worker takes its time to start on a busy machine.
    eventually(lambda: "worker runs" in lab.worker.log_text(), "the worker")
    yield lab
    lab.close()


@pytest.fixture
def lab(shared_lab):
    """The laboratory; whatever clusters a test took are healed or stopped after it."""
    yield shared_lab
    shared_lab.clean_up()


@pytest.fixture(scope="module")
async def secure_parts(temporal, etcd_binary, tmp_path_factory):
    """A cluster with TLS and auth, its worker, and an attacker."""
    async with secure_worker(temporal, etcd_binary, tmp_path_factory.mktemp("secure")) as made:
        yield made


@pytest.fixture
def secure(secure_parts):
    """The same, with an empty table of limits."""
    secure_parts.others = ""
    secure_parts.allow()
    return secure_parts


@pytest.fixture(scope="session")
def engine_address():
    """Where a Docker engine listens."""
    with docker_engine() as address:
        yield address


@pytest.fixture(scope="module")
def memberflow_image():
    """The image of the worker in `containers`. Empty: this checkout will do."""
    return ""


@pytest.fixture(scope="module")
def containers(engine_address, memberflow_image, etcd_binary, tmp_path_factory):
    """A cluster, Temporal and a worker in containers."""
    with closing(DockerClient(engine_address)) as engine:
        made = Containers(engine, etcd_binary, memberflow_image)
        try:
            made.start(tmp_path_factory.mktemp("containers") / "clusters.toml")
            yield made
        finally:
            made.remove()
