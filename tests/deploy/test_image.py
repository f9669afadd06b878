"""Runs the image that deploy/Dockerfile builds on a real Docker engine."""

from __future__ import annotations

import re

import pytest

pytestmark = pytest.mark.timeout(20 * 60)  # the first test builds the image


@pytest.fixture(scope="module")
def memberflow_image(built_image):
    return built_image


def test_demo_runs_in_container(docker, memberflow_image, etcd_binary):
    """The host's etcd binary is mounted, so that the demo does not download one."""
    result = docker("run", "--rm", f"--volume={etcd_binary}:/usr/local/bin/etcd:ro", memberflow_image, "demo")
    assert result.code == 0, result
    assert re.search(r"Added etcd-4 to \S+ as a voter", result.stderr), result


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
