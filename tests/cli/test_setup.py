"""`memberflow setup` adds a cluster to the clusters file, using the settings that the machine already has."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path

import pytest
from machine import Machine

from memberflow.cli.cluster_entry import ClusterEntry
from memberflow.client.errors import CommandError
from memberflow.local.etcd_cluster import LocalMember, bootstrap, kill_all
from memberflow.local.etcd_detection import DetectedEtcd
from memberflow.local.processes import free_port
from support.harness.core import dead_follower
from support.harness.secure_cluster import PASSWORD, SecureCluster

WITH_PASSWORD = DetectedEtcd("the ETCDCTL_* variables", ("http://10.0.0.11:2379",), username="root", password="ours")


@pytest.fixture(scope="module")
def cluster(etcd_binary, tmp_path_factory):
    """Run three voters with TLS and auth."""
    cluster = SecureCluster(tmp_path_factory.mktemp("etcd"), etcd_binary, days=300)
    cluster.start()
    yield cluster
    cluster.stop()


@pytest.fixture
def machine(harness, cluster):
    """Yield a machine that has etcdctl's environment variables, and no clusters file."""
    machine, access = Machine(harness), cluster.access
    machine.file = machine.state / "new" / "clusters.toml"
    names = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "USER": f"root:{PASSWORD}"}
    machine.env |= {f"ETCDCTL_{name}": str(value) for name, value in names.items()}
    machine.env |= {"MEMBERFLOW_CLUSTERS": str(machine.file)}
    machine.env["ETCDCTL_ENDPOINTS"] = access.endpoints[0].removeprefix("https://")
    yield machine
    machine.destroy()


def test_setup_uses_etcdctl_variables(machine, cluster):
    """The entry has every voter, absolute paths and a separate password file, so later commands need no variables."""
    result = machine.run("setup", "prod")
    assert result.code == 0, result
    assert "3/3 voters healthy, failure tolerance 1, etcd" in result.stdout, result
    table = tomllib.loads(machine.file.read_text())["clusters"]["prod"]
    assert sorted(table["endpoints"]) == sorted(cluster.access.endpoints)
    assert {table[key] for key in ("ca", "cert", "key")} == {
        str(getattr(cluster.access, key)) for key in ("ca", "cert", "key")
    }
    password = machine.file.with_name("prod.password")
    assert table["password_file"] == str(password)
    assert password.read_text() == PASSWORD
    assert password.stat().st_mode & 0o777 == 0o600
    assert f"Stored the password in {password}" in result.stdout, result
    unset_etcdctl = {name: "" for name in machine.env if name.startswith("ETCDCTL_")}
    assert machine.run("status", "prod", **unset_etcdctl).code == 0
    again = machine.run("setup", "prod", **unset_etcdctl)
    assert again.code == 0, again
    assert f"prod is already in {machine.file}" in again.stdout, again


def test_setup_takes_etcdctl_flags_and_forgets_failed_attempts(machine, cluster):
    """The worker keeps running between the attempts, and has seen the first one's address."""
    machine.env = {name: value for name, value in machine.env.items() if not name.startswith("ETCDCTL_")}
    access, dead = cluster.access, f"127.0.0.1:{free_port()}"
    flags = (
        "--cacert",
        str(access.ca),
        "--cert",
        str(access.cert),
        "--key",
        str(access.key),
        f"--user=root:{PASSWORD}",
    )
    assert f"{dead}: connection refused" in machine.run("setup", "prod", "--endpoints", dead, *flags).stderr
    good = ("setup", "prod", "--endpoints", access.endpoints[0], *flags)
    for mistake, message in (
        (("--cacert", "/no/ca.crt"), "cannot read /no/ca.crt"),
        (("--endpoints", "http://127.0.0.1:1"), "must not mix http and https"),
        (("--key", ""), "cert and key must be set together"),
    ):
        result = machine.run(*good, *mistake)
        assert result.code == 2, result
        assert message in result.stderr, result
        assert dead not in result.stderr, result
    result = machine.run(*good)
    assert result.code == 0, result
    assert "using the options." in result.stdout, result
    again = machine.run(*good)
    assert again.code == 0, again
    assert "the connection options are ignored" in again.stderr, again


