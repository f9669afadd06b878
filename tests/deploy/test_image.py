"""Runs the image that deploy/Dockerfile builds on a real Docker engine."""

from __future__ import annotations

import re

import pytest
import yaml

from memberflow.local.programs import TEMPORAL
from support.harness.dev_server import temporal_cli
from support.repository import ROOT

pytestmark = pytest.mark.timeout(20 * 60)  # the first test builds the image


@pytest.fixture(scope="module")
def memberflow_image(built_image):
    return built_image


@pytest.fixture
def seeded_base(docker, base_image):
    """Yield a base image with the Temporal CLI in root's cache, which only the build can read."""
    name, cached = f"{base_image}-seeded", f"/root/.cache/memberflow/{TEMPORAL.release.cache_name('temporal')}"
    # The image inherits the container's settings, which on an engine without a bridge would disable the network.
    options = (f"--name={name}", "--network=host", f"--volume={temporal_cli()}:/temporal:ro")
    assert docker("run", *options, base_image, "install", "-D", "/temporal", cached).code == 0
    assert docker("commit", name, name).code == 0
    docker("rm", name)
    yield name
    docker("image", "rm", "--force", name)


def test_image_does_not_contain_temporal(docker, memberflow_image):
    result = docker("run", "--rm", "--network=none", memberflow_image, "fetch")
    assert result.code == 3, result
    assert "cannot find a usable Temporal CLI" in result.stderr, result


def test_demo_runs_in_compose_image(docker, build_image, seeded_base, etcd_binary):
    """That image includes the dev server. The host's etcd binary is mounted, so the demo needs no network."""
    compose = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())
    image = build_image(BASE=seeded_base, **compose["services"]["worker"]["build"]["args"])
    result = docker("run", "--rm", "--network=none", f"--volume={etcd_binary}:/usr/local/bin/etcd:ro", image, "demo")
    assert result.code == 0, result
    assert re.search(r"Added etcd-4 to \S+ as a voter", result.stderr), result


def test_containerized_worker_completes_join(containers):
    """The worker runs as a non-root user with no capabilities and a read-only file system, and stops gracefully."""
    containers.add_member("etcd-4")
    result = containers.watch_change("etcd-4")
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    worker = containers.worker
    assert worker.exec_run(["id", "-u"]).output.strip() == b"10001"
    worker.stop(timeout=30)
    worker.reload()
    state = worker.attrs["State"]
    assert state["ExitCode"] == 0
    assert state["OOMKilled"] is False
