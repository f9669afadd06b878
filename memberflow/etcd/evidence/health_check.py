"""
The health check, which tests what members do instead of believing what they report.

A member whose disk hangs still responds to Status, and may even report the latest raft index. In an idle cluster it
also serves linearizable reads, until a new entry has to be written. So the check commits an entry first.

A revision is read with a linearizable MemberList followed by Status. Unlike a Range, that needs no permission on any
key, and works while a CORRUPT alarm is active. Status reads the revision before the raft indexes
(server/etcdserver/api/v3rpc/maintenance.go), so its revision never reflects an entry beyond its raft index.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from memberflow.etcd import parsing
from memberflow.etcd.evidence import identity
from memberflow.etcd.evidence.reads import (
    ALARM_LIST_REQUEST,
    LINEARIZABLE_LIST_REQUEST,
    REQUEST_TIMEOUT,
    STATUS_REQUEST,
    ReadFunction,
    failed,
    successful,
)
from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.transport.errors import is_timeout
from memberflow.membership.model.revisions import find_revision_conflicts
from memberflow.membership.model.status import ClusterStatus, Health, MemberStatus
from memberflow.membership.reasons.errors import ClusterUnreachable, MemberflowError, WrongMember
from memberflow.membership.reasons.etcd_errors import AUTH_ERRORS, EtcdError, Kind, has_kind

# Writes between two readings can hide a difference between two members' revisions, so a busy cluster is read up to
# MAX_ROUNDS times. Once a conflict is known, the limit is MAX_ROUNDS_AFTER_CONFLICT, to find out which members agree.
# After the second round, no round starts later than SAMPLING_PERIOD seconds after the commit.
MAX_ROUNDS = 5
MAX_ROUNDS_AFTER_CONFLICT = 20
SAMPLING_PERIOD = 1.5
# Seconds between polls of a learner's applied index.
APPLY_POLL_INTERVAL = 0.01

#: The response or the error of each member, by member ID.
_ResponsesById = dict[str, Any | MemberflowError]


class HealthCheck:
    """One health check of the voters in `status`, and of the learner with `learner_id` unless that is empty."""

    def __init__(self, read: ReadFunction, scheduler: Scheduler, status: ClusterStatus, learner_id: str = "") -> None:
        self._read = read
        self._scheduler = scheduler
        self._status = status
        # A voter that knows of no leader is cut off, which the status check has already found.
        self._voter_ids = [m.id for m in status.voters if m.id in status.statuses and status.statuses[m.id].leader]
        self._learner_id = learner_id if learner_id in status.statuses else ""
        #: Why a member dropped out of the check, by member ID.
        self._errors: dict[str, MemberflowError] = {}
        checked_ids = (*self._voter_ids, learner_id)
        #: The revisions by member ID, in the order that `find_revision_conflicts` requires. The first reading is that
        #: of the status check.
        self._readings = [{i: s.revision for i, s in status.statuses.items() if i in checked_ids}]

    def run(self) -> ClusterStatus:
        """Return the status with the evidence filled in. Raises ClusterUnreachable if the check is inconclusive."""
        self.commit()
        self._sample_revisions()
        stalled = {i for i, error in self._errors.items() if is_timeout(error)}
        # An error other than a timeout shows only that this worker has just lost contact with the member.
        lost = {i: str(error) for i, error in self._errors.items() if i not in stalled}
        readings_after_commit = self._readings[1:]
        latest_revisions = {i: revision for reading in readings_after_commit for i, revision in reading.items()}
        return replace(
            self._status,
            statuses={i: s for i, s in self._status.statuses.items() if i not in lost},
            unresponsive=self._status.unresponsive | lost,
            health=Health(tuple(sorted(stalled)), latest_revisions, find_revision_conflicts(self._readings)),
        )

    def _sample_revisions(self) -> None:
        """Read the members' revisions in rounds, until another round would add nothing or take too long."""
        deadline = self._scheduler.now() + SAMPLING_PERIOD
        previous_round = self._readings[0]
        for round_number in range(1, MAX_ROUNDS_AFTER_CONFLICT + 1):
            this_round = self._read_round()
            is_idle = this_round.items() <= previous_round.items()
            if round_number == 1 and self._learner_id:
                # etcd applies committed entries while it writes them to the WAL, so a learner whose disk hangs may
                # still apply the first entry. It cannot apply a second one, so commit another.
                self.commit()
            elif is_idle or self._has_sampled_enough(round_number, deadline):
                return
            previous_round = this_round

    def _has_sampled_enough(self, rounds: int, deadline: float) -> bool:
        """Return whether to stop reading a cluster whose revision keeps changing."""
        # Waiting for a stalled member can use up SAMPLING_PERIOD in the first round. A comparison of the other members
        # still needs a second round, so the deadline applies only after that.
        if rounds > 1 and self._scheduler.now() > deadline:
            return True
        return rounds >= MAX_ROUNDS and not find_revision_conflicts(self._readings)

    def commit(self) -> None:
        """Commit a raft entry through a voter that has just served a read, preferably the leader."""
        readers = [i for i in self._voter_ids if i in self._status.readers] or self._voter_ids
        member_id = self._status.leader if self._status.leader in readers else readers[0]
        error = self._query([member_id], "Alarm", ALARM_LIST_REQUEST, REQUEST_TIMEOUT)[member_id]
        if has_kind(error, *AUTH_ERRORS):
            raise error
        if isinstance(error, MemberflowError):
            failure = ClusterUnreachable(f"the cluster did not commit a raft entry ({error})")
            failure.hint = "try again, because a new leader may be elected. If it persists, check the voters' disks"
            raise failure

    def _read_round(self) -> dict[str, int]:
        """Read the revision of each member that has not dropped out, and return them by member ID."""
        voter_ids = [i for i in self._voter_ids if i not in self._errors]
        # Halve the timeout if a voter has already failed to serve a linearizable read in the status check, which has
        # waited for it for a full timeout.
        timeout = REQUEST_TIMEOUT if set(voter_ids) <= set(self._status.readers) else REQUEST_TIMEOUT / 2
        readers = self._drop_failed(self._query(voter_ids, "MemberList", LINEARIZABLE_LIST_REQUEST, timeout))
        statuses = self._read_statuses(readers, timeout)
        has_new_term = any(s.term > self._status.term for s in statuses.values())
        if not statuses or (self._errors and has_new_term):
            raise ClusterUnreachable("the voters stopped serving reads during the health check, as in an election")
        revisions = self._record(statuses)
        if self._learner_id and self._learner_id not in self._errors:
            last_index = max(s.raft_index for s in statuses.values())
            revisions = revisions | self._record(self._read_learner(last_index))
        return revisions

    def _read_learner(self, index: int) -> dict[str, MemberStatus]:
        """Read the learner's status once it has applied the entry at `index`. It serves no linearizable reads."""
        learner_id = self._learner_id
        deadline = self._scheduler.now() + REQUEST_TIMEOUT
        while statuses := self._read_statuses([learner_id], deadline - self._scheduler.now()):
            if statuses[learner_id].applied_index >= index:
                # etcd reads the revision before the applied index, so the revision in that response may predate the
                # entry. Read the status once more.
                return self._read_statuses([learner_id], REQUEST_TIMEOUT / 2)
            self._scheduler.sleep(APPLY_POLL_INTERVAL)
            if self._scheduler.now() >= deadline:
                self._errors[learner_id] = EtcdError(Kind.DeadlineExceeded, f"entry {index} was not applied")
                break
        return {}

    def _record(self, statuses: dict[str, MemberStatus]) -> dict[str, int]:
        self._readings.append({i: status.revision for i, status in statuses.items()})
        return self._readings[-1]

    def _read_statuses(self, member_ids: Collection[str], timeout: float) -> dict[str, MemberStatus]:
        responses = self._drop_failed(self._query(member_ids, "Status", STATUS_REQUEST, timeout))
        return {i: parsing.read_status(response) for i, response in responses.items()}

    def _drop_failed(self, responses: _ResponsesById) -> dict[str, Any]:
        self._errors |= failed(responses)
        return successful(responses)

    def _query(self, member_ids: Collection[str], method: str, request: Any, timeout: float) -> _ResponsesById:
        """Send a read to these members, and return each response or error by member ID."""
        urls = {i: self._status.statuses[i].urls[0] for i in member_ids}
        by_url = self._read(urls.values(), method, request, timeout)
        by_url = identity.reject_other_clusters(by_url, int(self._status.cluster_id, 16))
        responses = {i: by_url[url] for i, url in urls.items()}
        for i, response in successful(responses).items():
            if parsing.responder_id(response) != i:
                responses[i] = WrongMember(f"{urls[i]} responds as member {response.header.member_id:x}")
        return responses
