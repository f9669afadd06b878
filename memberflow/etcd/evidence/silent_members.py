"""
Evidence about members that do not respond to `Status`, or do not follow the leader.

Such a member may be dead, out of this worker's reach, catching up after a restart, or being defragmented. Each of these
needs positive evidence. If a request here fails, the member's state stays unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from typing import Any, NamedTuple

from memberflow.etcd import parsing
from memberflow.etcd.evidence import identity
from memberflow.etcd.evidence.pages import DEBUG_VARS, METRICS
from memberflow.etcd.evidence.reads import LOCAL_LIST_REQUEST, STATUS_REQUEST, ReadFunction, successful
from memberflow.etcd.evidence.status_check import CheckResult
from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.transport.rpc import PAGE_TIMEOUT, Page
from memberflow.membership.model.status import BlockedBy, ClusterStatus, Member, RaftState, State
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.etcd_errors import Kind, has_kind

# All times are in seconds.

# A member is silent once the leader has received nothing from it for this long. A running voter responds to heartbeats,
# and if a congested link delays those, it asks for votes within two election timeouts (raft.go, `tickElection`).
SILENCE_PERIOD = 2.0
# The shorter period that applies if the leader also reports no connection to the member. It is not zero, because a
# member without a stream to the leader can still send its raft messages as individual HTTP POST requests.
DISCONNECTED_SILENCE_PERIOD = 0.3
# The first interval between polls of the leader's view. It doubles with each poll.
MIN_POLL_INTERVAL = 0.02
# The timeout of the requests that distinguish a member with a blocked database from one that is not running. They reuse
# an open connection.
BLOCKED_PROBE_TIMEOUT = 0.5
# The timeout of a TCP connection attempt. It allows for one lost SYN, which Linux repeats after a second.
CONNECT_TIMEOUT = 1.5

#: Takes a client URL, a path and a timeout. Returns an empty page on failure.
PageFunction = Callable[[str, str, float], Page]


@dataclass(frozen=True)
class Blocked:
    """A member whose process responds, although its database does not."""

    url: str
    cause: BlockedBy


class BlockedProbe(NamedTuple):
    """The result of `find_blocked`."""

    #: The unresponsive members whose database is blocked, by member ID.
    blocked: dict[str, Blocked]
    #: Whether `Status` has succeeded at a URL at which it timed out in the status check.
    has_missed_member: bool


def find_blocked(read: ReadFunction, page: PageFunction, scheduler: Scheduler, check: CheckResult) -> BlockedProbe:
    """
    Probe the URLs at which `Status` has just timed out.

    During a defragmentation, or if the database hangs (etcd#15477), a member serves its local member list and
    `/metrics` at once, but not `Status` (verified on 3.5 to 3.7). A response is used only if `check.speaks_for`
    attributes its URL to the member that it names.
    """
    urls = check.timed_out_urls
    if not urls:
        return BlockedProbe({}, has_missed_member=False)
    requests: list[Callable[[], Any]] = [
        partial(read, urls, "Status", STATUS_REQUEST, BLOCKED_PROBE_TIMEOUT),
        partial(read, urls, "MemberList", LOCAL_LIST_REQUEST, BLOCKED_PROBE_TIMEOUT),
        *(partial(page, url, METRICS, BLOCKED_PROBE_TIMEOUT) for url in urls),
    ]
    statuses, lists, *pages = scheduler.gather(requests)
    lists = successful(identity.reject_other_clusters(lists, check.cluster_id))

    found = {}
    for url, metrics in zip(urls, pages, strict=True):
        member_id = parsing.responder_id(lists[url]) if url in lists else parsing.read_local_id(metrics.body)
        if check.speaks_for(url, member_id) and has_kind(statuses[url], Kind.DeadlineExceeded):
            # For a distant member, the probe's timeout is too short for `/metrics`, so retry with the normal one.
            body = page(url, METRICS, PAGE_TIMEOUT).body if metrics.timed_out else metrics.body
            # If the URL is a load balancer's, the metrics may have come from a different member.
            is_own = parsing.read_local_id(body) in ("", member_id)
            cause = parsing.read_blocked_by(body) if is_own else BlockedBy.UNKNOWN
            if cause is not BlockedBy.UNKNOWN or member_id not in found:  # keep what another of its URLs has shown
                found[member_id] = Blocked(url, cause)
    unresponsive_ids = check.matches.unresponsive.keys() - check.scope.avoid
    blocked = {i: member for i, member in found.items() if i in unresponsive_ids}
    return BlockedProbe(blocked, has_missed_member=bool(successful(statuses)))


def find_listening(
    status: ClusterStatus,
    failed_urls: Collection[str],
    owners: Mapping[str, str],
    accepts: Callable[[str, float], bool],
    scheduler: Scheduler,
) -> tuple[str, ...]:
    """
    Return the IDs of the unresponsive voters that are not known to be down, and accept a TCP connection.

    etcd listens on its client port from the start, but serves it only once it has applied its log (`serve` in
    server/embed/serve.go). Such a voter may still be starting, so --force must not count it as healthy but out of
    reach.

    `failed_urls` are the URLs at which `Status` has failed, and `owners` maps a URL to the ID of the member that was
    last known there. An open port is attributed to a voter if it advertises the URL or was last known there. If a URL
    has no known owner, it could belong to any of these voters, so it is attributed to all of them.
    """

    def may_belong_to(member: Member, url: str) -> bool:
        return url in member.client_urls or url not in owners or owners[url] == member.id

    unresponsive = [m for m in status.voters_in(State.UNKNOWN, State.UP_VIA_LEADER) if m.id not in status.statuses]
    urls = sorted({url for url in failed_urls for m in unresponsive if may_belong_to(m, url)})
    is_open = scheduler.gather(partial(accepts, url, CONNECT_TIMEOUT) for url in urls)
    open_urls = list(compress(urls, is_open))
    return tuple(m.id for m in unresponsive if any(may_belong_to(m, url) for url in open_urls))


@dataclass(frozen=True)
class Traffic:
    """How many bytes a leader has received from a member, and the monotonic time at which that count was first read."""

    leader: str
    term: int
    received: float
    #: Left out of comparisons, so that two readings are equal if nothing has arrived between them.
    since: float = field(compare=False)


class Contact(NamedTuple):
    """The result of a `ContactCheck`, as member IDs."""

    #: The voters that have acknowledged a new entry.
    acknowledged: set[str]
    #: The members from which the leader receives nothing.
    silent: set[str]


class ContactCheck:
    """
    Asks the leader about the members whose state is unknown: do they acknowledge a new entry, or are they silent?

    A member that does neither, such as one that replays the log over a slow link, stays unknown. Raft's replication
    state does not distinguish these cases: a frozen member stays in StateReplicate, and a slow one falls back to
    StateProbe.

    `leader_page` reads a path from the leader, and `commit` appends a raft entry. `traffic` is updated in place and
    outlives the check, so that the next check need not wait again for a member that has already been silent for long
    enough.
    """

    def __init__(
        self,
        status: ClusterStatus,
        leader_page: Callable[[str], Page],
        commit: Callable[[], None],
        scheduler: Scheduler,
        traffic: dict[str, Traffic],
    ) -> None:
        self._status = status
        self._leader_page = leader_page
        self._commit = commit
        self._scheduler = scheduler
        self._traffic = traffic
        self._members = [m for m in (*status.voters, *status.learners) if self._is_worth_checking(m)]

    def _is_worth_checking(self, member: Member) -> bool:
        """
        Return whether the member's state is unknown, and this check could settle it.

        A member that is receiving a snapshot acknowledges no entries, so it is skipped. So is a learner that has not
        started or is replicating: every join polls in those phases, and the check would slow down each poll.
        """
        progress = self._status.progress.get(member.id)
        if progress is None or self._status.state(member) is not State.UNKNOWN:
            return False
        if member.is_learner:
            has_started = bool(member.name or progress.match)
            return has_started and progress.state == RaftState.PROBE
        return progress.state in (RaftState.PROBE, RaftState.REPLICATE)

    def run(self) -> Contact:
        """Ask the leader. This may commit a raft entry, and wait for up to SILENCE_PERIOD."""
        if not self._members or self._status.leader not in self._status.progress:
            return Contact(acknowledged=set(), silent=set())
        periods = self._read_traffic()
        silent = _expired(periods)
        pending = self._periods_to_wait(periods, silent)
        if not pending or not self._commit_if_replicating(pending):
            return Contact(acknowledged=set(), silent=silent)
        acknowledged, is_still_leader = self._wait_for_acknowledgements(pending)
        if pending.keys() - acknowledged and is_still_leader:
            silent = _expired(self._read_traffic())
        return Contact(acknowledged, silent - acknowledged)

    def _periods_to_wait(self, periods: Mapping[str, float], silent: Collection[str]) -> dict[str, float]:
        """
        Return for how many seconds to wait for each member that is not yet known to be silent, by member ID.

        A learner is included only if that takes no longer than DISCONNECTED_SILENCE_PERIOD, as when the leader has no
        connection to it.
        """
        pending = {}
        for member in self._members:
            period = periods.get(member.id, SILENCE_PERIOD)
            is_worth_waiting = not member.is_learner or period <= DISCONNECTED_SILENCE_PERIOD
            if member.id not in silent and is_worth_waiting:
                pending[member.id] = period
        return pending

    def _commit_if_replicating(self, member_ids: Collection[str]) -> bool:
        """Commit an entry if the leader would send it to any of these members. Return False if that has failed."""
        try:
            if any(self._status.raft_state(i) == RaftState.REPLICATE for i in member_ids):
                self._commit()
        except MemberflowError:
            return False
        return True

    def _wait_for_acknowledgements(self, periods: dict[str, float]) -> tuple[set[str], bool]:
        """
        Poll the leader until each member has acknowledged a new entry, or its period in seconds has passed.

        Return the IDs of the voters that have, and whether the leader still leads.
        """
        status = self._status
        voter_ids = periods.keys() & {m.id for m in status.voters}
        last_index = status.progress[status.leader].match
        acknowledged: set[str] = set()
        started = self._scheduler.now()
        interval = MIN_POLL_INTERVAL
        while True:
            longest_period = max(periods[i] for i in periods.keys() - acknowledged)
            remaining = started + longest_period - self._scheduler.now()
            self._scheduler.sleep(max(0.0, min(interval, remaining)))
            progress = parsing.read_progress(self._leader_page(DEBUG_VARS).body)
            acknowledged |= {i for i in voter_ids & progress.keys() if progress[i].match > last_index}
            if remaining <= interval or acknowledged == periods.keys():
                return acknowledged, status.leader in progress  # only a leader reports any progress
            interval *= 2

    def _read_traffic(self) -> dict[str, float]:
        """
        Return, by member ID, for how many more seconds the leader must receive nothing before the member is silent.

        The value is 0 or less for a member that is already silent. The result is empty without the leader's `/metrics`.
        """
        status = self._status
        asked_at = self._scheduler.now()
        page = self._leader_page(METRICS).body
        connected = parsing.read_active_peers(status.leader, page)
        if connected is None:
            return {}
        received = parsing.read_received_bytes(page)
        remaining = {}
        for member in self._members:
            latest = Traffic(status.leader, status.term, received.get(member.id, 0), self._scheduler.now())
            known = self._traffic.get(member.id)
            traffic = known if known == latest else latest
            self._traffic[member.id] = traffic
            is_connected = member.id in connected or status.raft_state(member.id) != RaftState.PROBE
            period = SILENCE_PERIOD if is_connected else DISCONNECTED_SILENCE_PERIOD
            remaining[member.id] = round(period - max(0.0, asked_at - traffic.since), 3)
        return remaining


def _expired(periods: dict[str, float]) -> set[str]:
    return {member_id for member_id, remaining in periods.items() if remaining <= 0}
