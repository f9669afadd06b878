"""
A single status check, which queries every member to determine the leader and the authoritative member list.

Learners are never asked for the member list. A response is discarded if it comes from another cluster, or from a
member other than the one expected at that URL. All requests of a check share one deadline.

`StatusCheck` sends the requests, `_evaluate` decides which responses to believe, and `CheckResult` holds the result.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import Future, wait
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any

from memberflow.etcd import parsing
from memberflow.etcd.evidence import agreement, identity
from memberflow.etcd.evidence.agreement import Matches, ServedList
from memberflow.etcd.evidence.reads import (
    LINEARIZABLE_LIST_REQUEST,
    LOCAL_LIST_REQUEST,
    REQUEST_TIMEOUT,
    STATUS_REQUEST,
    ReadFunction,
    describe_list_errors,
    failed,
    successful,
    urls_without_quorum,
)
from memberflow.etcd.evidence.topology import Topology
from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.transport.errors import Responses, is_rejection, is_timeout
from memberflow.etcd.transport.rpc import MAX_URLS
from memberflow.membership.diagnosis.quorum_loss import quorum_loss_error
from memberflow.membership.diagnosis.wording import LATENCY_LIMIT
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.reasons.errors import ClusterUnreachable, MemberflowError, WrongCluster
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind, has_kind, is_permanent
from memberflow.membership.rules.identity import require_unique_voter_ids
from memberflow.threads import in_background

# A check usually takes milliseconds. Unresponsive voters add one request timeout, and an unresponsive learner another.
STATUS_CHECK_TIMEOUT = 5.0
# However many URLs are already known, a check may query this many more that the member lists reveal.
_MIN_DISCOVERED_URLS = 8

_LATENCY_HINT = f"If the members are running, network latency may be the cause: {LATENCY_LIMIT}"


@dataclass(frozen=True, kw_only=True)
class Scope:
    """What a status check queries, and what it leaves alone."""

    #: The ID of the cluster, or 0 if it is not known yet.
    cluster_id: int
    #: The URLs in the clusters file.
    endpoints: Collection[str]
    #: The URLs that are queried first. The members that they list are queried next.
    known_urls: Collection[str]
    #: Those of `known_urls` that are not known to lead to a member. They may be outdated, and never respond. They are
    #: queried in the background, and the check waits for them only if some member has not responded elsewhere.
    unconfirmed_urls: Collection[str]
    #: The member IDs and client URLs that must not be contacted.
    avoid: Collection[str]
    #: The IDs of confirmed and suspected zombie members, which are not queried either.
    zombie_ids: Collection[str]


@dataclass(frozen=True, kw_only=True)
class CheckResult:
    """What a status check has found out over gRPC."""

    scope: Scope
    cluster_id: int
    #: The leader's ID. Empty if the voters have no leader or disagree about it.
    leader: str
    term: int
    #: The Status response or the error of each URL.
    responses: Responses
    #: The member list from each URL that served one. The first is authoritative.
    lists: Mapping[str, ServedList]
    #: The URLs in `lists`, without those of members whose raft term the other voters refute.
    reader_urls: tuple[str, ...]

    @property
    def list_url(self) -> str:
        """The URL that served the authoritative member list."""
        return next(iter(self.lists))

    @property
    def members(self) -> tuple[Member, ...]:
        return self.lists[self.list_url].members

    @cached_property
    def matches(self) -> Matches:
        """The status of each member, or the reason why it has none."""
        return _match(self.scope, self.members, self.responses)

    @property
    def leader_url(self) -> str | None:
        """
        The URL at which the leader responded, if it did.

        One that it advertises is preferred. Any other, such as a DNS alias, may lead to a different member next time.
        """
        if self.leader in self.scope.avoid:
            # A leader that is being removed is not queried, but must still commit entries and transfer its leadership.
            advertised = (url for m in self.members if m.id == self.leader for url in m.client_urls)
            return next(advertised, None)
        status = self.matches.statuses.get(self.leader)
        return status.urls[0] if status else None

    @property
    def failed_urls(self) -> list[str]:
        """The URLs at which no member of any cluster responded to `Status`."""
        return [url for url, result in self.responses.items() if isinstance(result, EtcdError)]

    @property
    def timed_out_urls(self) -> list[str]:
        """The URLs at which `Status` timed out, and which may belong to an unresponsive voter."""
        queried_voters = [m for m in self.members if not m.is_learner and m.id not in self.scope.avoid]
        if all(m.id in self.matches.statuses for m in queried_voters):
            return []
        learner_urls = {url for m in self.members if m.is_learner for url in m.client_urls}
        timed_out = (url for url, result in self.responses.items() if has_kind(result, Kind.DeadlineExceeded))
        return [url for url in timed_out if url not in learner_urls]

    def listed_ids(self, by: Collection[str] | None = None) -> frozenset[str]:
        """Return the IDs of the members that any voter lists, or any of the voters with the IDs in `by`."""
        lists = [served for served in self.lists.values() if by is None or served.voter_id in by]
        return frozenset(m.id for served in lists for m in served.members)

    def speaks_for(self, url: str, member_id: str) -> bool:
        """Return whether a response from `url` may be attributed to this member. See `agreement.owners_of`."""
        return member_id in agreement.owners_of(url, self.members, self.scope.endpoints)

    def status(self, zombie_ids: Collection[str]) -> ClusterStatus:
        """Return the cluster status as far as gRPC reveals it, with the members in `zombie_ids` marked as zombies."""
        statuses = self.matches.statuses
        same_leader_ids = {i for i, s in statuses.items() if s.leader == self.leader and s.term == self.term}
        members, list_conflicts = agreement.agree_on_members(self.lists, zombie_ids, same_leader_ids)
        reader_ids = {self.lists[url].voter_id for url in self.reader_urls}
        return ClusterStatus(
            cluster_id=parsing.hex_id(self.cluster_id),
            leader=self.leader,
            term=self.term,
            members=members,
            statuses=statuses,
            unresponsive=self.matches.unresponsive,
            readers=tuple(sorted(reader_ids)),
            list_conflicts=list_conflicts,
            rejecting=tuple(m.id for m in members if m.id not in statuses and self._is_rejecting(m)),
        )

    def _is_rejecting(self, member: Member) -> bool:
        return any(is_rejection(self.responses.get(url)) for url in member.client_urls)

    def topology(self) -> Topology:
        """Return the topology, which determines where subsequent requests are sent."""
        members = [m for m in self.members if m.id not in self.scope.zombie_ids]
        responders = {url: parsing.responder_id(response) for url, response in successful(self.responses).items()}
        advertisers = {url: m.id for m in members for url in m.client_urls}
        voter_urls = tuple(url for m in members if not m.is_learner for url in m.client_urls)
        return Topology(
            cluster_id=self.cluster_id,
            member_by_url=responders | advertisers,
            voter_urls=voter_urls[:MAX_URLS],
            readers=self.reader_urls,
            leader=self.leader,
            leader_url=self.leader_url,
            list_url=self.list_url,
        )


class StatusCheck:
    """The requests of one status check. `select_cluster` returns the cluster's ID, given the first responses."""

    def __init__(
        self, read: ReadFunction, scheduler: Scheduler, scope: Scope, select_cluster: Callable[[Responses], int]
    ) -> None:
        self._read = read
        self._scheduler = scheduler
        self._scope = scope
        self._select_cluster = select_cluster
        self._deadline = scheduler.now() + STATUS_CHECK_TIMEOUT
        #: 0 until the first responses have arrived.
        self._cluster_id = 0
        #: The Status response or the error of each URL.
        self._status_responses: Responses = {}
        #: The voters' MemberList responses, by URL.
        self._list_responses: dict[str, Any] = {}
        #: The Status request to each unconfirmed URL.
        self._background: dict[str, Future[Responses]] = {}

    def run(self) -> CheckResult:
        """
        Send the requests and return the result. Call it once.

        If no member list can be read, it raises a permanent error if there is one (rejected credentials or an invalid
        configuration), WrongCluster if only another cluster responds, and ClusterUnreachable otherwise. It also raises
        WrongCluster if separate clusters respond as one voter.
        """
        for url in self._scope.unconfirmed_urls:
            self._background[url] = in_background(partial(self._query_status, [url]), "etcd")
        first_responses = self._query_known_urls()
        self._cluster_id = self._select_cluster(first_responses)
        self._read_first_lists(first_responses)
        self._query_listed_members()
        return _evaluate(self._scope, self._cluster_id, self._status_responses, self._served_lists())

    def _query_known_urls(self) -> Responses:
        """Return the first Status responses. Wait for unconfirmed URLs only if no voter of the cluster responds."""
        responses = self._query_status([url for url in self._scope.known_urls if url not in self._background])
        voters_cluster_ids = [r.header.cluster_id for r in successful(responses).values() if not r.isLearner]
        if self._scope.cluster_id not in voters_cluster_ids:
            responses |= self._background_responses(wait_for_all=True)
        return responses

    def _read_first_lists(self, first_responses: Responses) -> None:
        """Read the member list from the voters that have responded so far. Raises if none of them serves one."""
        list_errors = self._read_lists(first_responses)
        if not self._list_responses:
            list_errors |= self._read_lists(self._background_responses(wait_for_all=True))
        if self._has_missed_election(list_errors):
            responsive_urls = list(successful(self._status_responses))
            list_errors = self._read_lists(self._query_status(responsive_urls))
        if not self._list_responses:
            raise self._explain_failure(list_errors)

    def _query_listed_members(self) -> None:
        """Query the members that the lists have revealed. If one does not respond, wait for the unconfirmed URLs."""
        scope = self._scope
        members = agreement.majority_member_list(self._served_lists())
        eligible = [m for m in members if m.id not in scope.avoid and m.id not in scope.zombie_ids]
        # Learners are queried (again) in this round, so that their status is always newer than the leader's. Otherwise
        # the writes in between would inflate their lag.
        pending = (url for m in eligible for url in m.client_urls if m.is_learner or url not in self._status_responses)
        urls = [url for url in dict.fromkeys(pending) if url not in scope.avoid]
        url_limit = max(_MIN_DISCOVERED_URLS, MAX_URLS - len(scope.known_urls))
        self._read_lists(self._query_status(urls[:url_limit]))

        # A learner that has not published its client URLs yet cannot respond anywhere.
        expected = [m for m in eligible if m.client_urls or not m.is_learner]
        statuses = _match(scope, members, self._status_responses).statuses
        is_member_missing = any(m.id not in statuses for m in expected)
        self._read_lists(self._background_responses(wait_for_all=is_member_missing))

    def _has_missed_election(self, list_errors: Responses) -> bool:
        """
        Return whether an election has finished since the Status requests, which may then name a dead leader.

        Either it has interrupted the reads of the member list, or they were served in a later term.
        """
        if not self._list_responses:
            return any(has_kind(error, Kind.LeaderChanged) for error in list_errors.values())
        term = max(response.raftTerm for response in successful(self._status_responses).values())
        return any(response.header.raft_term > term for response in self._list_responses.values())

    # ---- Requests ----

    def _query(self, urls: Iterable[str], method: str, request: Any) -> Responses:
        remaining = self._deadline - self._scheduler.now()
        return self._read(urls, method, request, max(0.0, min(REQUEST_TIMEOUT, remaining)))

    def _query_status(self, urls: Iterable[str]) -> Responses:
        return self._query(urls, "Status", STATUS_REQUEST)

    def _query_lists(self, urls: Iterable[str], request: Any) -> Responses:
        return identity.reject_other_clusters(self._query(urls, "MemberList", request), self._cluster_id)

    def _background_responses(self, *, wait_for_all: bool) -> Responses:
        """Return the Status responses from the unconfirmed URLs that have arrived, and are not recorded yet."""
        if wait_for_all:
            wait(self._background.values())
        arrived = {url: future.result()[url] for url, future in self._background.items() if future.done()}
        return {url: response for url, response in arrived.items() if url not in self._status_responses}

    def _record_statuses(self, responses: Responses) -> list[str]:
        """Record Status responses, and return the URLs of those that came from voters."""
        responses = identity.reject_other_clusters(responses, self._cluster_id)
        self._status_responses |= responses
        return [url for url, response in successful(responses).items() if not response.isLearner]

    def _read_lists(self, status_responses: Responses) -> Responses:
        """Record Status responses, and read a linearizable member list from each voter. Return the errors by URL."""
        voter_urls = self._record_statuses(status_responses)
        responses = self._query_lists(voter_urls, LINEARIZABLE_LIST_REQUEST)
        self._list_responses |= successful(responses)
        return failed(responses)

    def _served_lists(self) -> dict[str, ServedList]:
        return {
            url: ServedList(parsing.responder_id(response), parsing.read_members(response))
            for url, response in self._list_responses.items()
        }

    # ---- Failure ----

    def _explain_failure(self, list_errors: Responses) -> MemberflowError:
        """Explain why no member list was read: a permanent error, else quorum loss, else every endpoint's error."""
        for result in (*self._status_responses.values(), *list_errors.values()):
            if is_permanent(result):
                return result
        # With auth enabled, it is the request for a token that reveals another cluster.
        reached = [r for r in self._status_responses.values() if not has_kind(r, Kind.Unreachable)]
        if reached and all(isinstance(r, WrongCluster) and r.found_id for r in reached):
            return reached[0]
        return self._diagnose_quorum_loss(list_errors) or self._unreachable_error(list_errors)

    def _diagnose_quorum_loss(self, list_errors: Responses) -> ClusterUnreachable | None:
        """Return an error that names the missing voters, if a member's local list shows that there is no quorum."""
        local_lists = successful(self._query_lists(urls_without_quorum(list_errors), LOCAL_LIST_REQUEST))
        if not local_lists:
            return None
        members = parsing.read_members(next(iter(local_lists.values())))
        unqueried_urls = [url for m in members for url in m.client_urls if url not in self._status_responses]
        self._record_statuses(self._query_status(unqueried_urls[:MAX_URLS]))
        unresponsive = _match(self._scope, members, self._status_responses).unresponsive
        error = quorum_loss_error(members, unresponsive)
        if error:
            error.lacks_quorum = True
        return error

    def _unreachable_error(self, list_errors: Responses) -> ClusterUnreachable:
        responses = self._status_responses
        causes = [*map(str, failed(responses).values()), *describe_list_errors(list_errors)]
        error = ClusterUnreachable("; ".join(causes) or "no endpoint responded")
        error.no_member_responded = not successful(responses)
        # A member that accepted a connection and responded to Status within one timeout is close enough, so if its
        # linearizable read then times out, the cluster is at fault. Nor does latency cause a refused connection.
        may_be_latency = bool(responses) and all(map(is_timeout, responses.values()))
        if may_be_latency:
            error.hint = f"{error.hint}. {_LATENCY_HINT}"
        return error


