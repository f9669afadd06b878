"""Runs the commands in the systemd section of docs/deploy.md verbatim, on a Debian system booted with systemd."""

from __future__ import annotations

import re
import shlex
import shutil
from uuid import uuid4

import pytest
from bare_debian import copy_repository
from provisioning import ROOT, documented_command

from memberflow.local.processes import free_port
from support.harness.dev_server import temporal_cli
from support.harness.secure_cluster import SecureCluster

TIMEOUT = 10 * 60
GUIDE = (ROOT / "docs" / "deploy.md").read_text()


@pytest.fixture
def clusters(etcd_binary, tmp_path_factory):
    """Yield two clusters with TLS and authentication, whose credential files only root can read."""
    clusters = [SecureCluster(tmp_path_factory.mktemp(name), etcd_binary, days=300) for name in ("prod", "second")]
    for cluster in clusters:
        cluster.start()
    yield clusters
    for cluster in clusters:
        cluster.stop()


def etcdctl_env(cluster):
    """Return the ETCDCTL_* variables for a cluster."""
    access = cluster.access
    settings = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "ENDPOINTS": ",".join(access.endpoints)}
    settings |= {"USER": access.username, "PASSWORD": access.password_file.read_text()}
    return {f"ETCDCTL_{name}": str(value) for name, value in settings.items()}


@pytest.mark.timeout(3 * TIMEOUT)
def test_documented_systemd_service_works_after_setup(bare_debian, clusters, server, dist, tmp_path):
    """The worker reads copies of root's credential files, serves /readyz, and stops within its timeout."""
    installed = bare_debian.install("systemd-sysv", "dbus", "python3", "curl")
    assert installed.code == 0, installed
    section = GUIDE.partition("\n## systemd\n")[2].partition("\n## ")[0]
    install, check = re.findall(r"^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    [renew_certificates] = re.findall(r"`(cd /etc/memberflow/files [^`]+)`", section)
    [add_cluster] = re.findall(r"`(env -u [^`]+)`", section)
    [copy_loop] = re.findall(r"^for .*?^done$", install, re.MULTILINE | re.DOTALL)
    second_env = " ".join(f"{name}={shlex.quote(value)}" for name, value in etcdctl_env(clusters[1]).items())
    metrics, queue, home = f"127.0.0.1:{free_port()}", uuid4().hex, bare_debian.directory / "root"
    shutil.rmtree(home)
    copy_repository(home)
    (home / "temporal.toml").write_text(f'[profile.default]\naddress = "{server.address}"\n')
    shutil.copy(temporal_cli(), bare_debian.directory / "usr/local/bin/temporal")  # as on a machine without internet
    script = f"""
        trap 'rm /usr/local/bin/temporal' EXIT
        (cd {dist} && {documented_command("install -D")})
        memberflow setup prod
        memberflow down
        echo MEMBERFLOW_METRICS={metrics} MEMBERFLOW_TASK_QUEUE={queue} | tr ' ' '\\n' >/etc/memberflow/worker.env
        {install}
        export MEMBERFLOW_TASK_QUEUE={queue}
        {check}
        {second_env} {add_cluster}
        cd /etc/memberflow
        {copy_loop}
        {check}
        {renew_certificates}
        curl --fail --silent http://{metrics}/readyz
        systemctl stop memberflow
        systemctl show memberflow --property=User,Result,ExecMainStatus
        """
    result = bare_debian.boot(script, tmp_path.parent, etcdctl_env(clusters[0]), timeout=TIMEOUT)
    assert result.code == 0, result
    assert "Reachable clusters: prod." in result.stdout
    assert "Reachable clusters: prod, second." in result.stdout
    assert {"User=memberflow", "Result=success", "ExecMainStatus=0"} <= set(result.stdout.splitlines())
