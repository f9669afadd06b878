"""Follows the documented installation and uninstallation of services verbatim, on Debian booted with systemd."""

from __future__ import annotations

import re
import shlex
import shutil
import textwrap
from uuid import uuid4

import pytest
import trustme
from bare_debian import copy_repository
from production_temporal import PROFILE
from provisioning import code_blocks, documented_command, run

from memberflow.local.processes import free_port
from support.harness.dev_server import temporal_cli
from support.harness.reverse_proxy import ReverseProxy, forward_to, server_tls
from support.harness.secure_cluster import SecureCluster
from support.repository import ROOT

TIMEOUT = 10 * 60
GUIDE = (ROOT / "docs" / "deploy.md").read_text()
SECTION = GUIDE.partition("\n## systemd\n")[2].partition("\n## ")[0]
INSTALL, INSTALL_CERTIFICATES, CHECK = re.findall(r"^```sh\n(.*?)^```", SECTION, re.MULTILINE | re.DOTALL)
UNINSTALL_EXEC, UNINSTALL_WORKER, *UNINSTALL_CLI = code_blocks("### Uninstall")
# A shell function that waits for a text in the log of the worker's current process.
WAIT_FOR_LOG = """
    wait_for_log() {
        invocation=$(systemctl show memberflow --property=InvocationID --value)
        timeout 90 sh -c "until journalctl _SYSTEMD_INVOCATION_ID=$invocation | grep '$1'; do sleep 0.2; done"
    }
    """


@pytest.fixture(scope="module")
def debian_with_systemd(bare_debian):
    installed = bare_debian.install("systemd-sysv", "dbus", "python3", "curl")
    assert installed.code == 0, installed
    return bare_debian


@pytest.fixture
def debian(debian_with_systemd):
    """Return a copy for one test, so that a failure leaves no user or unit behind for the next."""
    return debian_with_systemd.copy(debian_with_systemd.directory.with_name(uuid4().hex))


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


def files_containing(debian, *secrets):
    """Return the system's files that contain any of the secrets, except for those that run the test's script."""
    patterns = (f"--regexp={secret}" for secret in secrets)
    options = ("--recursive", "--files-with-matches", "--fixed-strings", "--devices=skip")
    found = run("grep", *options, *patterns, ".", env={"PATH": "/usr/bin:/bin"}, cwd=debian.directory)
    assert found.code in (0, 1), found
    return set(found.stdout.splitlines()) - {"./root/script", "./etc/systemd/system/test-script.service"}


@pytest.mark.timeout(3 * TIMEOUT)
def test_documented_systemd_service_works_and_uninstalls_without_leaving_a_secret(
    debian, clusters, server, dist, tmp_path
):
    """The worker reads copies of root's credential files, serves /readyz, and stops within its timeout."""
    [renew_certificates] = re.findall(r"`(cd /etc/memberflow/files [^`]+)`", SECTION)
    [set_up] = re.findall(r"`([^`]+ setup prod)`", SECTION)
    [add_cluster] = re.findall(r"`([^`]+ setup second)`", SECTION)
    [copy_loop] = re.findall(r"^for .*?^done$", INSTALL, re.MULTILINE | re.DOTALL)
    second_env = " ".join(f"{name}={shlex.quote(value)}" for name, value in etcdctl_env(clusters[1]).items())
    metrics, queue, home = f"127.0.0.1:{free_port()}", uuid4().hex, debian.directory / "root"
    shutil.rmtree(home)
    copy_repository(home)
    api_key = uuid4().hex  # in a comment, because a real one would turn on TLS
    (home / "temporal.toml").write_text(f'[profile.default]\naddress = "{server.address}"\n# api_key = "{api_key}"\n')
    secrets = [api_key, *(c.access.key.read_text().splitlines()[2] for c in clusters)]
    secrets += (c.access.password_file.read_text().strip() for c in clusters)
    unrelated_files = files_containing(debian, *secrets) - {"./root/temporal.toml"}  # the tests' own sources
    shutil.copy(temporal_cli(), debian.directory / "usr/local/bin/temporal")  # as on a machine without internet
    script = f"""
        umask 027
        sed -i 's/^USERGROUPS_ENAB.*/USERGROUPS_ENAB no/' /etc/login.defs
        (cd {dist} && {documented_command("install -D")})
        {set_up}
        memberflow down
        echo MEMBERFLOW_METRICS={metrics} MEMBERFLOW_TASK_QUEUE={queue} | tr ' ' '\\n' >/etc/memberflow/worker.env
        {INSTALL}
        {WAIT_FOR_LOG}
        wait_for_log "worker started"
        export MEMBERFLOW_TASK_QUEUE={queue}
        ({CHECK})  # what follows is the next login
        {second_env} {add_cluster}
        memberflow down
        cd /etc/memberflow
        {copy_loop}
        memberflow doctor
        memberflow down --json | grep -q '"stopped": false'
        {renew_certificates}
        curl --fail --silent http://{metrics}/readyz
        systemctl stop memberflow
        systemctl show memberflow --property=User,Result,ExecMainStatus
        """
    result = debian.boot(script, tmp_path.parent, etcdctl_env(clusters[0]), timeout=TIMEOUT)
    assert result.code == 0, result
    assert "Reachable clusters: prod." in result.stdout
    assert "Reachable clusters: prod, second." in result.stdout
    assert {"User=memberflow", "Result=success", "ExecMainStatus=0"} <= set(result.stdout.splitlines())
    assert files_containing(debian, *secrets) > unrelated_files

    script = f"""
        systemctl start memberflow
        {UNINSTALL_WORKER}
        {"".join(UNINSTALL_CLI)}
        systemctl show memberflow --property=LoadState,ActiveState
        """
    result = debian.boot(script, tmp_path.parent, {}, timeout=TIMEOUT)
    assert result.code == 0, result
    assert {"LoadState=not-found", "ActiveState=inactive"} <= set(result.stdout.splitlines())
    assert files_containing(debian, *secrets) == unrelated_files
    assert "memberflow" not in (debian.directory / "etc/passwd").read_text()
    assert "memberflow" not in (debian.directory / "etc/group").read_text()
    assert list((debian.directory / "etc/memberflow").iterdir()) == []
    assert list((home / ".config/temporalio").iterdir()) == []


