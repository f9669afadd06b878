"""The links between the members: how many voters may die, and who does not reach whom."""

from __future__ import annotations

from itertools import combinations
from urllib.parse import urlsplit

from memberflow.membership.model import ClusterStatus, Member
from memberflow.membership.names import host_port_of, is_loopback, is_unspecified
from memberflow.membership.verdicts import quorum

# With more live voters, the spare does not count links: it tries each set of voters that may die, 256 sets with nine.
_MOST = 9


def failure_tolerance(status: ClusterStatus) -> int:
    """
    How many voters may die, whichever they are, so that a voter that is left still reaches a quorum. -1: none does now.

    Two members are linked where one of them dials the other, or where that is not known: raft needs no more (tried).
    """
    live, needed = {m.id for m in status.live_voters}, quorum(len(status.voters))
    most = max(-1, len(live) - needed)
    reached = {i: {j for j in live if not _apart(status, i, j)} for i in live}
    if len(live) > _MOST or all(others == live for others in reached.values()):
        return most
    for dead in range(most + 1):
        for gone in map(set, combinations(live, dead)):
            if all(len(reached[i] - gone) < needed for i in live - gone):
                return dead - 1
    return most


def keeps_failure_tolerance(before: int, then: ClusterStatus, wanted: int = 1) -> bool:
    """Whether `wanted` voters may die after a change, or as many as `before`. Always False if the quorum is lost."""
    return failure_tolerance(then) >= max(0, min(wanted, before))


def describe_disconnected_peers(status: ClusterStatus) -> tuple[str, ...]:
    """A sentence for each two members that don't reach each other, and for each member that others can't dial."""
    here = sorted((m for m in status.members if m.id in status.statuses), key=lambda m: (m.name, m.id))
    told = [_tell_apart(one, other) for one, other in combinations(here, 2) if _apart(status, one.id, other.id)]
    for member in here:
        others = [m for m in here if (m.id, member.id) in status.disconnected and not _apart(status, m.id, member.id)]
        if others:
            told.append(_tell_undialled(member, others, by_all=len(others) == len(here) - 1))
    return tuple(told)


def _apart(status: ClusterStatus, one: str, other: str) -> bool:
    return (one, other) in status.disconnected and (other, one) in status.disconnected


def _tell_apart(one: Member, other: Member) -> str:
    places = [host_port_of(m.peer_urls[0]) or (m.peer_urls[0], 0) for m in (one, other)]
    hosts, ports = (" and ".join(dict.fromkeys(map(str, each))) for each in zip(*places, strict=True))
    names = f"{one.name or one.id} and {other.name or other.id}"
    return f"{names} don't reach each other: open port {ports} between {hosts}, both ways"


def _tell_undialled(member: Member, others: list[Member], *, by_all: bool) -> str:
    """The sentence for a member that others can't dial. It looks healthy, since it dials the others itself."""
    listed = urlsplit(member.peer_urls[0])
    told = (
        f"{' and '.join(m.name or m.id for m in others)} can't reach {member.name or member.id} at "
        f"{member.peer_urls[0]}, where it is listed: open that port"
    )
    if not by_all:
        return f"{told} for them"
    elsewhere = (url for url in member.client_urls if not is_loopback(url) and not is_unspecified(url))
    if member.is_learner:  # an update would make a voter of it in the lists alone (etcd#21694)
        return f"{told} or, if its address has changed, remove it and join it again"
    now = {urlsplit(url).netloc.rpartition(":")[0] for url in elsewhere} - {listed.netloc.rpartition(":")[0]}
    url = f"{listed.scheme}://{now.pop()}:{listed.port}" if len(now) == 1 else "URL"
    return f"{told} or, if its address has changed, `etcdctl member update {member.id} --peer-urls={url}`"