def test_failed_setup_restores_clusters_file(machine, cluster):
    """The same command succeeds once the cause is fixed."""
    machine.file.parent.mkdir()
    machine.file.write_text("# ours\n")
    for name, value, message in (
        ("ETCDCTL_CACERT", str(cluster.another_ca()), "cannot set up prod"),
        ("ETCDCTL_USER", "root:wrong", "cannot set up prod"),
        ("ETCDCTL_USER", "root", "set ETCDCTL_PASSWORD"),
    ):
        result = machine.run("setup", "prod", **{name: value})
        assert result.code in (1, 2), result
        assert message in result.stderr, result
        assert [path.name for path in machine.file.parent.iterdir()] == ["clusters.toml"]
        assert machine.file.read_text() == "# ours\n"
    assert machine.run("setup", "prod").code == 0
    assert machine.file.read_text().startswith("# ours\n\n[clusters.prod]\n")


@pytest.mark.parametrize("user", ["root:wrong", ""], ids=["wrong password", "no user"])
def test_rejected_login_hint_points_to_etcdctl_variables(machine, user):
    """The entry has been removed again, so the hint must not refer to it."""
    result = machine.run("setup", "prod", ETCDCTL_USER=user)
    assert result.code == 1, result
    assert "Next: check the user and password in the ETCDCTL_* variables" in result.stderr, result
    assert "clusters file" not in result.stderr, result


def test_missing_client_certificate_hint_points_to_etcdctl_variables(machine):
    """The entry has been removed again, so the hint must not refer to it."""
    result = machine.run("setup", "prod", ETCDCTL_CERT="", ETCDCTL_KEY="")
    assert result.code == 1, result
    assert "the server requires a client certificate" in result.stderr, result
    assert "Next: check the endpoints and certificates in the ETCDCTL_* variables" in result.stderr, result
    assert "clusters file" not in result.stderr, result


def test_separate_clusters_with_default_ids_are_refused(machine, etcd_binary, tmp_path, request):
    """Without the --initial-* flags, each etcd founds a cluster of its own, and all have the same IDs (etcd#8997)."""
    members = [LocalMember(name, etcd_binary, tmp_path / name) for name in ("m1", "m2")]
    request.addfinalizer(lambda: kill_all(members))
    for member in members:
        member.start()
        member.wait_until_serving()
    first, second = sorted(members, key=lambda member: member.client_url)
    machine.env = {name: value for name, value in machine.env.items() if not name.startswith("ETCDCTL_")}
    result = machine.run("setup", "prod", "--endpoints", f"{second.client_url},{first.client_url}")
    message = (
        "separate clusters, each with its own data, respond as member 8e9e05c52164694d: "
        f"{first.name} at {first.client_url}, {second.name} at {second.client_url}"
    )
    hint = (
        "Next: if this persists, back up each with `ETCDCTL_ENDPOINTS=URL etcdctl snapshot save FILE`, "
        "and compare their keys. Choose the one whose data you need, and stop and disable etcd on the others"
    )
    assert result.code == 1, result
    assert message in result.stderr, result
    assert hint in result.stderr, result
    assert not machine.file.exists()


def test_setup_behind_a_shared_client_url_suggests_the_endpoints_option(machine, etcd_binary, tmp_path, request):
    """The new entry has been removed, so there is nothing to edit in the clusters file."""
    members = [LocalMember(name, etcd_binary, tmp_path / name) for name in ("m1", "m2", "m3")]
    request.addfinalizer(lambda: kill_all(members))
    shared_url = f"http://127.0.0.1:{free_port()}"
    members[0].flags = (f"--listen-client-urls={members[0].client_url},{shared_url}",)
    for member in members:
        member.advertised = shared_url
    bootstrap(members, "shared-url")
    machine.env = {name: value for name, value in machine.env.items() if not name.startswith("ETCDCTL_")}
    result = machine.run("setup", "prod", "--endpoints", shared_url, "--json")
    assert result.json["reason_code"] == "SharedClientURL", result
    assert "own client URL with --endpoints, and the TLS options" in result.json["hint"], result
    assert not machine.file.exists()
    result = machine.run("setup", "prod", "--endpoints", ",".join(member.client_url for member in members))
    assert result.code == 0, result


