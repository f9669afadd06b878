"""
Decides what to believe when etcd's responses disagree.

These functions determine the cluster's leader, its member list, and which member each response came from.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from memberflow.etcd.parsing import read_status, responder_id
from memberflow.membership.model.status import Member, MemberStatus, quorum, shared_client_urls
from memberflow.membership.reasons.errors import MemberflowError, RaftTermConflict
from memberflow.membership.reasons.escaping import sanitize_prose


class ServedList(NamedTuple):
    """A member list, and the voter that has served it."""

    voter_id: str
    members: tuple[Member, ...]


class Matches(NamedTuple):
    """The Status responses of a check, attributed to members. Each member is in one of the two mappings, by its ID."""

    statuses: dict[str, MemberStatus]
    #: The reason why a member has no status.
    unresponsive: dict[str, str]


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
    is_tied = any(count == votes for _, count in others)
    if is_tied or dissenting >= votes:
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


def majority_member_list(lists: Mapping[str, ServedList]) -> tuple[Member, ...]:
    """Return the member list that most voters report, or the first on a tie. `lists` is keyed by URL."""
    by_voter = {served.voter_id: served.members for served in lists.values()}  # one vote, however many URLs
    votes = Counter(_comparable(members) for members in by_voter.values())
    return max((served.members for served in lists.values()), key=lambda members: votes[_comparable(members)])


def agree_on_members(
    lists: Mapping[str, ServedList], zombie_ids: Collection[str] = (), same_leader_ids: Collection[str] = ()
) -> tuple[tuple[Member, ...], tuple[str, ...]]:
    """
    Return the first member list (the leader's, if it responded), and a description of each list that differs.

    `lists` is keyed by URL. Zombie members are excluded from the comparison, as are names and client URLs, which a
    member publishes during startup. The members in `same_leader_ids` follow the same leader, so they belong to one
    cluster however much their lists differ.
    """
    members = next(iter(lists.values())).members
    reference = _comparable(members, zombie_ids)
    conflicts = set()
    for other in lists.values():
        differences = _comparable(other.members, zombie_ids) ^ reference
        if not differences:
            continue
        # Members change one at a time, so lists of the same cluster differ by at most one member.
        unshared_ids = {m.id for m in other.members} ^ {m.id for m in members}
        if len(unshared_ids) > 1 and other.voter_id not in same_leader_ids:
            conflict = _describe_split_cluster(other.members)
        else:
            conflict = f"{other.voter_id} lists {', '.join(sorted(differences))}"
        conflicts.add(sanitize_prose(conflict))  # which also limits its length
    return tuple(replace(m, is_zombie=m.id in zombie_ids) for m in members), tuple(sorted(conflicts))


def _describe_split_cluster(members: tuple[Member, ...]) -> str:
    labels = ", ".join(m.label for m in members)
    return f"another cluster with the same ID has the members {labels} (--force-new-cluster can cause this)"


def _comparable(members: tuple[Member, ...], zombie_ids: Collection[str] = ()) -> frozenset[str]:
    return frozenset(
        f"{m.id} {'learner' if m.is_learner else 'voter'} {'+'.join(m.peer_urls)}"
        for m in members
        if m.id not in zombie_ids
    )


def owners_of(url: str, members: Collection[Member], endpoints: Collection[str]) -> set[str]:
    """
    Return the IDs of the members to which a response from `url` may be attributed.

    These are the members that advertise the URL. If none does, but the operator has listed it in `endpoints`, it may be
    an alias of any member, such as a DNS name, so all IDs are returned. For any other URL the result is empty: it was
    supplied by a caller, or its member has stopped advertising it, so its responses are not trusted.
    """
    if advertisers := {m.id for m in members if url in m.client_urls}:
        return advertisers
    return {m.id for m in members} if url in endpoints else set()


def match_statuses_to_members(
    members: tuple[Member, ...], responses: Mapping[str, Any], avoid: Collection[str], endpoints: Collection[str] = ()
) -> Matches:
    """
    Match Status responses to members.

    A response is accepted only if the member that it names is one of the `owners_of` its URL. In each status, `urls`
    starts with the URLs that only this member advertises, and ends with those that several members advertise. Later
    requests use the first URL, because the others may belong to a load balancer and reach another member next time.
    """
    by_responder: dict[str, MemberStatus] = {}
    for url in _most_specific_first(responses, members):
        response = responses[url]
        if isinstance(response, MemberflowError):
            continue
        member_id = responder_id(response)
        if member_id in owners_of(url, members, endpoints):
            first = by_responder.get(member_id) or read_status(response)
            by_responder[member_id] = replace(first, urls=(*first.urls, url))
    statuses = {m.id: by_responder[m.id] for m in members if m.id in by_responder and m.id not in avoid}
    unresponsive = {m.id: _unresponsive_reason(m, responses, avoid) for m in members if m.id not in statuses}
    return Matches(statuses, unresponsive)


def _most_specific_first(urls: Collection[str], members: tuple[Member, ...]) -> list[str]:
    advertised_urls = {url for m in members for url in m.client_urls}
    shared_urls = shared_client_urls(members)
    of_one_member = [url for url in urls if url in advertised_urls and url not in shared_urls]
    of_no_member = [url for url in urls if url not in advertised_urls]
    of_several_members = [url for url in urls if url in shared_urls]
    return [*of_one_member, *of_no_member, *of_several_members]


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
