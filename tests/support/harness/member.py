"""A local etcd member that can be frozen."""

from __future__ import annotations

import signal

from memberflow.local.etcd_cluster import LocalMember


class Member(LocalMember):
    """A member that can be suspended with its connections open, like a paused virtual machine."""

    def freeze(self) -> None:
        self.process.send(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send(signal.SIGCONT)