def test_unreachable_existing_entry_suggests_etcdctl_endpoints(machine, cluster):
    machine.file.parent.mkdir()
    machine.file.write_text(f'[clusters.prod]\nendpoints = ["{(dead := f"http://127.0.0.1:{free_port()}")}"]\n')
    result = machine.run("setup", "prod")
    message = f"The endpoints from the ETCDCTL_* variables were ignored, because prod is already in {machine.file}"
    assert f"{dead}: " in result.stderr, result
    assert result.code == 1, result
    assert message in result.stderr, result
    assert f'its entry:\n  endpoints = ["{dead}", "{cluster.access.endpoints[0]}"]\n' in result.stderr, result


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"clusters = 5", "clusters: must be a table"),
        (b"clusters = ", "invalid TOML"),
        ("# Zürich".encode("latin-1"), "'utf-8' codec can't decode"),
        (b"\xef\xbb\xbf[clusters.prod]", "clusters.prod"),
    ],
    ids=["no table", "not TOML", "not UTF-8", "byte order mark"],
)
def test_invalid_clusters_file_is_reported_and_left_unchanged(machine, content, message):
    """`setup` parses the file in the same way as a worker."""
    machine.file.parent.mkdir()
    machine.file.write_bytes(content)
    result = machine.run("setup", "prod")
    assert result.code == 2, result
    assert f"{machine.file}: {message}" in result.stderr, result
    assert machine.file.read_bytes() == content


def test_setup_does_not_fall_back_to_recorded_urls(machine, cluster):
    """Otherwise, a typo in the endpoints would direct changes to an earlier cluster with the same name."""
    assert machine.run("setup", "prod").code == 0
    first, *_, last = cluster.members
    joined = machine.run("join", "prod", last.name, "--peer-url", last.peer_url)
    assert joined.code == 0, joined
    assert "already" in joined.stdout, joined
    machine.file.unlink()
    result = machine.run("setup", "prod", ETCDCTL_ENDPOINTS=f"127.0.0.1:{free_port()}")
    assert result.code == 1, result
    assert "Earlier changes reached a cluster named prod at" in result.stderr, result
    assert first.client_url in result.stderr, result
    assert not machine.file.exists(), result
    unverified = f'[clusters.prod]\nendpoints = ["https://127.0.0.1:{free_port()}"]\n'
    unverified += "".join(f'{key} = "{getattr(cluster.access, key)}"\n' for key in ("ca", "cert", "key"))
    unverified += f'username = "root"\npassword_file = "{cluster.access.password_file}"\n'
    machine.file.write_text(unverified)
    repeated = machine.run("setup", "prod")
    assert "Earlier changes reached a cluster named prod at" in repeated.stderr, repeated
    assert machine.file.read_text() == unverified


def test_restore_keeps_concurrent_edit(tmp_path):
    file = tmp_path / "clusters.toml"
    detected = DetectedEtcd("the ETCDCTL_* variables", ("http://10.0.0.11:2379",))
    entry = ClusterEntry(file, "prod", None, detected)
    entry.write(detected)
    file.write_text(both := f"{file.read_text()}[clusters.other]\n")
    with pytest.raises(CommandError, match="modified by another process"):
        entry.restore()
    assert file.read_text() == both


@pytest.mark.parametrize("spelling", ["{}/prod.password", "prod.password", "./prod.password"])
def test_password_file_of_another_entry_is_not_overwritten(tmp_path, spelling):
    """A renamed entry still refers to the password file of its old name."""
    file, password = tmp_path / "clusters.toml", tmp_path / "prod.password"
    password.write_text("theirs")
    file.write_text(before := f'[clusters.main]\npassword_file = "{spelling.format(tmp_path)}"\n')
    with pytest.raises(CommandError, match="already used by another cluster"):
        ClusterEntry(file, "prod", before, WITH_PASSWORD).write(WITH_PASSWORD)
    assert file.read_text() == before
    assert password.read_text() == "theirs"


