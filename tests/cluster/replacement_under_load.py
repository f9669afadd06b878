"""Runs a replacement under a write load, and checks the result."""

from __future__ import annotations

from typing import Self

from memberflow.local.etcd_cluster import LocalMember
from support.checks.write_load import WriteLoad
from support.harness.core import Cluster, assert_exits_cleanly


class ReplacementUnderLoad:
    """
    A context manager that runs a replacement under a write load.

    On exit, it starts the new member if the test has not done so, and waits for the command. Call `check` afterward.
    """

    def __init__(self, cluster: Cluster, old: LocalMember, new: LocalMember, wanted: str = "") -> None:
        self._cluster, self._old, self._new = cluster, old, new
        self._before = cluster.roles()
        self.old_id = cluster.id_of(old)
        self._old_ref = wanted or old.name
        self._was_alive = old.process.exit_code() is None

    def __enter__(self) -> Self:
        self._puts = WriteLoad(self._cluster).__enter__()
        self.replace = self._cluster.replace(self._old_ref, self._new)
        return self

    def __exit__(self, exc_type: object, *_: object) -> None:
        try:
            if exc_type is None:
                if self.replace.new.process is None or self.replace.new.process.exit_code() is not None:
                    self.replace.start_member()
                self.end = self.replace.wait()
        finally:
            self._puts.__exit__()

    def check(self) -> None:
        """
        Assert that only the old member was replaced, it exited cleanly, writes continued, and a re-run is a no-op.
        """
        cluster, result = self._cluster, self.end
        assert result.code == 0, result
        assert result.json["outcome"] == "replaced", result
        assert result.json.get("verified") is True, result
        after, new_id = cluster.roles(), result.json["member_id"]
        assert new_id not in self._before
        assert after == {i: "voter" for i in self._before if i != self.old_id} | {new_id: "voter"}
        self._puts.check()
        if self._was_alive:
            assert_exits_cleanly(self._old)
        counts = cluster.counts()
        rerun = cluster.replace(self._old_ref, self._new).wait()
        assert rerun.code == 0, rerun
        assert rerun.json["outcome"] == "replaced", rerun
        assert after == cluster.roles()
        assert counts == cluster.counts()
