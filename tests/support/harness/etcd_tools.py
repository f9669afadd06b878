"""Builds etcd's own tools at the pinned version, and skips tests whose prerequisites are missing."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import NoReturn

import pytest

from memberflow.local.programs import ETCD, GoModule, Report, cache_lock, store
from memberflow.settings import cache_dir

#: Contains one directory per Go module that is built for the tests.
GO_MODULES = Path(__file__).parent / "go"
#: Without inlining and debug information, and with fewer garbage collections in the compiler, a build takes a third
#: less time. All builds use the same flags, so that they share Go's cache.
GO_BUILD = ("env", "CGO_ENABLED=0", "GOGC=400", "go", "build", "-trimpath", "-gcflags=all=-l -dwarf=false")


def skip_unavailable(reason: str) -> NoReturn:
    """Skip the test because a prerequisite is missing. On CI, which must run every test, fail instead."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)  # noqa: TID251


def require_root(purpose: str) -> None:
    """Skip the test unless it runs as root."""
    if os.geteuid() != 0:
        skip_unavailable(f"run this test as root, which it needs to {purpose}")


def pinned_version() -> str:
    """Return the pinned etcd version."""
    return ETCD.release.version


class _ModuleWithGoCaches(GoModule):
    """Builds with Go's own caches, which memberflow avoids on a user's machine. The modules share most packages."""

    def fetch(self, name: str, target: Path, report: Report) -> None:
        if not shutil.which("go"):
            skip_unavailable(f"install Go, which builds {name} {self.version} for the tests")
        report(f"Building {name} {self.version} from its Go module")
        subprocess.run([*GO_BUILD, "-ldflags=-s -w", "-o", target, "."], cwd=self.directory, check=True)


def build_once(name: str, version: str, module: Path) -> Path:
    """Return the cached executable of a Go module, and build it if it is missing."""
    source = _ModuleWithGoCaches(module, version)
    target = cache_dir() / source.cache_name(name)
    if not target.exists():
        with cache_lock(name, print):
            if not target.exists():
                store(source, name, target, print)
    return target


def tool(name: str) -> Path:
    """Return the path of an etcd tool, built from its Go module and cached."""
    return build_once(name, pinned_version(), GO_MODULES / name)


def etcdctl_shell(directory: Path, **settings: object) -> dict[str, str]:
    """Return the environment of a shell with etcdctl, linked into `directory`, and these ETCDCTL_* variables."""
    (directory / "etcdctl").symlink_to(tool("etcdctl"))
    variables = {f"ETCDCTL_{name.upper()}": str(value) for name, value in settings.items()}
    return {**os.environ, "PATH": f"{directory}:{os.environ['PATH']}", **variables}
