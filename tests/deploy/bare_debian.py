"""A minimal Debian system, in which a test acts as a first-time user."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import textwrap
from pathlib import Path
from uuid import uuid4

from provisioning import run

from support.harness.command import CommandResult
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

MIRROR = "http://deb.debian.org/debian"
#: Debian 12 and 13.
SUITES = ("bookworm", "trixie")
# The CA bundle that Python's ssl module and Debian's programs use.
CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
# The variables that pip and uv need behind a TLS-intercepting proxy. Empty if there is no such proxy.
PROXY = {name: CA_BUNDLE for name in ("SSL_CERT_FILE", "PIP_CERT") if name in os.environ}
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def copy_repository(folder: Path) -> None:
    """Copy the repository's files into `folder`, without those that git ignores."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for name in filter(None, names.split("\0")):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)


class BareDebian:
    """A minimal Debian created by `debootstrap`. It shares the host's network."""

    def __init__(self, folder: Path) -> None:
        self.directory = folder

    @classmethod
    def bootstrap(cls, folder: Path, suite: str) -> BareDebian:
        """Install this release into a new directory."""
        if os.geteuid() != 0 or not shutil.which("debootstrap", path=_PATH):
            skip_unavailable("a bare Debian needs root and debootstrap")
        command = ["debootstrap", "--variant=minbase", suite, str(folder), MIRROR]
        subprocess.run(command, check=True, capture_output=True, timeout=600, env={"PATH": _PATH})
        for name in ("resolv.conf", "hosts"):
            shutil.copy(f"/etc/{name}", folder / "etc" / name)
        return cls(folder)

    def copy(self, folder: Path) -> BareDebian:
        """Return a copy of the system in a new directory."""
        subprocess.run(["cp", "--archive", self.directory, folder], check=True, timeout=600)
        return BareDebian(folder)

    def install(self, *packages: str) -> CommandResult:
        """Install packages as root."""
        quiet = "DEBIAN_FRONTEND=noninteractive apt-get -qq -o=Dpkg::Use-Pty=0"
        return self._run(f"{quiet} update && {quiet} install --yes {shlex.join(packages)}", "", {}, timeout=600)

    def trust_proxy(self) -> None:
        """Install the host's CA bundle if the host is behind a proxy. Requires the `ca-certificates` package."""
        if PROXY:
            shutil.copy(CA_BUNDLE, self.directory / CA_BUNDLE[1:])

    def as_root(self, script: str, shared: Path, env: dict[str, str], *, timeout: float) -> CommandResult:
        """
        Run a script as root, with the `shared` directory mounted at the same path as on the host.

        Any process that the script leaves running is killed when it exits.
        """
        mount_point = self.directory / shared.relative_to("/")
        mount_point.mkdir(parents=True, exist_ok=True)
        mount = shlex.join(["mount", "--bind", str(shared), str(mount_point)])
        return self._run(script, f"{mount} && ", {"HOME": "/root", **env}, timeout=timeout)

    def boot(self, script: str, shared: Path, env: dict[str, str], *, timeout: float) -> CommandResult:
        """Boot systemd, run a script as root, and power off. Requires the `systemd-sysv` and `dbus` packages."""
        if not shutil.which("systemd-nspawn", path=_PATH):
            skip_unavailable("a Debian with systemd needs systemd-nspawn: apt-get install systemd-container")
        output = shared / f"output-{uuid4().hex}"  # systemd would overwrite an earlier boot's without truncating it
        (self.directory / "root" / "script").write_text(script)
        settings = " ".join(shlex.quote(f"{key}={value}") for key, value in {"HOME": "/root", **env}.items())
        unit = f"""
            [Service]
            Type=oneshot
            Environment={settings}
            WorkingDirectory=/root
            ExecStart=/bin/sh -ec '. /root/script'
            ExecStopPost=/bin/sh -c 'echo "$EXIT_STATUS" >{output}.code; systemctl --no-block poweroff'
            StandardOutput=file:{output}.out
            StandardError=file:{output}.err
            """
        (self.directory / "etc/systemd/system/test-script.service").write_text(textwrap.dedent(unit))
        run(
            *("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--boot", f"--directory={self.directory}"),
            *(f"--bind={shared}", "systemd.unit=multi-user.target", "systemd.wants=test-script.service"),
            env={"PATH": _PATH},
            timeout=timeout,
        )
        code, out, err = (Path(f"{output}.{kind}").read_text() for kind in ("code", "out", "err"))
        return CommandResult(int(code), out, err)

    def _run(self, script: str, setup: str, env: dict[str, str], *, timeout: float) -> CommandResult:
        mounts = f"mount -t proc proc {self.directory}/proc && mount --rbind /dev {self.directory}/dev"
        chroot = shlex.join(["/usr/sbin/chroot", str(self.directory), "sh", "-ec", script])
        unshare = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")
        return run(
            *unshare, "sh", "-ec", f"{setup}{mounts} && exec {chroot}", env={"PATH": _PATH, **env}, timeout=timeout
        )
