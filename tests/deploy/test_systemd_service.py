"""docs/deploy.md, systemd: its commands run as they stand there, on a Debian that systemd has booted."""

from __future__ import annotations

import re
import shlex
import shutil
from uuid import uuid4

import pytest
from bare_debian import copy_repository
from provisioning import ROOT, documented_command

from memberflow.local.processes import free_port
from support.harness.secure_cluster import SecureCluster

MINUTES = 10 * 60
GUIDE = (ROOT / "docs" / "deploy.md").read_text()


@pytest.fixture
def clusters(etcd_binary, tmp_path_factory):
    """Two, with TLS, a password and files that only root may read."""
    made = [SecureCluster(tmp_path_factory.mktemp(name), etcd_binary, days=300) for name in ("prod", "second")]
    for each in made:
        each.start()
    yield made
    for each in made:
        each.stop()


def etcdctl(cluster):
    """The variables with which etcdctl reaches it."""
    access = cluster.access
    given = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "ENDPOINTS": ",".join(access.endpoints)}
    given |= {"USER": access.username, "PASSWORD": access.password_file.read_text()}
    return {f"ETCDCTL_{name}": str(value) for name, value in given.items()}


@pytest.mark.timeout(3 * MINUTES)
def test_the_service_answers_where_setup_ran_before(bare_debian, clusters, server, dist, tmp_path):
    """The worker reads copies of root's files, shows its metrics, and stops in its time."""
    ready = bare_debian.install("systemd-sysv", "dbus", "python3", "curl")
    assert ready.code == 0, ready
    page = GUIDE.partition("\n## systemd\n")[2].partition("\n## ")[0]
    install, check = re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    [renew] = re.findall(r"`(cd /etc/memberflow/files [^`]+)`", page)
    [add] = re.findall(r"`(env -u [^`]+)`", page)
    [loop] = re.findall(r"^for .*?^done$", install, re.MULTILINE | re.DOTALL)
    second = " ".join(f"{name}={shlex.quote(value)}" for name, value in etcdctl(clusters[1]).items())
    metrics, queue, home = f"127.0.0.1:{free_port()}", uuid4().hex, bare_debian.directory / "root"
    shutil.rmtree(home)
    copy_repository(home)
    (home / "temporal.toml").write_text(f'[profile.default]\naddress = "{server.address}"\n')
    script = f"""
        (cd {dist} && {documented_command("install -D")})
        memberflow setup prod
        memberflow down
        echo MEMBERFLOW_METRICS={metrics} MEMBERFLOW_TASK_QUEUE={queue} | tr ' ' '\\n' >/etc/memberflow/worker.env
        {install}
        export MEMBERFLOW_TASK_QUEUE={queue}
        {check}
        {second} {add}
        cd /etc/memberflow
        {loop}
        {check}
        {renew}
        curl --fail --silent http://{metrics}/readyz
        systemctl stop memberflow
        systemctl show memberflow --property=User,Result,ExecMainStatus
        """
    ended = bare_debian.boot(script, tmp_path.parent, etcdctl(clusters[0]), timeout=MINUTES)
    assert ended.code == 0, ended
    assert "cluster prod answer" in ended.stdout
    assert "cluster prod, cluster second answer" in ended.stdout
    assert {"User=memberflow", "Result=success", "ExecMainStatus=0"} <= set(ended.stdout.splitlines())
