"""
Evidence from the members' HTTP pages, `/metrics` and `/debug/vars`.

A page may be unavailable, so nothing here raises. What could not be read stays unknown in the returned status.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from memberflow.etcd import parsing
from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.transport.rpc import PAGE_TIMEOUT, Page, RpcClient
from memberflow.membership.model.status import BlockedBy, ClusterStatus, Connectivity, Member, State
from memberflow.membership.model.versions import may_list_learner_as_voter

METRICS = "/metrics"
DEBUG_VARS = "/debug/vars"


class _RoleKey(NamedTuple):
    """The URLs are part of the key, so that a value from a forged URL does not apply to the real member."""

    member_id: str
    client_urls: tuple[str, ...]


class Pages:
    """Reads the pages of one cluster's members. Thread-safe: its cache is changed one entry at a time."""

    def __init__(self, rpc: RpcClient, scheduler: Scheduler) -> None:
        self._rpc = rpc
        self._scheduler = scheduler
        #: The last value of `etcd_server_is_learner`. False is final, because a voter is never demoted.
        self._is_learner: dict[_RoleKey, bool] = {}

    def read(self, url: str | None, path: str) -> Page:
        """GET `path` from a member. The page is empty if it is unavailable, or if there is no URL."""
        return self._rpc.page(url, path, PAGE_TIMEOUT) if url else Page()

    def _read_all(self, status: ClusterStatus, member_ids: Iterable[str], path: str) -> dict[str, Page]:
        """GET `path` from these responsive members concurrently, and return the pages by member ID."""
        urls = {i: status.statuses[i].urls[0] for i in member_ids}
        pages = self._scheduler.gather(partial(self.read, url, path) for url in urls.values())
        return dict(zip(urls, pages, strict=True))

    def with_roles_and_quotas(self, status: ClusterStatus) -> ClusterStatus:
        """
        Return `status` with each member's role in raft, and the backend quota of each responsive learner.

        Status includes the quota only since etcd 3.6. It is read as soon as a learner responds, because one that is too
        small stops the whole cluster. The pages are read together, so that hanging ones cost a single timeout.
        """
        doubtful_voters = self._voters_with_doubtful_role(status)
        without_quota = {i for i, member_status in status.statuses.items() if not member_status.db_quota}
        member_ids = [m.id for m in doubtful_voters if m.id in status.statuses]
        member_ids += [m.id for m in status.learners if m.id in without_quota]
        pages = self._read_all(status, member_ids, METRICS)

        status = self._with_raft_roles(status, doubtful_voters, pages)
        learner_pages = {m.id: pages[m.id] for m in status.learners if m.id in pages}
        return with_page_timeouts(_with_quotas(status, learner_pages), learner_pages)

    def _voters_with_doubtful_role(self, status: ClusterStatus) -> list[Member]:
        """After a `member update`, some versions report a learner as a voter in MemberList and Status (etcd#21694)."""
        if not any(may_list_learner_as_voter(member_status.version) for member_status in status.statuses.values()):
            return []
        return [m for m in status.voters if self._is_learner.get(_RoleKey(m.id, m.client_urls)) is not False]

    def _with_raft_roles(self, status: ClusterStatus, voters: list[Member], pages: Mapping[str, Page]) -> ClusterStatus:
        """
        Return `status` with the learner flags of these listed voters corrected to match raft.

        A member's `etcd_server_is_learner` metric follows raft. If it has never been read, the member list is used.
        """
        learner_ids = {m.id for m in voters if self._is_learner_in_raft(m, pages.get(m.id, Page()))}
        members = tuple(replace(m, is_learner=m.is_learner or m.id in learner_ids) for m in status.members)
        statuses = {i: replace(s, is_learner=s.is_learner or i in learner_ids) for i, s in status.statuses.items()}
        return replace(status, members=members, statuses=statuses)

    def _is_learner_in_raft(self, member: Member, page: Page) -> bool:
        key = _RoleKey(member.id, member.client_urls)
        is_learner = parsing.read_is_learner(page.body)
        if is_learner is not None:
            self._is_learner[key] = is_learner
        return self._is_learner.get(key, False)

    def with_peer_connectivity(self, status: ClusterStatus, first: Collection[str]) -> ClusterStatus:
        """See `Etcd.with_peer_connectivity`."""
        if first_ids := status.statuses.keys() & first:
            partial_status = self._with_connectivity_of(status, first_ids)
            if not _lacks_a_connection(status, partial_status.connectivity):
                return partial_status
        return self._with_connectivity_of(status, status.statuses)

    def _with_connectivity_of(self, status: ClusterStatus, member_ids: Iterable[str]) -> ClusterStatus:
        pages = self._read_all(status, member_ids, METRICS)
        status = _with_quotas(status, pages)
        status = with_page_timeouts(status, pages)
        return replace(status, connectivity=_read_connectivity(status, pages))

    def with_command_lines(self, status: ClusterStatus, only: Collection[str]) -> ClusterStatus:
        """See `Etcd.with_command_lines`."""
        member_ids = status.statuses.keys() & only if only else status.statuses
        pages = self._read_all(status, member_ids, DEBUG_VARS)
        status = with_page_timeouts(status, pages)
        forcing = (i for i, page in pages.items() if parsing.read_forces_new_cluster(page.body))
        return replace(status, forcing_new_cluster=tuple(sorted(forcing)))

    def with_defragmentations(self, status: ClusterStatus) -> ClusterStatus:
        """Return `status` with those voters marked as defragmenting that the health check has taken for stalled."""
        assert status.health
        stalled = [m.id for m in status.voters_in(State.STALLED) if m.id in status.statuses]
        pages = self._read_all(status, stalled, METRICS)
        causes = {i: parsing.read_blocked_by(page.body) for i, page in pages.items()}
        defragmenting = {i: cause for i, cause in causes.items() if cause is BlockedBy.DEFRAGMENTATION}
        health = replace(status.health, stalled=tuple(i for i in status.health.stalled if i not in defragmenting))
        return replace(status, health=health, blocked={**status.blocked, **defragmenting})


