"""A Debian with nothing in it, in which a test is a new user."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import textwrap
from pathlib import Path

from provisioning import ROOT, run

from support.harness.command import Ended
from support.harness.etcd_tools import unavailable

MIRROR = "http://deb.debian.org/debian"
#: Debian 12 and 13.
SUITES = ("bookworm", "trixie")
# Where Python's ssl module and Debian's programs look for authorities.
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
# What pip and uv need behind a proxy that inspects TLS. Empty elsewhere.
PROXY = {name: AUTHORITIES for name in ("SSL_CERT_FILE", "PIP_CERT") if name in os.environ}
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def copy_repository(folder: Path) -> None:
    """Copies the files of this repository, as a clone has them."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(listing, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for name in filter(None, listed.split("\0")):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)


class BareDebian:
    """The smallest Debian, as `debootstrap` makes it. Its network is that of this machine."""

    def __init__(self, folder: Path, suite: str) -> None:
        self.folder = folder
        if os.geteuid() != 0 or not shutil.which("debootstrap", path=_PATH):
            unavailable("a bare Debian needs root and debootstrap")
        command = ["debootstrap", "--variant=minbase", suite, str(folder), MIRROR]
        subprocess.run(command, check=True, capture_output=True, timeout=600, env={"PATH": _PATH})
        for name in ("resolv.conf", "hosts"):
            shutil.copy(f"/etc/{name}", folder / "etc" / name)

    def install(self, *packages: str) -> Ended:
        """Installs packages, as root."""
        quiet = "DEBIAN_FRONTEND=noninteractive apt-get -qq -o=Dpkg::Use-Pty=0"
        return self._run(f"{quiet} update && {quiet} install --yes {shlex.join(packages)}", "", {}, timeout=600)

    def trust_proxy(self) -> None:
        """Gives it the authorities of this machine, where that has a proxy. `ca-certificates` must be installed."""
        if PROXY:
            shutil.copy(AUTHORITIES, self.folder / AUTHORITIES[1:])

    def as_root(self, script: str, shared: Path, env: dict[str, str], *, timeout: float) -> Ended:
        """
        Runs a script in an empty folder. The `shared` folder is at the same place as outside.

        Everything that the script leaves running ends with it.
        """
        place = self.folder / shared.relative_to("/")
        place.mkdir(parents=True, exist_ok=True)
        mounted = shlex.join(["mount", "--bind", str(shared), str(place)])
        return self._run(script, f"{mounted} && ", {"HOME": "/root", **env}, timeout=timeout)

    def boot(self, script: str, shared: Path, env: dict[str, str], *, timeout: float) -> Ended:
        """Starts systemd, which needs `systemd-sysv` and `dbus`, runs a script as root, and shuts the machine down."""
        if not shutil.which("systemd-nspawn", path=_PATH):
            unavailable("a Debian with systemd needs systemd-nspawn: apt-get install systemd-container")
        said = shared / "said"
        (self.folder / "root" / "script").write_text(script)
        settings = " ".join(shlex.quote(f"{key}={value}") for key, value in {"HOME": "/root", **env}.items())
        unit = f"""
            [Service]
            Type=oneshot
            Environment={settings}
            WorkingDirectory=/root
            ExecStart=/bin/sh -ec '. /root/script'
            ExecStopPost=/bin/sh -c 'echo "$EXIT_STATUS" >{said}.code; systemctl --no-block poweroff'
            StandardOutput=file:{said}.out
            StandardError=file:{said}.err
            """
        (self.folder / "etc/systemd/system/newcomer.service").write_text(textwrap.dedent(unit))
        run(
            *("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--boot", f"--directory={self.folder}"),
            *(f"--bind={shared}", "systemd.unit=multi-user.target", "systemd.wants=newcomer.service"),
            env={"PATH": _PATH},
            timeout=timeout,
        )
        code, out, err = (Path(f"{said}.{kind}").read_text() for kind in ("code", "out", "err"))
        return Ended(int(code), out, err)

    def _run(self, script: str, first: str, env: dict[str, str], *, timeout: float) -> Ended:
        mounts = f"mount -t proc proc {self.folder}/proc && mount --rbind /dev {self.folder}/dev"
        inside = shlex.join(["/usr/sbin/chroot", str(self.folder), "sh", "-ec", script])
        apart = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")
        return run(
            *apart, "sh", "-ec", f"{first}{mounts} && exec {inside}", env={"PATH": _PATH, **env}, timeout=timeout
        )
