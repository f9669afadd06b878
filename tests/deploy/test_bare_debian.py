"""A newcomer on a bare Debian: from the first line of a page to the successor of a dead member, with each package."""

from __future__ import annotations

import re
import shutil

import pytest
from bare_debian import PROXY, SUITES, copy_repository
from provisioning import README, release_notes, serve_directory

from support.harness.secure_cluster import SecureCluster

MINUTES = 10 * 60
[FOR_MAKE] = re.findall(r"`apt-get install ([^`]+)`", README)
# The packages of Debian that each way needs. The fewest come first, since what is installed stays.
NEEDS = {
    "file": ["python3", "curl"],
    "pipx": ["pipx", "ca-certificates"],
    "uv": ["pipx", "ca-certificates"],
    "clone": FOR_MAKE.split(),
}


@pytest.fixture
def cluster(etcd_binary, tmp_path):
    """Three voters with TLS, of which one is dead, and a machine for its successor."""
    cache = tmp_path / "cache"
    cache.mkdir()
    made = SecureCluster(tmp_path, shutil.copy(etcd_binary, cache), days=300)
    made.start(auth=False)
    made.members[2].kill()
    yield made
    made.stop()


def typed(page):
    """All that a page has a person type."""
    for language, block in re.findall(r"^```(sh|console)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        yield from block.splitlines() if language == "sh" else re.findall(r"^\$ (.*)", block, re.MULTILINE)


def installing(way, address):
    """The lines that install memberflow, and show the demo."""
    if way == "clone":
        lines = [line for line in typed(README) if line.startswith("make ")]
        assert [line.split()[1] for line in lines] == ["demo", "test", "install"]
        return [lines[0], lines[2]]  # `make test` is what runs here
    curl, chmod, tool = typed(release_notes(address))
    if way == "file":
        return [curl, chmod, "memberflow demo"]
    ready = ['export PATH="$HOME/.local/bin:$PATH"', "pipx install uv"]
    return [*ready, tool.replace("uv tool", "pipx") if way == "pipx" else tool, "memberflow demo"]


@pytest.mark.parametrize("bare_debian", SUITES, indirect=True, scope="session")
@pytest.mark.parametrize("way", NEEDS)
@pytest.mark.timeout(3 * MINUTES)
def test_a_newcomer_replaces_a_dead_member(cluster, bare_debian, dist, tmp_path, way):
    """As root. The release comes from this machine, and the members have its addresses."""
    ready = bare_debian.install(*NEEDS[way])
    assert ready.code == 0, ready
    if "ca-certificates" in NEEDS[way]:
        bare_debian.trust_proxy()
    home = bare_debian.directory / "root"
    shutil.rmtree(home)  # each way begins anew
    copy_repository(home / "memberflow")
    new, access = cluster.new_member("etcd-4"), cluster.access
    start = f"(set -a; . ./join.env; exec {' '.join(new.command)}) >{tmp_path}/etcd.log 2>&1 &"
    given = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "ENDPOINTS": ",".join(access.endpoints)}
    steps = [line.replace("https://10.0.0.14:2380", new.peer_url) for line in typed(README) if " prod " in f"{line} "]
    assert [line.split()[1] for line in steps] == ["setup", "replace", "watch"]
    with serve_directory(dist) as address:
        script = "\n".join(
            ("cd ~/memberflow", *installing(way, address), *steps[:2], start, steps[2], "memberflow down")
        )
        env = {**PROXY, "MEMBERFLOW_CACHE": str(tmp_path / "cache")}
        env |= {f"ETCDCTL_{name}": str(value) for name, value in given.items()}
        done = bare_debian.as_root(script, tmp_path, env, timeout=MINUTES)
    assert done.code == 0, done
    assert "etcd-4 is a voter: etcd-1, etcd-2, etcd-3, etcd-4" in done.stderr
    assert "etcd-4 votes in prod, and the old member has left" in done.stdout
    (bare_debian.directory / "etc" / "memberflow" / "clusters.toml").unlink()
