"""A member of a test's cluster, which can freeze."""

from __future__ import annotations

import signal

from memberflow.local.etcd_cluster import LocalMember


class Member(LocalMember):
    """A member that can stand still with its connections open, as a machine that is paused."""

    def freeze(self) -> None:
        self.process.send(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send(signal.SIGCONT)
