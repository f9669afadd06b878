"""Reads etcd's answers: the leader, the valid member list, the identity of each member, and the silent members."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from email.utils import parsedate_to_datetime
from typing import Any

from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.errors import Contradicted, MemberflowError, WrongCluster
from memberflow.membership.model import Alarm, Member, MemberStatus, RaftProgress
from memberflow.membership.verdicts import quorum

# The text differs in white space between 3.6 and 3.7: "memberID:123  alarm:NOSPACE". Where etcd finds corrupt data and
# can't tell whose it is, the alarm has no ID (server/etcdserver/corrupt.go).
_ALARM = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(\w+)")
# In a page of 200 kB, a search that begins with plain text takes 0.2 ms. With ^ it takes 7 ms.
_IS_LEARNER = re.compile(rb"\netcd_server_is_learner ([01])\n")
_LINK = re.compile(rb'etcd_network_active_peers\{Local="([0-9a-f]+)",Remote="([0-9a-f]+)"\} (\d)')
_QUOTA = re.compile(rb"\netcd_server_quota_backend_bytes (\S+)")
_STARTED = re.compile(rb"\nprocess_start_time_seconds (\S+)")
_UNSENT = re.compile(rb'etcd_network_snapshot_send_failures\{To="([0-9a-f]+)"\} (\d+)')


def hex_id(number: int) -> str:
    return f"{number:x}" if number else ""


def read_member(row: rpc_pb2.Member) -> Member:
    return Member(
        id=hex_id(row.ID),
        name=row.name,
        peer_urls=tuple(sorted(row.peerURLs)),
        client_urls=tuple(sorted(row.clientURLs)),
        is_learner=row.isLearner,
    )


def read_members(answer: Any) -> tuple[Member, ...]:
    """The rows of a member list, in the order of their IDs."""
    return tuple(sorted((read_member(row) for row in answer.members), key=lambda m: int(m.id, 16)))


def read_status(answer: rpc_pb2.StatusResponse, urls: tuple[str, ...] = ()) -> MemberStatus:
    alarms = (_ALARM.match(text) for text in answer.errors)
    return MemberStatus(
        member_id=hex_id(answer.header.member_id),
        version=answer.version,
        leader=hex_id(answer.leader),
        term=answer.raftTerm,
        raft_index=answer.raftIndex,
        applied_index=answer.raftAppliedIndex,
        db_size=answer.dbSize,
        db_size_in_use=answer.dbSizeInUse,
        db_quota=answer.dbSizeQuota,
        is_learner=answer.isLearner,
        alarms=tuple(Alarm(hex_id(int(m[1] or 0)), m[2]) for m in alarms if m),
        downgrade=answer.downgradeInfo.targetVersion if answer.downgradeInfo.enabled else "",
        urls=urls,
    )


def read_progress(page: bytes) -> dict[str, RaftProgress]:
    """
    The leader's view of every member's log, from `raft.status` in its `GET /debug/vars` (etcd 3.4 and later).

    Empty when the page has another shape: it is optional evidence, never required. Other members show no logs.
    """
    try:
        rows = json.loads(page)["raft.status"]["progress"].items()
        return {str(key): RaftProgress(_uint64(row["match"]), str(row["state"])[:40]) for key, row in rows}
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return {}


def read_peer_list(page: bytes) -> frozenset[str]:
    """The IDs of the members in a member's `GET /members`, at its peer URL. Empty for any other page."""
    try:
        return frozenset(hex_id(_uint64(row["id"])) for row in json.loads(page))
    except (ValueError, KeyError, TypeError, RecursionError):
        return frozenset()


def read_is_learner(member_id: str, page: bytes) -> dict[str, bool]:
    """Whether a member is a learner, by its `GET /metrics`. Empty where the page does not say it."""
    found = _IS_LEARNER.search(page)
    return {member_id: found[1] == b"1"} if found else {}


def read_active_peers(member_id: str, page: bytes) -> set[str] | None:
    """
    The IDs of the members that a member dials, itself among them, by its `GET /metrics`. None: the page is not its own.

    A link that never came up has no line, and a link that broke has a 0. A link that a firewall cuts without a word
    keeps its 1 for one to three minutes, and that of a frozen member for longer.
    """
    rows = [(local.decode(), remote.decode(), up != b"0") for local, remote, up in _LINK.findall(page)]
    if not _IS_LEARNER.search(page) or any(local != member_id for local, _, _ in rows):
        return None
    return {member_id, *(remote for _, remote, up in rows if up)}