def _evaluate(scope: Scope, cluster_id: int, responses: Responses, lists: Mapping[str, ServedList]) -> CheckResult:
    """
    Determine the leader and the authoritative member list, discarding the responses that have a refuted term.

    Raises ClusterUnreachable if that leaves no member list, and WrongCluster if separate clusters respond as one voter.
    """
    require_unique_voter_ids(_voters_at_endpoints(scope, lists))

    majority_list = agreement.majority_member_list(lists)
    voter_ids = {m.id for m in majority_list if not m.is_learner}
    statuses = _match(scope, majority_list, responses).statuses
    voter_statuses = {i: status for i, status in statuses.items() if i in voter_ids}

    refuted = agreement.find_refuted_terms(voter_statuses, len(voter_ids))
    reader_urls = tuple(url for url in lists if url not in refuted)
    if not reader_urls:
        raise ClusterUnreachable("the only member list came from a member whose raft term the other voters refute")
    trusted_statuses = [status for status in voter_statuses.values() if refuted.keys().isdisjoint(status.urls)]
    leader, term = agreement.agree_on_leader(trusted_statuses)

    from_leader = [url for url in reader_urls if lists[url].voter_id == leader]
    from_followers = [url for url in reader_urls if url not in from_leader]
    # These are kept because they can reveal another cluster with the same ID.
    from_refuted_members = [url for url in lists if url in refuted]
    result = CheckResult(
        scope=scope,
        cluster_id=cluster_id,
        leader=leader,
        term=term,
        responses={**responses, **refuted},
        lists={url: lists[url] for url in (*from_leader, *from_followers, *from_refuted_members)},
        reader_urls=reader_urls,
    )
    # Any server can claim the leader's ID in its response. So if the URL to which a mutation would be sent has served
    # a list, that one is authoritative.
    leader_url = result.leader_url
    if leader_url and leader_url in reader_urls:
        return replace(result, lists={leader_url: lists[leader_url], **result.lists})
    return result


def _voters_at_endpoints(scope: Scope, lists: Mapping[str, ServedList]) -> dict[str, Member]:
    """
    Return the voter at each configured endpoint, as it appears in its own member list.

    Other URLs must not fail a check: they may be forged, and only a check that succeeds makes the worker forget them.
    """
    configured = {url: served for url, served in lists.items() if url in scope.endpoints}
    return {url: m for url, served in configured.items() for m in served.members if m.id == served.voter_id}


def _match(scope: Scope, members: tuple[Member, ...], responses: Responses) -> Matches:
    return agreement.match_statuses_to_members(members, responses, scope.avoid, scope.endpoints)
