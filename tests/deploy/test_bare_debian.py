"""Follows the README on a minimal Debian system, from each installation method to replacing a dead member."""

from __future__ import annotations

import re
import shutil

import pytest
from bare_debian import PROXY, SUITES, copy_repository
from provisioning import README, release_notes, serve_directory

from memberflow.local.programs import ETCD, TEMPORAL
from support.harness.dev_server import temporal_cli
from support.harness.secure_cluster import SecureCluster

TIMEOUT = 10 * 60
[MAKE_PACKAGES] = re.findall(r"`apt-get install ([^`]+)`", README)
# The Debian packages that each installation method needs, fewest first, because installed packages are kept.
REQUIRED_PACKAGES = {
    "file": ["python3", "curl"],
    "pipx": ["pipx", "ca-certificates"],
    "uv": ["pipx", "ca-certificates"],
    "clone": MAKE_PACKAGES.split(),
}


@pytest.fixture
def cluster(etcd_binary, tmp_path):
    """Yield a TLS cluster of three voters, one of which is dead. The cache is seeded with etcd and Temporal."""
    cache = tmp_path / "cache"
    cache.mkdir()
    shutil.copy(temporal_cli(), cache / TEMPORAL.release.cache_name("temporal"))
    cluster = SecureCluster(tmp_path, shutil.copy(etcd_binary, cache / ETCD.release.cache_name("etcd")), days=300)
    cluster.start(auth=False)
    cluster.members[2].kill()
    yield cluster
    cluster.stop()
    shutil.rmtree(cache, ignore_errors=True)  # several hundred megabytes


def documented_commands(page):
    """Yield every command in a page's `sh` and `console` blocks."""
    for language, block in re.findall(r"^```(sh|console)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        yield from block.splitlines() if language == "sh" else re.findall(r"^\$ (.*)", block, re.MULTILINE)


def install_commands(method, release_url):
    """Return the commands that install memberflow with the given method and run the demo."""
    if method == "clone":
        lines = [line for line in documented_commands(README) if line.startswith("make ")]
        assert [line.split()[1] for line in lines] == ["demo", "test", "install"]
        # Skip `make test`, which this test suite already covers. The installation must not depend on the cache.
        return [lines[0], lines[2], "export MEMBERFLOW_CACHE=/dev/null/unusable"]
    *install_file, uv_install = documented_commands(release_notes(release_url))
    if method == "file":
        return [*install_file, "memberflow demo"]
    install_uv = ['export PATH="$HOME/.local/bin:$PATH"', "pipx install uv"]
    return [*install_uv, uv_install.replace("uv tool", "pipx") if method == "pipx" else uv_install, "memberflow demo"]


@pytest.mark.parametrize("bare_debian", SUITES, indirect=True, scope="module")
@pytest.mark.parametrize("method", REQUIRED_PACKAGES)
@pytest.mark.timeout(3 * TIMEOUT)
def test_new_user_installs_and_replaces_dead_member(cluster, bare_debian, dist, tmp_path, method):
    """The commands run as root. The release artifacts and the etcd members are served from the test host."""
    installed = bare_debian.install(*REQUIRED_PACKAGES[method])
    assert installed.code == 0, installed
    if "ca-certificates" in REQUIRED_PACKAGES[method]:
        bare_debian.trust_proxy()
    home = bare_debian.directory / "root"
    shutil.rmtree(home)  # start each method with an empty home directory
    copy_repository(home / "memberflow")
    new, access = cluster.new_member("etcd-4"), cluster.access
    start_etcd = f"(set -a; . ./join.env; exec {' '.join(new.command)}) >{tmp_path}/etcd.log 2>&1 &"
    etcdctl_settings = {
        "CACERT": access.ca,
        "CERT": access.cert,
        "KEY": access.key,
        "ENDPOINTS": ",".join(access.endpoints),
    }
    steps = [
        line.replace("https://10.0.0.14:2380", new.peer_url)
        for line in documented_commands(README)
        if line.startswith(("memberflow setup prod", "memberflow replace prod etcd-3", "memberflow watch prod etcd-4"))
    ]
    assert [line.split()[1] for line in steps] == ["setup", "replace", "watch"]
    with serve_directory(dist) as release_url:
        script = "\n".join(
            (
                "cd ~/memberflow",
                *install_commands(method, release_url),
                *steps[:2],
                start_etcd,
                steps[2],
                "memberflow down",
            )
        )
        env = {**PROXY, "MEMBERFLOW_CACHE": str(tmp_path / "cache")}
        env |= {f"ETCDCTL_{name}": str(value) for name, value in etcdctl_settings.items()}
        result = bare_debian.as_root(script, tmp_path, env, timeout=TIMEOUT)
    assert result.code == 0, result
    assert re.search(r"Added etcd-4 to \S+ as a voter \(.*\)\. 4 voters", result.stderr), result  # the demo
    assert "Replaced etcd-3 with etcd-4 in prod" in result.stdout
    (bare_debian.directory / "etc" / "memberflow" / "clusters.toml").unlink()
