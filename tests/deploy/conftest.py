"""Fixtures for the deployment tests: Temporal with its HTTP API, the image, and the tools that the examples require."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import closing
from functools import cache
from uuid import uuid4

import pytest
from bare_debian import PROXY, SUITES, BareDebian, copy_repository
from docker import DockerClient
from prometheus_server import find_prometheus
from provisioning import Host, Tools, run, uv

from memberflow.local.processes import free_port
from memberflow.settings import quiet_runtime
from support.harness.dev_server import DevServer
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

BUILD_TIMEOUT = 10 * 60
BUILD_COMMAND = next(
    line for line in (ROOT / "docs" / "deploy.md").read_text().split("`") if line.startswith("docker build")
)


@pytest.fixture(scope="session")
def http_port():
    """Return the port of Temporal's HTTP API."""
    return free_port()


@pytest.fixture(scope="session")
async def server(tmp_path_factory, http_port):
    """Run a Temporal dev server whose HTTP API listens on `http_port`."""
    arguments = ("--http-port", str(http_port))
    server = DevServer(tmp_path_factory.mktemp("temporal"), persistent=True, extra_args=arguments)
    await server.start(quiet_runtime())
    yield server
    await server.stop()


@pytest.fixture(scope="session")
def private_clone(tmp_path_factory):
    """Return a copy of the repository with the modes that umask 027 gives it. The artifacts must not inherit them."""
    folder = tmp_path_factory.mktemp("clone")
    copy_repository(folder)
    subprocess.run(["chmod", "-R", "g-w,o=", folder], check=True)
    return folder


@pytest.fixture(scope="session")
def dist(tmp_path_factory, private_clone):
    """Build the release artifacts as `make dist` does with umask 027, and return their directory."""
    folder = tmp_path_factory.mktemp("dist")
    script = f"umask 027 && {private_clone}/deploy/dist.sh {folder}"
    built = run("sh", "-c", script, env={**os.environ, "UV": uv()}, timeout=600)
    assert built.code == 0, built
    return folder


@pytest.fixture(scope="session")
def prometheus_programs(tmp_path_factory):
    """Return the directory that contains prometheus and promtool."""
    return find_prometheus(tmp_path_factory.mktemp("prometheus-package"))


@pytest.fixture(scope="session")
def new_debian(tmp_path_factory):
    """Yield a function that returns an untouched minimal Debian. Each release is bootstrapped once, and then copied."""
    folder = tmp_path_factory.mktemp("debian")
    original = cache(lambda suite: BareDebian.bootstrap(folder / suite, suite))
    yield lambda suite: original(suite).copy(folder / uuid4().hex)
    shutil.rmtree(folder)


@pytest.fixture(scope="module")
def bare_debian(new_debian, request):
    """Return a minimal Debian that only this module's tests change. The oldest supported release is the default."""
    return new_debian(getattr(request, "param", SUITES[0]))


@pytest.fixture(scope="session")
def tools(tmp_path_factory):
    """Return an installer that puts programs from PyPI into temporary virtual environments."""
    return Tools(tmp_path_factory.mktemp("tools"))


@pytest.fixture(scope="session")
def systemd_analyze():
    """Return the path of systemd-analyze, which validates unit files."""
    return shutil.which("systemd-analyze") or skip_unavailable("systemd-analyze is missing: apt-get install systemd")


@pytest.fixture
def host(harness, http_port, tmp_path):
    """Return a provisioning host, which has the CLI and Temporal's addresses but no etcd configuration."""
    return Host(harness, f"http://127.0.0.1:{http_port}", tmp_path)


@pytest.fixture(scope="module")
def engine(engine_address):
    with closing(DockerClient(engine_address)) as client:
        yield client


@pytest.fixture(scope="session")
def docker(engine_address, private_clone):
    """Return a function that runs the Docker CLI in a clone."""
    if not shutil.which("docker"):
        skip_unavailable("the Docker CLI is not installed")
    # Debian's docker has no BuildKit.
    env = {"DOCKER_HOST": engine_address, "DOCKER_BUILDKIT": "0", "PATH": os.environ["PATH"]}
    return lambda *args: run("docker", *args, env=env, cwd=private_clone, timeout=BUILD_TIMEOUT)


@pytest.fixture(scope="session")
def base_image(docker, new_debian, tmp_path_factory):
    """Yield the name of a minimal Debian image with the packages that the Dockerfile requires."""
    bare_debian = new_debian(SUITES[0])
    assert bare_debian.install("python3", "python3-venv", "ca-certificates").code == 0
    bare_debian.trust_proxy()
    archive = tmp_path_factory.mktemp("base") / "base.tar"
    excludes = [
        f"--exclude=./{directory}/*" for directory in ("proc", "dev", "tmp", "var/cache/apt", "var/lib/apt/lists")
    ]
    subprocess.run(
        ["tar", "-C", bare_debian.directory, *excludes, "-cf", archive, "."], check=True, timeout=BUILD_TIMEOUT
    )
    name = f"memberflow-base-{uuid4().hex[:8]}"
    imported = docker("import", *(f"--change=ENV {key}={path}" for key, path in PROXY.items()), archive, name)
    assert imported.code == 0, imported
    archive.unlink()
    yield name
    docker("image", "rm", "--force", name)


@pytest.fixture(scope="session")
def build_image(docker):
    """Yield a function that builds deploy/Dockerfile with the documented command, and returns the image's name."""
    names = []

    def build(**build_args):
        names.append(f"memberflow-test-{uuid4().hex[:8]}")
        _, subcommand, *args = BUILD_COMMAND.replace("memberflow:0.1.0", names[-1]).split()
        options = [f"--build-arg={key}={value}" for key, value in build_args.items()]
        built = docker(subcommand, "--network=host", *options, *args)
        assert built.code == 0, built
        return names[-1]

    yield build
    docker("image", "rm", "--force", *names)


@pytest.fixture(scope="session")
def built_image(build_image, base_image):
    """Return the name of the image that deploy/Dockerfile builds by default."""
    return build_image(BASE=base_image)
