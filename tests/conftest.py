"""Shared fixtures and test ordering."""

from __future__ import annotations

import os
import signal
import tempfile
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest
from docker import DockerClient

# pytest shows the values in a failed assertion only for test files, and for modules that are registered before their
# first import. The helpers next to the tests are imported by their bare names.
_HELPERS = {path.stem for path in Path(__file__).parent.glob("*/*.py") if not path.name.startswith("test_")}
pytest.register_assert_rewrite("support", "tools", *_HELPERS - {"conftest", "__init__"})

from memberflow.local.programs import ETCD, find_program
from memberflow.settings import quiet_runtime
from support.harness.containers import Containers
from support.harness.core import Harness, eventually
from support.harness.dev_server import DevServer
from support.harness.docker_engine import docker_engine
from support.harness.secure_worker import secure_worker
from support.harness.worker_process import WorkerProcess

# The parent process may ignore these signals, as nohup does and as shells do for background jobs. The commands under
# test inherit that setting, and they must receive the signals.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

# A proxy is for downloads. The tests' own clients, such as curl and gRPC channels, must reach this machine directly.
# So must the etcd members, whose peer URLs have names in `.test` in some tests.
_EXEMPT_HOSTS = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
os.environ["no_proxy"] = ",".join(filter(None, (_EXEMPT_HOSTS, "127.0.0.1,localhost,.test")))

# The commands under test would use the developer's default Temporal profile: its credentials, or even its server.
if Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config", "temporalio").expanduser().exists():
    os.environ["XDG_CONFIG_HOME"] = "/nonexistent"

# Test directories, slowest first. A slow file that starts last keeps one process busy while the others are idle.
LONGEST_FIRST = ("guarantees", "sweep", "cluster", "deploy", "docker", "cli", "contract", "temporal", "etcd", "unit")


def pytest_configure(config):
    """Stop at once if the scripts that many tests write to their temporary directories could not be executed."""
    directory = Path(config.option.basetemp).parent if config.option.basetemp else Path(tempfile.gettempdir())
    if directory.exists() and os.statvfs(directory).f_flag & getattr(os, "ST_NOEXEC", 0):
        raise pytest.UsageError(
            f"the tests execute temporary files, but {directory} is mounted noexec. Use another directory with a short "
            "path: `mkdir -p ~/tmp && TMPDIR=~/tmp make test`"
        )


def pytest_collection_modifyitems(items):
    """Run the slowest files first: sort by directory, then by the number of tests in the file."""
    sizes = Counter(item.path for item in items)

    def sort_key(item):
        directory = item.path.parent.name
        return (LONGEST_FIRST.index(directory) if directory in LONGEST_FIRST else 1, -sizes[item.path], item.path)

    items.sort(key=sort_key)


@pytest.fixture(scope="session")
def etcd_binary():
    """Return the path of the etcd binary that the tests use."""
    return find_program(ETCD, print)


@pytest.fixture(scope="session")
async def server(tmp_path_factory):
    """Run a Temporal dev server."""
    enable_pause = ("--dynamic-config-value", "frontend.WorkflowPauseEnabled=true")
    server = DevServer(tmp_path_factory.mktemp("temporal"), persistent=True, extra_args=enable_pause)
    await server.start(quiet_runtime())
    yield server
    await server.stop()


@pytest.fixture(scope="session")
def temporal(server):
    """Return a client for the dev server."""
    return server.client


@pytest.fixture(scope="session")
def shared_harness(tmp_path_factory, etcd_binary, server):
    """Run the session-wide harness and its worker. Tests use it through the `harness` fixture."""
    harness = Harness(tmp_path_factory.mktemp("harness"), etcd_binary, server)
    harness.write_clusters_file()
    harness.worker = WorkerProcess(harness.directory, server.address, harness.clusters_file)
    harness.worker.start()
    # Commands fail fast when no worker is polling, and a worker can be slow to start on a busy machine.
    eventually(lambda: "worker started" in harness.worker.log_text(), "the worker")
    yield harness
    harness.close()


@pytest.fixture
def harness(shared_harness):
    """Yield the shared harness. After the test, its clusters are reset or stopped."""
    yield shared_harness
    shared_harness.clean_up()


@pytest.fixture(scope="module")
async def secure_deployment(temporal, etcd_binary, tmp_path_factory):
    """Run a cluster with TLS and auth, its worker, and an attacker's worker."""
    async with secure_worker(temporal, etcd_binary, tmp_path_factory.mktemp("secure")) as deployment:
        yield deployment


@pytest.fixture
def secure(secure_deployment):
    """Return the secure deployment, with an empty `allow` table."""
    secure_deployment.others = ""
    secure_deployment.allow()
    return secure_deployment


@pytest.fixture(scope="session")
def engine_address():
    """Yield the address of a Docker engine."""
    with docker_engine() as address:
        yield address


@pytest.fixture(scope="module")
def memberflow_image():
    """Return the worker image for `containers`, or "" to run the worker from this checkout."""
    return ""


@pytest.fixture(scope="module")
def containers(engine_address, memberflow_image, etcd_binary, tmp_path_factory):
    """Run a cluster, Temporal and a worker in containers."""
    with closing(DockerClient(engine_address)) as engine:
        deployment = Containers(engine, etcd_binary, memberflow_image)
        try:
            deployment.start(tmp_path_factory.mktemp("containers") / "clusters.toml")
            yield deployment
        finally:
            deployment.remove()
