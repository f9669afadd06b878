"""Provides etcd binaries of versions other than the pinned one."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from memberflow.settings import cache_dir
from support.harness.etcd_tools import GO_MODULES, build_once, skip_unavailable

#: The minor versions whose latest patch release is built from its Go module.
MINORS = ("3.5", "3.6", "3.7")
#: Old patch releases that people still run, each of which has known bugs. They are built from their Go modules too.
OLD_RELEASES = ("3.5.1", "3.5.4", "3.6.3", "3.6.5", "3.6.9")


def etcd_3_4() -> Path:
    """Return etcd 3.4 from Debian's archive, if available. Its Go module no longer builds."""
    folder = cache_dir() / "etcd-debian"
    binary = folder / "usr" / "bin" / "etcd"
    if binary.exists():
        return binary
    folder.mkdir(parents=True, exist_ok=True)
    try:
        fetch = ["apt-get", "download", "etcd-server=3.4*"]
        if subprocess.run(fetch, cwd=folder, check=False).returncode != 0:
            subprocess.run(["apt-get", "update", "-q"], check=True)
            subprocess.run(fetch, cwd=folder, check=True)
        [package] = folder.glob("etcd-server_3.4*.deb")
        subprocess.run(["dpkg-deb", "--extract", package, folder], check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        skip_unavailable(f"etcd 3.4 is not available from Debian's archive: {error}")
    return binary


def old_binary(release: str) -> Path:
    """Return the etcd binary of one of the OLD_RELEASES, built from its Go module and cached."""
    return build_once("etcd", release, _module(release))


def patch_version(minor: str) -> str:
    """Return the patch release that the Go module for this minor version requires."""
    required = re.search(r"etcd/server/v3 v(\S+)", (_module(minor) / "go.mod").read_text())
    assert required
    return required[1]


def latest_binary(minor: str) -> Path:
    """Return the latest etcd binary of a minor version, built from its Go module and cached."""
    return build_once("etcd", patch_version(minor), _module(minor))


def _module(version: str) -> Path:
    return GO_MODULES / f"etcd{version.replace('.', '')}"
