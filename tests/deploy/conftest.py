"""A Temporal with its HTTP API, a worker and a cluster; and the programs that the examples ask for."""

from __future__ import annotations

import os
import shutil

import pytest
from bare_debian import SUITES, BareDebian
from provisioning import ROOT, Host, Tools, run, uv

from memberflow.local.processes import free_port
from memberflow.settings import quiet_runtime
from support.harness.dev_server import DevServer
from support.harness.etcd_tools import unavailable


@pytest.fixture(scope="session")
def http_port():
    """Where Temporal's HTTP API listens."""
    return free_port()


@pytest.fixture(scope="session")
async def server(tmp_path_factory, http_port):
    """As the other tests' server, with the HTTP API at a known port."""
    arguments = ("--http-port", str(http_port))
    server = DevServer(tmp_path_factory.mktemp("temporal"), persistent=True, extra_args=arguments)
    await server.start(quiet_runtime())
    yield server
    await server.stop()


@pytest.fixture(scope="session")
def dist(tmp_path_factory):
    """The folder that `make dist` fills."""
    folder = tmp_path_factory.mktemp("dist")
    built = run(ROOT / "deploy" / "dist.sh", folder, env={**os.environ, "UV": uv()}, timeout=600)
    assert built.code == 0, built
    return folder


@pytest.fixture(scope="session")
def bare_debian(tmp_path_factory, request):
    """A Debian with nothing in it: the oldest, where a test names none."""
    made = BareDebian(tmp_path_factory.mktemp("bare") / "debian", getattr(request, "param", SUITES[0]))
    yield made
    shutil.rmtree(made.folder)


@pytest.fixture(scope="session")
def tools(tmp_path_factory):
    """Installs programs from PyPI for a test, in throw-away environments."""
    return Tools(tmp_path_factory.mktemp("tools"))


@pytest.fixture(scope="session")
def systemd_analyze():
    """The program with which systemd judges units."""
    return shutil.which("systemd-analyze") or unavailable("systemd-analyze is missing: apt-get install systemd")


@pytest.fixture
def host(lab, http_port, tmp_path):
    """A provisioning host: the command line on PATH, Temporal's addresses, and nothing of etcd's."""
    return Host(lab, f"http://127.0.0.1:{http_port}", tmp_path)
