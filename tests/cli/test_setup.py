"""The first command: a cluster comes into the clusters file, from what the machine knows of it already."""

from __future__ import annotations

import tomllib

import pytest
from machine import Machine

from memberflow.cli.setup import ClusterEntry
from memberflow.client.errors import CommandError
from memberflow.local.etcd_detection import DetectedEtcd
from memberflow.local.processes import free_port
from support.harness.secure_cluster import PASSWORD, SecureCluster


@pytest.fixture(scope="module")
def cluster(etcd_binary, tmp_path_factory):
    """Three voters with TLS and auth."""
    made = SecureCluster(tmp_path_factory.mktemp("etcd"), etcd_binary, days=300)
    made.start()
    yield made
    made.stop()


@pytest.fixture
def machine(harness, cluster):
    """A machine with the variables of etcdctl, and without a clusters file."""
    machine, access = Machine(harness), cluster.access
    machine.file = machine.state / "new" / "clusters.toml"
    names = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "USER": f"root:{PASSWORD}"}
    machine.env |= {f"ETCDCTL_{name}": str(value) for name, value in names.items()}
    machine.env |= {"MEMBERFLOW_CLUSTERS": str(machine.file)}
    machine.env["ETCDCTL_ENDPOINTS"] = access.endpoints[0].removeprefix("https://")
    yield machine
    machine.destroy()


def test_a_cluster_comes_from_the_variables_of_etcdctl(machine, cluster):
    """With all voters, absolute paths and the password apart. Another command then needs nothing else."""
    end = machine.run("setup", "prod")
    assert (end.code, "3 voters, etcd" in end.stdout) == (0, True), end
    table = tomllib.loads(machine.file.read_text())["clusters"]["prod"]
    assert sorted(table["endpoints"]) == sorted(cluster.access.endpoints)
    assert {table[key] for key in ("ca", "cert", "key")} == {
        str(getattr(cluster.access, key)) for key in ("ca", "cert", "key")
    }
    password = machine.file.with_name("prod.password")
    assert (table["password_file"], password.read_text()) == (str(password), PASSWORD)
    assert password.stat().st_mode & 0o777 == 0o600
    without = {name: "" for name in machine.env if name.startswith("ETCDCTL_")}
    assert machine.run("status", "prod", **without).code == 0
    again = machine.run("setup", "prod", **without)
    assert (again.code, f"prod is in {machine.file} already" in again.stdout) == (0, True), again


def test_a_table_that_does_not_work_is_taken_back(machine, cluster):
    """The file is as it was, and the same command works once its cause is gone."""
    machine.file.parent.mkdir()
    machine.file.write_text("# ours\n")
    for name, value, told in (
        ("ETCDCTL_CACERT", str(cluster.another_ca()), "is not set up"),
        ("ETCDCTL_USER", "root:wrong", "is not set up"),
        ("ETCDCTL_USER", "root", "set ETCDCTL_PASSWORD"),
    ):
        end = machine.run("setup", "prod", **{name: value})
        assert (end.code in (1, 2), told in end.stderr) == (True, True), end
        assert [path.name for path in machine.file.parent.iterdir()] == ["clusters.toml"]
        assert machine.file.read_text() == "# ours\n"
    assert machine.run("setup", "prod").code == 0
    assert machine.file.read_text().startswith("# ours\n\n[clusters.prod]\n")


def test_a_client_certificate_that_etcdctl_lacks(machine):
    """The table is taken back, so the next step leads to its source."""
    end = machine.run("setup", "prod", ETCDCTL_CERT="", ETCDCTL_KEY="")
    assert (end.code, "it wants a client certificate" in end.stderr) == (1, True), end
    assert "Next: check the endpoints and certificates in the ETCDCTL_* variables" in end.stderr, end


def test_a_table_that_is_there_hides_the_endpoints_of_etcdctl(machine, cluster):
    """Where its own are dead, the next step is the row to write."""
    machine.file.parent.mkdir()
    machine.file.write_text(f'[clusters.prod]\nendpoints = ["{(dead := f"http://127.0.0.1:{free_port()}")}"]\n')
    end = machine.run("setup", "prod")
    told = f"prod is in {machine.file} already, so the endpoints of the ETCDCTL_* variables were not used. {dead}: "
    assert (end.code, told in end.stderr) == (1, True), end
    assert f'its table there: endpoints = ["{cluster.access.endpoints[0]}"]' in end.stderr, end


@pytest.mark.parametrize(
    ("content", "told"),
    [
        (b"clusters = 5", "clusters: should be a table"),
        (b"clusters = ", "not TOML"),
        ("# Zürich".encode("latin-1"), "'utf-8' codec can't decode"),
        (b"\xef\xbb\xbf[clusters.prod]", "clusters.prod"),
    ],
    ids=["no table", "not TOML", "not UTF-8", "byte order mark"],
)
def test_a_clusters_file_is_read_as_a_worker_reads_it(machine, content, told):
    """A mistake in it is named with the file. The file stays as it is."""
    machine.file.parent.mkdir()
    machine.file.write_bytes(content)
    end = machine.run("setup", "prod")
    assert (end.code, f"{machine.file}: {told}" in end.stderr) == (2, True), end
    assert machine.file.read_bytes() == content


def test_a_cluster_that_temporal_remembers_is_not_taken_for_a_new_one(machine, cluster):
    """A typing mistake in the endpoints would otherwise bring the changes to the old cluster of this name."""
    assert machine.run("setup", "prod").code == 0
    one, *_, last = cluster.members
    joined = machine.run("join", "prod", last.name, "--peer-url", last.peer_url)
    assert (joined.code, "already" in joined.stdout) == (0, True), joined
    machine.file.unlink()
    end = machine.run("setup", "prod", ETCDCTL_ENDPOINTS=f"127.0.0.1:{free_port()}")
    assert (end.code, "that Temporal remembers is at" in end.stderr) == (1, True), end
    assert (one.client_url in end.stderr, machine.file.exists()) == (True, False), end


def test_a_table_that_another_program_adds_stays(tmp_path):
    """Also where this command takes its own table back."""
    file = tmp_path / "clusters.toml"
    known = DetectedEtcd("the ETCDCTL_* variables", ("http://10.0.0.11:2379",))
    entry = ClusterEntry(file, "prod", None, known)
    entry.write(known)
    file.write_text(both := f"{file.read_text()}[clusters.other]\n")
    with pytest.raises(CommandError, match="changed by another program"):
        entry.restore()
    assert file.read_text() == both


def test_the_password_of_another_table_stays(tmp_path):
    """A table that was renamed still names the password file of its old name."""
    file, password = tmp_path / "clusters.toml", tmp_path / "prod.password"
    password.write_text("theirs")
    file.write_text(before := f'[clusters.main]\npassword_file = "{password}"\n')
    known = DetectedEtcd("the ETCDCTL_* variables", ("http://10.0.0.11:2379",), username="root", password="ours")
    with pytest.raises(CommandError, match="password file of another cluster"):
        ClusterEntry(file, "prod", before, known).write(known)
    assert (file.read_text(), password.read_text()) == (before, "theirs")
