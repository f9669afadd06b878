"""A real etcd cluster, Temporal server and worker, with methods to inject faults into each and to recover."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from itertools import cycle
from threading import Thread
from typing import Any

from temporalio.service import RPCError

from memberflow.local.etcd_cluster import LocalMember
from support.checks.acknowledged_writes import AcknowledgedWrites
from support.faults.disks import defragmenting, hung_disk
from support.harness.clock_skew import skewed_clock_env
from support.harness.core import Harness, eventually
from support.harness.relay import RecordedRequest
from support.harness.worker_process import WorkerProcess
from tools.chaos.guarantees import MemberList

# Seconds before an exited worker is restarted. The systemd unit waits 5; a shorter delay fits more changes into a run.
WORKER_RESTART_DELAY = 1.0
# Successive workers alternate between these clock offsets. Temporal and the CLI use the correct time.
CLOCK_SKEWS = ("+20m", "-10m")
POLICY = {"start_timeout": "20s", "stall_timeout": "20s", "change_timeout": "60s"}


class Testbed:
    """The system under test, under a constant write load. Call `heal` after each change, and `close` at the end."""

    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.cluster = harness.cluster(3, fresh=True)
        self.cluster.policy = dict(POLICY)
        # The configured endpoints are never updated, so all of them are outdated once these members are replaced.
        self.cluster.endpoints_override = self.cluster.endpoints()
        harness.write_clusters_file()
        self.writes = AcknowledgedWrites(self.cluster)
        self.writes.start()
        self._scheduled: list[Thread] = []
        self._frozen_workers: list[WorkerProcess] = []
        self._killed_members: list[LocalMember] = []
        self._clock_skews = cycle(reversed(CLOCK_SKEWS))
        self._is_open = True
        Thread(target=self._supervise_worker, daemon=True).start()

    def close(self) -> None:
        self._is_open = False
        self.writes.stop()
        self.harness.clean_up()

    # ---- Fault injection ----

    def schedule(self, delay: float, action: Callable[[], object]) -> None:
        """Run `action` in a thread after `delay` seconds. `heal` waits for it."""

        def run() -> None:
            time.sleep(delay)
            action()

        self._scheduled.append(Thread(target=run, daemon=True))
        self._scheduled[-1].start()

    def kill_worker(self) -> None:
        assert self.harness.worker
        self.harness.worker.kill()

    def freeze_worker(self, seconds: float, *, start_replacement: bool = False) -> None:
        """Suspend the worker for `seconds`. If a replacement is started, both run from then until `heal`."""
        worker = self.harness.worker
        assert worker
        assert worker.process
        worker.process.send(signal.SIGSTOP)
        self._frozen_workers.append(worker)
        if start_replacement:
            self.harness.worker = self.harness.start_extra_worker(skewed_clock_env(next(self._clock_skews)))
        self.schedule(seconds, lambda: self._thaw_worker(worker))

    def restart_temporal(self, downtime: float) -> None:
        self.harness.server.kill()
        self.schedule(downtime, self.harness.restart_server)

    def kill_member(self, member: LocalMember, downtime: float) -> None:
        """Kill a member as a power failure would, and restart it after `downtime` seconds."""
        member.kill()
        self._killed_members.append(member)
        self.schedule(downtime, lambda: self._restart_member(member))

    def freeze_member(self, member: LocalMember, seconds: float) -> None:
        member.freeze()
        self.schedule(seconds, member.thaw)

    def hang_disk(self, member: LocalMember, seconds: float) -> None:
        self._hold(hung_disk(member), seconds)

    def defragment(self, member: LocalMember, seconds: float) -> None:
        """Block a member's database with a defragmentation that takes `seconds`."""
        self._hold(defragmenting(self.cluster, member), seconds)

    def _hold(self, fault: AbstractContextManager[None], seconds: float) -> None:
        stack = ExitStack()
        stack.enter_context(fault)
        self.schedule(seconds, stack.close)

    # ---- Current state ----

    def any_follower(self) -> LocalMember:
        leader = self.cluster.leader()
        return next(member for member in self.voters() if member is not leader)

    def voters(self) -> list[LocalMember]:
        """Return the voting members, whether or not they are running."""
        urls = {url for entry in self._try_member_list() if not entry.isLearner for url in entry.peerURLs}
        return [member for member in self.cluster.members if member.peer_url in urls]

    def requests(self) -> list[RecordedRequest]:
        """Return all requests since the previous change, including those that have not reached their member yet."""
        return [request for relay in self.cluster.relays.values() for request in relay.calls]

    def holds_lock(self, workflow_id: str) -> bool:
        """Return whether this change is the current or most recent holder of the cluster lock."""
        try:
            lock = self.harness.describe(self.cluster.lock_id)["workflowExecutionInfo"]
        except RPCError:  # the lock has never been acquired
            return False
        return bool(lock["parentExecution"]["workflowId"] == workflow_id)

    def member_list(self) -> MemberList:
        """Wait until a member serves the linearizable member list, and return it."""
        return MemberList.from_etcd(eventually(self._try_member_list, "a member list"))

    def _try_member_list(self) -> list[Any]:
        try:
            return self.cluster.member_list()
        except Exception:  # noqa: BLE001  (the caller retries)
            return []

    # ---- Recovery ----

    def heal(self) -> None:
        """Wait until every fault has ended, and all voters are running and agree on the member list."""
        while self._scheduled:
            self._scheduled.pop().join()
        eventually(lambda: all(request.ended for request in self.requests()), "delayed requests to finish")
        self.cluster.clear_faults()
        for worker in self._frozen_workers:
            if worker is not self.harness.worker:
                worker.stop()
        self._frozen_workers.clear()
        for member in self.voters():
            if member.process is None or member.process.exit_code() is not None:
                member.start()
            member.wait_until_serving()
        eventually(self._voters_agree, "the voters to agree on the member list", 30)

    def prepare_for_next_change(self) -> None:
        """Stop the processes and relays of removed members, and clear the recorded requests and faults."""
        peer_urls = {url for entry in self.cluster.member_list() for url in entry.peerURLs}
        for member in list(self.cluster.members):
            if member.peer_url in peer_urls:
                continue
            member.stop()
            self.cluster.members.remove(member)
            self.cluster.relays.pop(member.name).stop()
        for relay in self.cluster.relays.values():
            relay.clear()
        self.cluster.injected.clear()
        self._killed_members.clear()

    def _voters_agree(self) -> bool:
        try:
            member_lists = [
                sorted((entry.ID, entry.isLearner) for entry in self.cluster.member_list(voter))
                for voter in self.voters()
            ]
        except Exception:  # noqa: BLE001  (the caller retries)
            return False
        return all(member_list == member_lists[0] for member_list in member_lists)

    def _restart_member(self, member: LocalMember) -> None:
        if member in self._killed_members and member in self.cluster.members:
            member.start()

    def _thaw_worker(self, worker: WorkerProcess) -> None:
        assert worker.process
        worker.process.send(signal.SIGCONT)

    def _supervise_worker(self) -> None:
        """Restart the worker whenever it exits, as systemd would."""
        while self._is_open:
            worker: Any = self.harness.worker
            if worker.process.exit_code() is not None:
                time.sleep(WORKER_RESTART_DELAY)
                if self._is_open:
                    worker.start()
            time.sleep(0.1)