@pytest.mark.timeout(3 * TIMEOUT)
def test_documented_renewal_of_temporals_certificates_shows_a_mistake(debian, server, dist, tmp_path):
    """
    Only root can read the originals.

    On a busy machine, the worker takes longer than the documented five seconds to fail, so that check is repeated.
    """
    home = debian.directory / "root"
    shutil.rmtree(home)
    copy_repository(home)
    ca = trustme.CA()
    first, renewed = ca.issue_cert("worker"), ca.issue_cert("worker")
    for name, certificate, key in (("first", first, first), ("wrong", renewed, first), ("renewed", renewed, renewed)):
        (tmp_path / name).mkdir()
        ca.cert_pem.write_to_path(tmp_path / name / "servers-ca.crt")
        certificate.cert_chain_pems[0].write_to_path(tmp_path / name / "caller.crt")
        key.private_key_pem.write_to_path(tmp_path / name / "caller.key")
    check_state = INSTALL_CERTIFICATES.splitlines()[-1]
    script = f"""
        umask 077
        chmod 600 {tmp_path}/*/*
        (cd {dist} && {documented_command("install -D")})
        install -D -m 0644 /dev/null /etc/memberflow/clusters.toml
        echo MEMBERFLOW_TASK_QUEUE={uuid4().hex} >/etc/memberflow/worker.env
        ({INSTALL})
        mkdir -p ~/.config/temporalio
        {WAIT_FOR_LOG}
        (cd {tmp_path}/first; {INSTALL_CERTIFICATES})
        wait_for_log "worker started"
        (cd {tmp_path}/wrong; {INSTALL_CERTIFICATES}) || true
        wait_for_log "the client key does not match"
        timeout 90 sh -c 'while {check_state}; do :; done'
        (cd {tmp_path}/renewed; {INSTALL_CERTIFICATES})
        wait_for_log "worker started"
        {UNINSTALL_WORKER}
        {"".join(UNINSTALL_CLI)}
        """
    with ReverseProxy(forward_to(server.address), server_tls(ca.issue_cert("127.0.0.1"), ca)) as proxy:
        (home / "temporal.toml").write_text(PROFILE.replace("10.0.0.30:7233", proxy.address))
        result = debian.boot(script, tmp_path.parent, {}, timeout=TIMEOUT)
    assert result.code == 0, result
    states = [line for line in result.stdout.splitlines() if line in ("active", "activating")]
    assert states[0] == "active", result
    assert states[-2:] == ["activating", "active"], result
    assert list((debian.directory / "etc/memberflow").iterdir()) == []


@pytest.mark.timeout(3 * TIMEOUT)
def test_etcd_starts_at_the_next_boot_after_exec_is_uninstalled(debian, etcd_binary, dist, tmp_path):
    _, _, unit, start = code_blocks("## Set up a machine", (ROOT / "docs" / "exec.md").read_text())
    peer, client, metrics = (f"http://127.0.0.1:{free_port()}" for _ in range(3))
    settings = {
        "name": "etcd-1",
        "data-dir": "/var/lib/etcd",
        "initial-cluster": f"etcd-1={peer}",
        "listen-metrics-urls": metrics,
        **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), peer),
        **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), client),
    }
    root, api_key = debian.directory, uuid4().hex
    (root / "etc/etcd").mkdir()
    (root / "etc/etcd/etcd.yaml").write_text("".join(f"{key}: {value}\n" for key, value in settings.items()))
    (root / "etc/systemd/system/etcd.service").write_text(
        textwrap.dedent(unit).replace("http://127.0.0.1:2381", metrics)
    )
    (tmp_path / "temporal.toml").write_text(f'[profile.default]\naddress = "127.0.0.1:1"\napi_key = "{api_key}"\n')
    shutil.copy(etcd_binary, root / "usr/local/bin/etcd")
    script = f"""
        (cd {dist} && {documented_command("install -D")})
        useradd --system etcd
        mkdir -p /var/lib/etcd/member/wal && touch /var/lib/etcd/member/wal/bootstrap && chown -R etcd: /var/lib/etcd
        cd {tmp_path}
        {start}
        timeout 120 systemctl start etcd
        {UNINSTALL_EXEC}
        {"".join(UNINSTALL_CLI)}
        systemctl is-active etcd
        """
    result = debian.boot(script, tmp_path.parent, {}, timeout=TIMEOUT)
    assert result.code == 0, result
    assert files_containing(debian, api_key) == set()
    assert not (tmp_path / "temporal.toml").exists()
    result = debian.boot("timeout 60 systemctl start etcd", tmp_path.parent, {}, timeout=TIMEOUT)
    assert result.code == 0, result