@pytest.mark.parametrize(
    "line", ['password_file = "preprod.password"', 'password_file = "/elsewhere/prod.password"', "# prod.password"]
)
def test_similar_name_does_not_count_as_use_of_the_password_file(tmp_path, line):
    file = tmp_path / "clusters.toml"
    file.write_text(before := f"[clusters.preprod]\n{line}\n")
    ClusterEntry(file, "prod", before, WITH_PASSWORD).write(WITH_PASSWORD)
    assert (tmp_path / "prod.password").read_text() == WITH_PASSWORD.password


def test_existing_password_file_is_replaced_only_by_a_verified_password(machine):
    machine.file.parent.mkdir()
    password = machine.file.with_name("prod.password")
    password.write_text("earlier")
    password.chmod(0o640)
    mistyped = machine.run("setup", "prod", ETCDCTL_USER="root:wrong")
    assert "cannot set up prod" in mistyped.stderr, mistyped
    assert list(machine.file.parent.iterdir()) == [password]
    assert password.read_text() == "earlier"
    assert password.stat().st_mode & 0o777 == 0o640

    assert machine.run("setup", "prod").code == 0
    assert set(machine.file.parent.iterdir()) == {machine.file, password}
    assert password.read_text() == PASSWORD
    assert password.stat().st_mode & 0o777 == 0o600


def test_existing_password_file_is_kept_if_the_entry_cannot_be_written(tmp_path):
    file, password = tmp_path / "clusters.toml", tmp_path / "prod.password"
    password.write_text("earlier")
    entry = ClusterEntry(file, "prod", None, WITH_PASSWORD)
    file.write_text("# from another process\n")
    with pytest.raises(CommandError, match="modified by another process"):
        entry.write(WITH_PASSWORD)
    assert password.read_text() == "earlier"


def test_hint_under_sudo_preserves_etcdctl_variables_without_passwords(machine):
    """sudo logs the values of the variables that it preserves, and ETCDCTL_USER may contain a password."""
    machine.env = {name: value for name, value in machine.env.items() if not name.startswith("ETCDCTL_")}
    assert "sudo" not in machine.run("setup", "prod", SUDO_USER="").stderr
    hint = machine.run("setup", "prod", SUDO_USER="alice").stderr
    assert "sudo drops" in hint
    [preserved] = re.findall(r"sudo --preserve-env=(\S+) memberflow setup prod", hint)
    names = {name.removeprefix("ETCDCTL_") for name in preserved.split(",")}
    assert names == {"ENDPOINTS", "DISCOVERY_SRV", "DISCOVERY_SRV_NAME", "CACERT", "CERT", "KEY"}


def test_refresh_drops_removed_member_and_keeps_dead_one(harness):
    """`doctor` proposes the same list. A missing `cluster_id` is added, and the rest of the file stays as it is."""
    cluster, machine = harness.cluster(), Machine(harness)
    voters, removed = sorted(cluster.endpoints()), f"http://127.0.0.1:{free_port()}"
    template = "# ours\n[clusters.prod]\n{}endpoints = {}  # by hand\n[clusters.prod.policy]\nmin_voters = 3\n"
    cluster_id = harness.run("status", cluster.name, "--json").json["status"]["cluster_id"]
    file = machine.state / "clusters.toml"
    machine.env["MEMBERFLOW_CLUSTERS"] = str(file)
    try:
        for is_one_down in (False, True):
            listed = [cluster.leader().advertised, removed]
            if is_one_down:
                listed.append(dead_follower(cluster).advertised)
            recorded = f'cluster_id = "{cluster_id.upper() if is_one_down else cluster_id}"\n'
            file.write_text(template.format(recorded if is_one_down else "", json.dumps(listed)))
            [hint] = [
                c["hint"] for c in machine.run("doctor", "--json").json["checks"] if c["code"] == "EndpointsOutdated"
            ]
            assert sorted(re.findall(r'"(http.*?)"', hint)) == voters, hint
            result = machine.run("setup", "prod", "--refresh")
            endpoints = tomllib.loads(file.read_text())["clusters"]["prod"]["endpoints"]
            assert result.code == 0, result
            assert sorted(endpoints) == voters, result
            assert file.read_text() == template.format(recorded, json.dumps(endpoints))
            assert (f"Recorded its cluster ID, {cluster_id}." in result.stdout) is not is_one_down, result
    finally:
        machine.destroy()