def with_page_timeouts(status: ClusterStatus, pages: Mapping[str, Page]) -> ClusterStatus:
    """Return `status` with the members added whose page has timed out. `pages` is keyed by member ID."""
    timed_out = [i for i, page in pages.items() if page.timed_out]
    return replace(status, page_timeouts=tuple(sorted({*status.page_timeouts, *timed_out})))


def _with_quotas(status: ClusterStatus, metrics: Mapping[str, Page]) -> ClusterStatus:
    """Return `status` with missing backend quotas filled in from `metrics`, which is keyed by member ID."""
    quotas = {i: parsing.read_quota(page.body) for i, page in metrics.items()}
    statuses = {i: replace(s, db_quota=s.db_quota or quotas.get(i, 0)) for i, s in status.statuses.items()}
    return replace(status, statuses=statuses)


def _read_connectivity(status: ClusterStatus, metrics: Mapping[str, Page]) -> Connectivity:
    """Return what these members' `/metrics` show. `metrics` is keyed by member ID."""
    voter_ids = {m.id for m in status.voters}
    learner_ids = {m.id for m in status.learners}
    expected_peer_ids = voter_ids | status.statuses.keys()
    follower_ids = voter_ids - {status.leader}

    disconnected: list[tuple[str, str]] = []
    dialed: list[tuple[str, str]] = []
    without_metrics = []
    uptimes = {}
    watchers = {}
    for member_id, page in metrics.items():
        active_peer_ids = parsing.read_active_peers(member_id, page.body)
        if active_peer_ids is None:
            without_metrics.append(member_id)
        else:
            disconnected += [(member_id, peer_id) for peer_id in expected_peer_ids - active_peer_ids]
        if member_id in learner_ids:
            dialed += [(follower_id, member_id) for follower_id in follower_ids & parsing.read_recipients(page.body)]
        uptime = parsing.read_uptime(page.body, page.date)
        if uptime is not None:
            uptimes[member_id] = uptime
        if count := parsing.read_watchers(page.body):
            watchers[member_id] = count
    return Connectivity(
        disconnected=tuple(sorted(disconnected)),
        without_metrics=tuple(without_metrics),
        uptimes=uptimes,
        watchers=watchers,
        dialed=tuple(sorted(dialed)),
    )


def _lacks_a_connection(status: ClusterStatus, connectivity: Connectivity | None) -> bool:
    """Return whether a member's connections are unknown, or it is disconnected from a peer that is not down."""
    if connectivity is None or connectivity.without_metrics:
        return True
    down_ids = {m.id for m in status.voters_in(State.DOWN)}
    return any(peer_id not in down_ids for _, peer_id in connectivity.disconnected)