def read_quota(page: bytes) -> int:
    """A member's --quota-backend-bytes, by its `GET /metrics`. 0 where the page does not say it."""
    found = _QUOTA.search(page)
    return int(float(found[1])) if found else 0


def read_age(page: bytes, date: str) -> float | None:
    """
    Seconds for which a member runs, by its `GET /metrics` and the `Date` of that answer. None: they don't say it.

    Both stamps are of the member's own clock. The second one has whole seconds.
    """
    found = _STARTED.search(page)
    try:
        return parsedate_to_datetime(date).timestamp() - float(found[1]) if found else None
    except ValueError:
        return None


def read_failed_snapshot_sends(page: bytes) -> dict[str, int]:
    """How many snapshots for each member the leader failed to send, by its `GET /metrics`."""
    return {match[1].decode(): int(match[2]) for match in _UNSENT.finditer(page)}


def _uint64(value: object) -> int:
    """An unsigned 64-bit number, as raft has them. Raises ValueError for others: no lag could be computed from them."""
    number = int(str(value))
    if not 0 <= number < 2**64:
        raise ValueError(f"{number} is not a raft index")
    return number


def agree_on_leader(statuses: Iterable[MemberStatus]) -> tuple[str, int]:
    """
    The leader that the voters of the highest term know, and that term.

    No leader (an empty ID) when they know none or different leaders, or when as many voters know another leader of an
    earlier term. Between honest members this passes within an election. A member that lies is not believed.
    """
    answers = list(statuses)
    term = max((s.term for s in answers), default=0)
    claims = Counter(s.leader for s in answers if s.term == term and s.leader)
    if not claims:
        return "", term
    (leader, votes), *others = claims.most_common(2)
    against = sum(s.term < term and s.leader not in ("", leader) for s in answers)
    if against >= votes or any(count == votes for _, count in others):
        return "", term
    return leader, term


def refuted(statuses: Mapping[str, MemberStatus], voters: int) -> dict[str, Contradicted]:
    """
    An error, by URL, for each voter whose term the others refute.

    A term begins with the votes of a quorum. When too many voters are still at earlier terms, there was no quorum.
    """
    errors: dict[str, Contradicted] = {}
    for one in statuses.values():
        behind = sum(other.term < one.term for other in statuses.values())
        if voters - behind < quorum(voters):
            told = f"claims raft term {one.term}, and {behind} of {voters} voters are at earlier terms"
            errors |= {url: Contradicted(f"{url} {told}") for url in one.urls}
    return errors


def common_list(lists: Mapping[str, tuple[str, tuple[Member, ...]]]) -> tuple[Member, ...]:
    """The list that most voters give. On a tie the first. `lists`: as for `agree_on_members`."""
    by_voter = dict(lists.values())
    counts = Counter(frozenset(_shape(members)) for members in by_voter.values())
    return max((members for _, members in lists.values()), key=lambda members: counts[frozenset(_shape(members))])


def agree_on_members(
    lists: Mapping[str, tuple[str, tuple[Member, ...]]], left: Collection[str] = (), united: Collection[str] = ()
) -> tuple[tuple[Member, ...], tuple[str, ...]]:
    """
    The first list (the leader's, if it answered), and the voters whose lists differ.

    Names and client URLs are left out of the comparison: a member publishes them while it starts.
    `lists`: by URL, the member that answered and its list. `left`: members that were removed and may be listed again.
    `united`: members that follow one leader, so they are one cluster, however much their lists differ.
    """
    (_, members), *_ = lists.values()
    reference = _shape(members, left)
    list_conflicts = [
        _another_cluster(other)
        if len({m.id for m in other} ^ {m.id for m in members}) > 1 and who not in united  # one change at a time
        else f"{who} lists {', '.join(sorted(_shape(other, left) ^ reference))}"
        for who, other in lists.values()
        if _shape(other, left) != reference
    ]
    return tuple(replace(m, is_zombie=m.id in left) for m in members), tuple(sorted(set(list_conflicts)))


