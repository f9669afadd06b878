"""
One look at a cluster: it asks every member, and finds the members, the leader and the valid member list.

It never asks a learner for the list. It believes no answer from another cluster, or from another member than the
member that it asked. All its questions share one deadline.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any

from memberflow.etcd import parsing
from memberflow.etcd.rpc import MAX_URLS, Responses
from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.errors import ClusterUnreachable, InvalidConfiguration, MemberflowError
from memberflow.membership.etcd_errors import NO_ACCESS, Kind, has_kind
from memberflow.membership.model import ClusterStatus, Member
from memberflow.membership.quorum_loss import quorum_loss_error

# Seconds. A linearizable list without quorum would hang for etcd's own 7.
DEADLINE = 2.0

STATUS = rpc_pb2.StatusRequest()
LIST = rpc_pb2.MemberListRequest(linearizable=True)
#: A member's own list, which it also gives without a leader.
OWN_LIST = rpc_pb2.MemberListRequest()

# Of the causes that a person reads, those that a slow connection has, too.
_LATE = ("no answer in time", "nothing came", "timed out")

# Takes URLs, a method, a request and seconds. Returns the answer or the error of each URL.
Read = Callable[[Iterable[str], str, Any, float], Responses]


@dataclass(frozen=True)
class Topology:
    """Where the members of a cluster are, by the last look. Replaced as a whole."""

    #: 0: no look yet.
    cluster_id: int = 0
    #: The ID of the member at each client URL.
    owner: dict[str, str] = field(default_factory=dict)
    #: The client URLs that the voters advertise.
    voter_urls: tuple[str, ...] = ()
    #: Client URLs through which a linearizable list was read.
    readers: tuple[str, ...] = ()
    #: The leader's ID. Empty: none is known.
    leader: str = ""
    #: The URL at which the leader answered, or its advertised URL when it must not be asked. Empty: there is none.
    leader_url: str = ""

    def urls_of(self, known: Iterable[str], avoid: Collection[str]) -> list[str]:
        """The URLs among `known`, each once, without those that are in `avoid` or belong to a member in it."""
        return [url for url in dict.fromkeys(known) if url not in avoid and self.owner.get(url) not in avoid]


class StatusCheck:
    """
    One look, from the first question to the last answer.

    It asks the `known` URLs, then every member that they list. Voters come before learners, so that writes in between
    never overstate a lag. `agree` returns the ID of the cluster that gave the first answers. `left`: the IDs of members
    that have left and are still listed. They are not asked.
    Raises ClusterUnreachable when no list could be read or, if there is one, an error that will not go away by waiting.
    """

    def __init__(
        self,
        read: Read,
        known: list[str],
        avoid: Collection[str],
        until: float,
        agree: Callable[[Responses], int],
        left: Collection[str],
    ) -> None:
        self._read = read
        self._avoid = avoid
        self._left = left
        self._until = until
        #: The answer or the error of each URL to `Status`.
        self._answers: Responses = {}
        #: The lists of voters by URL.
        self._lists: dict[str, Any] = {}
        first = self._ask(known, "Status", STATUS)
        self.cluster_id = agree(first)
        unread = self._read_lists(self._note(first))
        if not self._lists and any(has_kind(error, Kind.LeaderChanged) for error in unread.values()):
            # These reads met an election. It is over now.
            unread = self._read_lists(self._note(self._ask(known, "Status", STATUS)))
        if not self._lists:
            raise self._why_no_list(unread)
        listed = parsing.common_list(self._listed())
        # Learners always come after the leader.
        others = [m for m in listed if m.id not in avoid and m.id not in left]
        unasked = {url: m for m in others for url in m.client_urls if m.is_learner or url not in known}
        urls = [url for url in unasked if url not in avoid][: max(8, MAX_URLS - len(known))]
        self._read_lists(self._note(self._ask(urls, "Status", STATUS)))
        self._judge()

    @property
    def listed(self) -> frozenset[str]:
        """The IDs of all members that any voter lists."""
        return frozenset(m.id for _, members in self._ordered.values() for m in members)

    def status(self, left: Collection[str] = ()) -> ClusterStatus:
        """
        The result, without the numbers that do not come from etcd's gRPC answers.

        `left`: the IDs of members that have left and are still listed.
        """
        united = {i for i, own in self.statuses.items() if (own.leader, own.term) == (self.leader, self.term)}
        members, list_conflicts = parsing.agree_on_members(self._ordered, left, united)
        return ClusterStatus(
            cluster_id=parsing.hex_id(self.cluster_id),
            leader=self.leader,
            term=self.term,
            members=members,
            statuses=self.statuses,
            unresponsive=self.unresponsive,
            readers=tuple(sorted({who for who, _ in self._listed().values()})),
            list_conflicts=list_conflicts,
        )

    def topology(self) -> Topology:
        """Where to send the next calls."""
        owner = {url: parsing.hex_id(a.header.member_id) for url, a in successful(self._answers).items()}
        members = [m for m in self.members if m.id not in self._left]
        owner |= {url: m.id for m in members for url in m.client_urls}
        return Topology(
            cluster_id=self.cluster_id,
            owner=owner,
            voter_urls=tuple(url for m in members if not m.is_learner for url in m.client_urls)[:MAX_URLS],
            readers=tuple(self._lists),
            leader=self.leader,
            leader_url=next(iter(self._leader_urls()), ""),
        )

    def _ask(self, urls: Iterable[str], method: str, request: Any) -> Responses:
        return self._read(urls, method, request, max(0.0, min(DEADLINE, self._until - time.monotonic())))

    def _note(self, statuses: Responses) -> list[str]:
        """Takes these statuses, and returns the URLs of the voters among them."""
        told = parsing.of_cluster(statuses, self.cluster_id)
        self._answers |= told
        return [url for url, a in successful(told).items() if not a.isLearner]

    def _read_lists(self, urls: Iterable[str]) -> Responses:
        """Reads the lists of these voters. Returns the errors of voters that gave none."""
        lists = parsing.of_cluster(self._ask(urls, "MemberList", LIST), self.cluster_id)
        self._lists |= successful(lists)
        return {url: error for url, error in lists.items() if isinstance(error, MemberflowError)}

    def _why_no_list(self, unread: Responses) -> MemberflowError:
        """An error that will not go away by waiting, if there is one. Otherwise the lack of a quorum, or all causes."""
        errors = [a for a in (*self._answers.values(), *unread.values()) if isinstance(a, MemberflowError)]
        if refused := next((e for e in errors if has_kind(e, *NO_ACCESS) or isinstance(e, InvalidConfiguration)), None):
            return refused
        mute = [url for url, error in unread.items() if has_kind(error, Kind.DeadlineExceeded, Kind.NoLeader)]
        if own := successful(parsing.of_cluster(self._ask(mute, "MemberList", OWN_LIST), self.cluster_id)):
            members = parsing.read_members(next(iter(own.values())))
            urls = [url for m in members for url in m.client_urls if url not in self._answers]
            self._note(self._ask(urls[:MAX_URLS], "Status", STATUS))
            _, silent = parsing.identify(members, self._answers, self._avoid)
            if error := quorum_loss_error(members, silent):
                return error
        told = [str(a) for a in self._answers.values() if isinstance(a, MemberflowError)]
        error = ClusterUnreachable("; ".join([*told, *describe_failures(unread)]) or "no endpoint answered")
        if any(text in str(each) for each in errors for text in _LATE):
            error.hint += ". A worker must be near them: a round trip of 0.4 s is too long"
        return error

    def _judge(self) -> None:
        """Finds leader, list and identities. An answer that the other voters refute is an error from here on."""
        listed = self._listed()
        common = parsing.common_list(listed)
        voters = {m.id for m in common if not m.is_learner}
        own, _ = parsing.identify(common, self._answers, self._avoid)
        told = {who: status for who, status in own.items() if who in voters}
        for url, error in parsing.refuted(told, len(voters)).items():
            self._answers[url] = error
            self._lists.pop(url, None)
        if not self._lists:
            raise ClusterUnreachable("only a member whose term the others refute gave a member list")
        believed = [s for s in told.values() if not any(isinstance(self._answers[u], MemberflowError) for u in s.urls)]
        self.leader, self.term = parsing.agree_on_leader(believed)
        # The leader's list first, and those of refuted members last: they show another cluster with the same ID.
        ordered = sorted(listed.items(), key=lambda item: (item[0] not in self._lists, item[1][0] != self.leader))
        self._ordered = dict(ordered)
        self.members = ordered[0][1][1]
        self.statuses, self.unresponsive = parsing.identify(self.members, self._answers, self._avoid)

    def _listed(self) -> dict[str, tuple[str, tuple[Member, ...]]]:
        """The member that answered at each URL, and its list."""
        return {url: (parsing.hex_id(a.header.member_id), parsing.read_members(a)) for url, a in self._lists.items()}

    def _leader_urls(self) -> tuple[str, ...]:
        """The URLs at which the leader answered. Advertised URLs come first: another name may change its member."""
        leader = next((m for m in self.members if m.id == self.leader), None)
        advertised = leader.client_urls if leader else ()
        # A leader that is being removed is not looked at. It must still commit and hand over its leadership.
        if self.leader in self._avoid:
            return advertised
        own = self.statuses.get(self.leader)
        return tuple(sorted(own.urls, key=lambda url: url not in advertised)) if own else ()


def successful(answers: Responses) -> dict[str, Any]:
    """The answers that are no errors."""
    return {url: a for url, a in answers.items() if not isinstance(a, MemberflowError)}


def describe_failures(unread: Responses) -> list[str]:
    """Why no list could be read through these URLs, for a person."""
    mute = [url for url, error in unread.items() if has_kind(error, Kind.DeadlineExceeded, Kind.NoLeader)]
    told = [str(error) for url, error in unread.items() if url not in mute]
    return told + ([f"no linearizable read through {', '.join(mute)}: is there a quorum?"] if mute else [])
