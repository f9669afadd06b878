"""A local etcd member that can be frozen."""

from __future__ import annotations

import signal
from contextlib import suppress
from pathlib import Path

from memberflow.local.etcd_cluster import LocalMember
from support.harness.command import eventually


class Member(LocalMember):
    """A member that can be suspended with its connections open, like a paused virtual machine."""

    def freeze(self) -> None:
        """Suspend the process, and wait for it. On a busy machine, it may keep serving for a moment after SIGSTOP."""
        self.process.send(signal.SIGSTOP)
        eventually(lambda: self.process.exit_code() is not None or self._is_stopped(), "the freeze", pause=0.001)

    def _is_stopped(self) -> bool:
        """Return whether a thread has stopped, which stops the others too."""
        for stat in Path(f"/proc/{self.process.pid}/task").glob("*/stat"):
            with suppress(FileNotFoundError, ProcessLookupError):  # the thread has exited
                if stat.read_text().rpartition(") ")[2][0] in "Tt":
                    return True
        return False

    def thaw(self) -> None:
        self.process.send(signal.SIGCONT)