def _another_cluster(members: tuple[Member, ...]) -> str:
    named = ", ".join(m.label for m in members)
    return f"another cluster with the same ID has {named}: etcd's --force-new-cluster makes two of one"


def _shape(members: tuple[Member, ...], left: Collection[str] = ()) -> set[str]:
    return {
        f"{m.id} {'learner' if m.is_learner else 'voter'} {'+'.join(m.peer_urls)}" for m in members if m.id not in left
    }


def agree_on_cluster(answers: Mapping[str, Any], seeds: Collection[str], expected: str = "", known: int = 0) -> int:
    """
    The ID of the cluster that is looked at. 0 when none is expected and no configured endpoint answered.

    Raises WrongCluster when only clusters other than `expected` answered. When none is expected, raises WrongCluster
    when the configured endpoints belong to different clusters, and none of them is `known` from an earlier look.
    """
    told = {
        url: answer.header.cluster_id
        for url, answer in answers.items()
        if not isinstance(answer, MemberflowError) and answer.header.cluster_id and (expected or url in seeds)
    }
    found = set(told.values())
    if expected and (not found or int(expected, 16) in found):
        return int(expected, 16)
    if expected:
        raise WrongCluster(
            "; ".join(f"{url} answers for cluster {told[url]:x}, not for cluster {expected}" for url in told)
        )
    if len(found) > 1 and known not in found:
        raise _odd_endpoints(told)
    return known if known in found else next(iter(found), 0)


def _odd_endpoints(told: Mapping[str, int]) -> WrongCluster:
    """The error for endpoints of several clusters. It names those that most others contradict."""
    (common, most), (_, second), *_ = Counter(told.values()).most_common()
    odd = [url for url in told if told[url] != common or most == second]
    error = WrongCluster("; ".join(f"{url} answers for cluster {told[url]:x}" for url in odd))
    if most > second:
        error = WrongCluster(f"{error}, and the other endpoints for cluster {common:x}")
        error.hint = (
            f"take {' and '.join(odd)} out of `endpoints` in the clusters file: a removed member may run there anew"
        )
    return error


def of_cluster(answers: Mapping[str, Any], cluster_id: int) -> dict[str, Any]:
    """The same answers, but an answer from another cluster becomes a WrongCluster error: it is never evidence."""
    return {
        url: WrongCluster(_why_wrong(url, a.header.cluster_id))
        if not isinstance(a, MemberflowError) and a.header.cluster_id != cluster_id
        else a
        for url, a in answers.items()
    }


def _why_wrong(url: str, cluster_id: int) -> str:
    if cluster_id == 0:
        return f"{url} is a gRPC proxy and not a member: name the client URLs of the members themselves"
    return f"{url} answers for cluster {cluster_id:x}"


def identify(
    members: tuple[Member, ...], answers: Mapping[str, Any], avoid: Collection[str]
) -> tuple[dict[str, MemberStatus], dict[str, str]]:
    """
    The statuses of the members that answered as themselves, and the reason for the silence of each other member.

    An answer counts at a URL that the member advertises, and at a URL that no member advertises, such as a configured
    DNS name.
    """
    own: dict[str, MemberStatus] = {}
    advertised = {(url, m.id) for m in members for url in m.client_urls}
    taken = {url for url, _ in advertised}
    for url, a in answers.items():
        if isinstance(a, MemberflowError):
            continue
        who = hex_id(a.header.member_id)
        if (url, who) in advertised or url not in taken:
            own[who] = read_status(a, (*(own[who].urls if who in own else ()), url))
    statuses = {m.id: own[m.id] for m in members if m.id in own and m.id not in avoid}
    silent = {m.id: _why(m, answers, avoid) for m in members if m.id not in statuses}
    return statuses, silent


def _why(member: Member, answers: Mapping[str, Any], avoid: Collection[str]) -> str:
    if member.id in avoid:
        return "not asked, because it is being removed"
    if not member.client_urls:
        return "has published no client URL yet"
    return "; ".join(_what_came(url, answers.get(url)) for url in member.client_urls)


def _what_came(url: str, answer: Any) -> str:
    if answer is None:
        return f"{url} was not asked"
    if not isinstance(answer, MemberflowError):
        return f"{url} answers as member {answer.header.member_id:x}"
    return str(answer)
