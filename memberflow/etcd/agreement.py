"""
Decides what to believe when etcd's responses disagree.

These functions determine the cluster's leader, its member list, and which member each response came from.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from memberflow.etcd.parsing import hex_id, read_status
from memberflow.membership.model.status import Member, MemberStatus, quorum, shared_client_urls
from memberflow.membership.reasons.errors import MemberflowError, RaftTermConflict
from memberflow.membership.reasons.escaping import sanitize_prose


def agree_on_leader(statuses: Iterable[MemberStatus]) -> tuple[str, int]:
    """
    Return the leader reported by the voters at the highest term, and that term.

    The leader ID is empty if those voters report no leader or are tied, or if at least as many voters report a
    different leader at an earlier term. Healthy members agree again once the election is over. A single faulty member
    cannot get its choice of leader accepted merely by reporting a higher term.
    """
    reports = list(statuses)
    term = max((s.term for s in reports), default=0)
    claims = Counter(s.leader for s in reports if s.term == term and s.leader)
    if not claims:
        return "", term
    (leader, votes), *others = claims.most_common(2)
    dissenting = sum(s.term < term and s.leader not in ("", leader) for s in reports)
    if dissenting >= votes or any(count == votes for _, count in others):
        return "", term
    return leader, term


def find_refuted_terms(statuses: Mapping[str, MemberStatus], voters: int) -> dict[str, RaftTermConflict]:
    """
    Return an error, by URL, for each voter that reports a term which the other voters refute.

    A leader is elected by a quorum, and each of those voters moves to the new term. So no leader can exist at a term if
    fewer than a quorum of the voters may have reached it. `voters` is the total number of voters.
    """
    errors: dict[str, RaftTermConflict] = {}
    for status in statuses.values():
        behind = sum(other.term < status.term for other in statuses.values())
        if voters - behind < quorum(voters):
            message = f"reports raft term {status.term}, but {behind} of {voters} voters are at earlier terms"
            errors |= {url: RaftTermConflict(f"{url} {message}") for url in status.urls}
    return errors


def majority_member_list(lists: Mapping[str, tuple[str, tuple[Member, ...]]]) -> tuple[Member, ...]:
    """Return the member list that most voters report, or the first on a tie. See `agree_on_members` for `lists`."""
    by_voter = dict(lists.values())
    counts = Counter(frozenset(_comparable(members)) for members in by_voter.values())
    return max((members for _, members in lists.values()), key=lambda members: counts[frozenset(_comparable(members))])


def agree_on_members(
    lists: Mapping[str, tuple[str, tuple[Member, ...]]],
    zombie_ids: Collection[str] = (),
    same_leader_ids: Collection[str] = (),
) -> tuple[tuple[Member, ...], tuple[str, ...]]:
    """
    Return the first member list (the leader's, if it responded), and a description of each list that differs.

    `lists` maps each URL to the ID of the member that responded and its member list. Zombie members are excluded from
    the comparison, as are names and client URLs, which a member publishes during startup. The members in
    `same_leader_ids` follow the same leader, so they belong to one cluster however much their lists differ.
    """
    (_, members), *_ = lists.values()
    reference = _comparable(members, zombie_ids)
    list_conflicts = [
        _describe_split_cluster(other)
        # Members change one at a time, so lists of the same cluster differ by at most one member.
        if len({m.id for m in other} ^ {m.id for m in members}) > 1 and member_id not in same_leader_ids
        else f"{member_id} lists {', '.join(sorted(_comparable(other, zombie_ids) ^ reference))}"
        for member_id, other in lists.values()
        if _comparable(other, zombie_ids) != reference
    ]
    conflicts = tuple(sorted(set(map(sanitize_prose, list_conflicts))))  # which also limits their length
    return tuple(replace(m, is_zombie=m.id in zombie_ids) for m in members), conflicts


def _describe_split_cluster(members: tuple[Member, ...]) -> str:
    labels = ", ".join(m.label for m in members)
    return f"another cluster with the same ID has the members {labels} (--force-new-cluster can cause this)"


def _comparable(members: tuple[Member, ...], zombie_ids: Collection[str] = ()) -> set[str]:
    return {
        f"{m.id} {'learner' if m.is_learner else 'voter'} {'+'.join(m.peer_urls)}"
        for m in members
        if m.id not in zombie_ids
    }


def owners_of(url: str, members: Collection[Member], endpoints: Collection[str]) -> set[str]:
    """
    Return the IDs of the members to which a response from `url` may be attributed.

    These are the members that advertise the URL. If none does, but the operator has listed it in `endpoints`, it may be
    an alias of any member, such as a DNS name, so all IDs are returned. For any other URL the result is empty: it was
    supplied by a caller, or its member has stopped advertising it, so its responses are not trusted.
    """
    return {m.id for m in members if url in m.client_urls} or {m.id for m in members if url in endpoints}


def match_statuses_to_members(
    members: tuple[Member, ...], responses: Mapping[str, Any], avoid: Collection[str], endpoints: Collection[str] = ()
) -> tuple[dict[str, MemberStatus], dict[str, str]]:
    """
    Match Status responses to members. Return the statuses, and the reason why each other member has none, by ID.

    A response is accepted only if the member that it names is one of the `owners_of` its URL. In each status, `urls`
    starts with the URLs that only this member advertises, and ends with those that several members advertise. Later
    requests use the first URL, because the others may belong to a load balancer and reach another member next time.
    """
    by_responder: dict[str, MemberStatus] = {}
    advertised_urls = {url for m in members for url in m.client_urls}
    shared_urls = shared_client_urls(members)
    for url, response in sorted(
        responses.items(), key=lambda item: (item[0] in shared_urls, item[0] not in advertised_urls)
    ):
        if isinstance(response, MemberflowError):
            continue
        member_id = hex_id(response.header.member_id)
        if member_id in owners_of(url, members, endpoints):
            first = by_responder.get(member_id) or read_status(response)
            by_responder[member_id] = replace(first, urls=(*first.urls, url))
    statuses = {m.id: by_responder[m.id] for m in members if m.id in by_responder and m.id not in avoid}
    unresponsive = {m.id: _unresponsive_reason(m, responses, avoid) for m in members if m.id not in statuses}
    return statuses, unresponsive


def _unresponsive_reason(member: Member, responses: Mapping[str, Any], avoid: Collection[str]) -> str:
    if member.id in avoid:
        return "not queried, because it is being removed"
    if not member.client_urls:
        return "has not published a client URL yet"
    return "; ".join(_describe_result(url, responses.get(url)) for url in member.client_urls)


def _describe_result(url: str, response: Any) -> str:
    if response is None:
        return f"{url} was not queried"
    if not isinstance(response, MemberflowError):
        return f"{url} responds as member {response.header.member_id:x}"
    return str(response)
