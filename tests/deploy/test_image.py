"""Builds and runs deploy/Dockerfile on a real Docker engine, using a minimal Debian with Python as the base image."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from uuid import uuid4

import pytest
from bare_debian import PROXY
from provisioning import ROOT, run

from support.harness.etcd_tools import skip_unavailable

TIMEOUT = 10 * 60
BUILD_COMMAND = next(
    line for line in (ROOT / "docs" / "deploy.md").read_text().split("`") if line.startswith("docker build")
)


@pytest.fixture(scope="module")
def docker(engine_address):
    """Return a function that runs the Docker CLI."""
    if not shutil.which("docker"):
        skip_unavailable("the Docker CLI is not installed")
    # Debian's docker has no BuildKit.
    env = {"DOCKER_HOST": engine_address, "DOCKER_BUILDKIT": "0", "PATH": os.environ["PATH"]}
    return lambda *args: run("docker", *args, env=env, cwd=ROOT, timeout=TIMEOUT)


@pytest.fixture(scope="module")
def base_image(docker, bare_debian, tmp_path_factory):
    """Yield the name of a minimal Debian image with the packages that the Dockerfile requires."""
    assert bare_debian.install("python3", "python3-venv", "ca-certificates").code == 0
    bare_debian.trust_proxy()
    archive = tmp_path_factory.mktemp("base") / "base.tar"
    excludes = [
        f"--exclude=./{directory}/*" for directory in ("proc", "dev", "tmp", "var/cache/apt", "var/lib/apt/lists")
    ]
    subprocess.run(["tar", "-C", bare_debian.directory, *excludes, "-cf", archive, "."], check=True, timeout=TIMEOUT)
    name = f"memberflow-base-{uuid4().hex[:8]}"
    imported = docker("import", *(f"--change=ENV {key}={path}" for key, path in PROXY.items()), archive, name)
    assert imported.code == 0, imported
    archive.unlink()
    yield name
    docker("image", "rm", "--force", name)


@pytest.fixture(scope="module")
def memberflow_image(docker, base_image):
    """Build the image with the documented command, and yield its name."""
    name = f"memberflow-test-{uuid4().hex[:8]}"
    _, *args = BUILD_COMMAND.replace("memberflow:0.1.0", name).split()
    built = docker(*args[:1], "--network=host", f"--build-arg=BASE={base_image}", *args[1:])
    assert built.code == 0, built
    yield name
    docker("image", "rm", "--force", name)


@pytest.mark.timeout(2 * TIMEOUT)
def test_demo_runs_in_container(docker, memberflow_image, etcd_binary):
    """The host's etcd binary is mounted, so that the demo does not download one."""
    result = docker("run", "--rm", f"--volume={etcd_binary}:/usr/local/bin/etcd:ro", memberflow_image, "demo")
    assert result.code == 0, result
    assert re.search(r"Added etcd-4 to \S+ as a voter", result.stderr), result


@pytest.mark.timeout(2 * TIMEOUT)
def test_containerized_worker_completes_join(containers):
    """The worker runs as a non-root user with no capabilities and a read-only file system, and stops gracefully."""
    containers.add_member("etcd-4")
    result = containers.watch_change("etcd-4")
    assert (result.code, result.json["outcome"]) == (0, "promoted"), result
    worker = containers.worker
    assert worker.exec_run(["id", "-u"]).output.strip() == b"10001"
    worker.stop(timeout=30)
    worker.reload()
    state = worker.attrs["State"]
    assert (state["ExitCode"], state["OOMKilled"]) == (0, False)