def test_setup_deletes_nothing_from_an_entry_without_cluster_id(harness):
    """Only --refresh drops an endpoint that points to no member."""
    cluster, machine = harness.cluster(), Machine(harness)
    first, planned = cluster.endpoints()[0], f"http://127.0.0.1:{free_port()}"
    listed = f'endpoints = [\n  "{first}",  # rack 1\n  "{planned}",  # not built yet\n'
    machine.write_clusters_file(f"{listed}]")
    file = Path(machine.env["MEMBERFLOW_CLUSTERS"])
    try:
        result = machine.run("setup", "prod")
        text = file.read_text()
    finally:
        machine.destroy()
    assert result.code == 0, result
    assert listed in text
    entry = tomllib.loads(text)["clusters"]["prod"]
    assert sorted(entry["endpoints"]) == sorted([*cluster.endpoints(), planned])
    assert f"Recorded its cluster ID, {entry['cluster_id']}." in result.stdout, result


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('["http://a:1"]', '["http://a:1", NEW]'),
        ("[ 'http://a:1', ]", "[ 'http://a:1', NEW]"),
        ('[\n  "http://a:1"  # "b", [c]\n]', '[\n  "http://a:1",  # "b", [c]\n  NEW,\n]'),
        ('[\n  "http://a:1",\n  # "http://b:1",\n]', '[\n  "http://a:1",\n  # "http://b:1",\n  NEW,\n]'),
    ],
    ids=["one line", "trailing comma", "comment", "commented out"],
)
def test_endpoints_are_added_without_deleting_comments(tmp_path, before, after):
    file = tmp_path / "clusters.toml"
    file.write_text(text := f"[clusters.prod]\nendpoints = {before}\n")
    ClusterEntry(file, "prod", text, None).add_endpoints(("http://c:1", "http://d:1"))
    assert file.read_text() == text.replace(before, after.replace("NEW", '"http://c:1", "http://d:1"'))


@pytest.mark.parametrize(
    "template",
    [
        '[clusters.a]\nendpoints = ["http://[::1]:1"]\n[clusters.prod]\n# endpoints = []\nendpoints = {}\n',
        '[clusters]\nprod = {{ "endpoints"={} }}\n',
        "clusters.prod.endpoints = {}\n",
    ],
    ids=["table", "inline table", "dotted key"],
)
def test_refresh_rewrites_only_the_endpoints(tmp_path, template):
    file = tmp_path / "clusters.toml"
    file.write_text(before := template.format("""[\n  "http://[::1]:1",  # it's [old]\n  'http://b:1',\n]"""))
    ClusterEntry(file, "prod", before, None).set_endpoints(("http://c:1",))
    assert file.read_text() == template.format('["http://c:1"]')


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            '[clusters.a]\nendpoints = []\n[clusters.prod]\n# endpoints = []\n  discovery_srv = "a.example"\n',
            '[clusters.a]\nendpoints = []\n[clusters.prod]\n# endpoints = []\n  ID\n  discovery_srv = "a.example"\n',
        ),
        ('[clusters]\nprod = { "endpoints"=[] }\n', '[clusters]\nprod = { ID, "endpoints"=[] }\n'),
        ('clusters."prod".endpoints = []\n', 'clusters."prod".ID\nclusters."prod".endpoints = []\n'),
    ],
    ids=["table", "inline table", "dotted key"],
)
def test_cluster_id_is_added_without_touching_anything_else(tmp_path, before, after):
    file = tmp_path / "clusters.toml"
    file.write_text(before)
    ClusterEntry(file, "prod", before, None).add_cluster_id("c0ffee")
    assert file.read_text() == after.replace("ID", 'cluster_id = "c0ffee"')
