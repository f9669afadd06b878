"""deploy/Dockerfile, built and run by a real Docker engine, on a base that is a bare Debian with Python."""

from __future__ import annotations

import os
import shutil
import subprocess
from uuid import uuid4

import pytest
from bare_debian import PROXY
from provisioning import ROOT, run

from support.harness.etcd_tools import skip_unavailable

MINUTES = 10 * 60
BUILD = next(line for line in (ROOT / "docs" / "deploy.md").read_text().split("`") if line.startswith("docker build"))


@pytest.fixture(scope="module")
def docker(engine_address):
    """Runs docker's command line."""
    if not shutil.which("docker"):
        skip_unavailable("docker's command line is not installed")
    # Debian's docker has no BuildKit.
    env = {"DOCKER_HOST": engine_address, "DOCKER_BUILDKIT": "0", "PATH": os.environ["PATH"]}
    return lambda *words: run("docker", *words, env=env, cwd=ROOT, timeout=MINUTES)


@pytest.fixture(scope="module")
def base(docker, bare_debian, tmp_path_factory):
    """An image of the bare Debian, with the packages that the Dockerfile needs."""
    assert bare_debian.install("python3", "python3-venv", "ca-certificates").code == 0
    bare_debian.trust_proxy()
    archive = tmp_path_factory.mktemp("base") / "base.tar"
    left_out = [f"--exclude=./{folder}/*" for folder in ("proc", "dev", "tmp", "var/cache/apt", "var/lib/apt/lists")]
    subprocess.run(["tar", "-C", bare_debian.directory, *left_out, "-cf", archive, "."], check=True, timeout=MINUTES)
    name = f"memberflow-base-{uuid4().hex[:8]}"
    imported = docker("import", *(f"--change=ENV {key}={path}" for key, path in PROXY.items()), archive, name)
    assert imported.code == 0, imported
    archive.unlink()
    yield name
    docker("image", "rm", "--force", name)


@pytest.fixture(scope="module")
def memberflow_image(docker, base):
    """The image, built by the command of the page."""
    name = f"memberflow-test-{uuid4().hex[:8]}"
    _, *words = BUILD.replace("memberflow:0.1.0", name).split()
    built = docker(*words[:1], "--network=host", f"--build-arg=BASE={base}", *words[1:])
    assert built.code == 0, built
    yield name
    docker("image", "rm", "--force", name)


@pytest.mark.timeout(2 * MINUTES)
def test_the_demo_runs_in_a_container(docker, memberflow_image, etcd_binary):
    """With the machine's etcd. Otherwise it downloads one."""
    shown = docker("run", "--rm", f"--volume={etcd_binary}:/usr/local/bin/etcd:ro", memberflow_image, "demo")
    assert (shown.code, "etcd-4 is a voter" in shown.stderr) == (0, True), shown


@pytest.mark.timeout(2 * MINUTES)
def test_a_worker_in_a_container_makes_a_voter(containers):
    """With no rights, a read-only file system, and as no known user. It stops by itself when the engine says so."""
    containers.add_member("etcd-4")
    ended = containers.watch_change("etcd-4")
    assert (ended.code, ended.json["outcome"]) == (0, "promoted"), ended
    worker = containers.worker
    assert worker.exec_run(["id", "-u"]).output.strip() == b"10001"
    worker.stop(timeout=30)
    worker.reload()
    state = worker.attrs["State"]
    assert (state["ExitCode"], state["OOMKilled"]) == (0, False)
