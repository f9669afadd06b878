"""Runs a process in a mount namespace of its own, also without root."""

from __future__ import annotations

import subprocess
from functools import cache

from support.harness.etcd_tools import skip_unavailable

# Ubuntu 24.04 lets any user create the namespaces, but not mount in them, so the probe makes the tests' kinds of mount.
_PROBE = ("sh", "-c", "mount --bind /etc/hosts /etc/hosts && mount -t tmpfs tmpfs /tmp")
_HINT = (
    "Allow unprivileged user namespaces: on Ubuntu 24.04, run "
    "`sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`; elsewhere, check `user.max_user_namespaces`. "
    "Start a Docker container with `--cap-add SYS_ADMIN --security-opt apparmor=unconfined`."
)


def unshare_mount() -> tuple[str, ...]:
    """Return the command prefix that runs a program in a new mount namespace. Skip the test if it cannot mount."""
    privileged = ("unshare", "--mount")
    command = privileged if _probe(privileged) is None else (*privileged, "--map-root-user")
    if (error := _probe(command)) is not None:
        skip_unavailable(f"cannot mount in a mount namespace ({error}). {_HINT}")
    return command


@cache
def _probe(command: tuple[str, ...]) -> str | None:
    """Return the error that a mount under `command` fails with, or None if it succeeds."""
    try:
        result = subprocess.run([*command, *_PROBE], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        skip_unavailable("a mount namespace requires Linux and unshare: apt-get install util-linux")
    return result.stderr.partition("\n")[0] if result.returncode else None
