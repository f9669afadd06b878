"""The judgements of a join."""

from __future__ import annotations

from dataclasses import replace

from memberflow.membership.errors import MemberflowError
from memberflow.membership.etcd_errors import Kind, has_kind
from memberflow.membership.failure_tolerance import (
    describe_disconnected_peers,
    failure_tolerance,
    keeps_failure_tolerance,
)
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus, Member, Phase
from memberflow.membership.names import host_port_of, is_loopback, is_same_host
from memberflow.membership.verdicts import (
    Done,
    Ready,
    Refuse,
    StepContext,
    Verdict,
    Wait,
    became_voter,
    describe_unhealthy_voters,
    foreign_learners,
    hint_for_foreign_learner,
    quorum,
    refuse_zombie,
    version_of,
    wait_if_unstable,
)

# A learner that lacks at most so many raft entries has caught up. A distant one in a busy cluster is always a few
# hundred behind. Of a short log it may lack a tenth: etcd itself promotes no learner that lacks more.
MAX_LAG = 1_000
# The leader's view of a member that has not started, by the name that raft has for it.
_LEADER = {
    "StateProbe": "the leader gets no answer from it",
    "StateSnapshot": "the leader sends it a snapshot",
    "StateReplicate": "the leader reaches it",
}


# Measured: 3.7 reads no log that 3.5 has written. A snapshot takes its place.
_OLD_LOG = (
    "`unmarshal should never fail` is etcd 3.7, which can't read the log of 3.5 that the voters have: start each voter "
    "once with --snapshot-count=1, and once without"
)


def evaluate_add(status: ClusterStatus, context: StepContext) -> Verdict:
    """
    May the learner be added? Done when there is a member with one of these peer URLs and no other machine's name.

    A member that this change has added is known by its ID. It is never added twice.
    """
    if context.member_id:
        return Done(context.member_id) if status.member(context.member_id) else _removed_by_others(context)
    if refused := evaluate_peer_urls(status, context):
        return refused
    found = status.with_peer_urls(context.peer_urls)
    if context.was_added and len(found) == 1 and found[0].is_learner:
        return Done(found[0].id)
    if others := [m for m in found if m.name and not is_same_host(m.name, context.name)] or found[1:]:
        taken = sorted(set(others[0].peer_urls) & set(context.peer_urls))
        return Refuse(
            f"peer URL {', '.join(taken)} belongs to member {others[0].label}",
            "give the new member a peer URL of its own. On the same machine, reinstalled, `replace` the old member",
            Failure.PEER_URL_CONFLICT,
        )
    if found:
        return Done(found[0].id)
    used = {url for m in (*status.voters, *status.learners) for url in m.peer_urls} | set(context.peer_urls)
    for member in status.members:
        if member.is_zombie and (twice := used & set(member.peer_urls)):
            return refuse_zombie(member, f"Its peer URL {min(twice)} can't be listed twice: no new member could start")
        if member.name == context.name and not member.is_zombie:
            return Refuse(
                f"the name {context.name} belongs to member {member.label} at {', '.join(member.peer_urls)}",
                "if it is that member, write its peer URL as etcd does. Otherwise choose another name, or `replace` it",
                Failure.NAME_CONFLICT,
            )
    return evaluate_supported(status) or _judge_slot(status, context)


def evaluate_version(status: ClusterStatus) -> Refuse | None:
    """Refuses servers older than 3.5, for every kind of change."""
    for answer in status.statuses.values():
        if version_of(answer.version) < (3, 5):
            return Refuse(
                f"member {answer.member_id} runs etcd {answer.version}, and 3.5 is the oldest supported version",
                "upgrade etcd: 3.4 is end of life and ignores linearizable member lists",
                Failure.UNSUPPORTED_VERSION,
            )
    return None


def evaluate_supported(status: ClusterStatus) -> Refuse | None:
    """Refuses servers older than 3.5, clusters with corrupt data, and downgrades: waiting would not help."""
    if refused := evaluate_version(status):
        return refused
    if target := next((own.downgrade for own in status.statuses.values() if own.downgrade), ""):
        return Refuse(
            f"a downgrade to etcd {target} is enabled, and no new member can start meanwhile",
            "finish it, or end it with `etcdctl downgrade cancel`",
            Failure.UNSUPPORTED_VERSION,
        )
    if corrupt := status.corrupt:
        return Refuse(
            f"a CORRUPT alarm is active on {', '.join(corrupt)}",
            "remove that member (`etcdctl endpoint hashkv --cluster` shows which it is), then `etcdctl alarm disarm`",
            Failure.CORRUPT_ALARM,
        )
    return None


def _judge_slot(status: ClusterStatus, context: StepContext) -> Verdict:
    old = next((m for m in status.down_voters if m.id == context.old_member_id), None)
    if old and status.leader and not context.was_added:  # an add that was sent may still take effect
        return Refuse(f"{old.label} is down, so it leaves first", code=Failure.ORDER_IMPOSSIBLE)
    if others := foreign_learners(status.members, context.policy):
        other = others[0]
        taken = f"learner {other.label} at {', '.join(other.peer_urls)} takes the learner slot"
        return Wait(
            f"{taken}. If no change joins it: {hint_for_foreign_learner(context.cluster, status, other)}",
            foreign=other.id,
        )
    if not_now := wait_if_unstable(status):
        return not_now
    # etcd's strict check before an add. It counts members that left and are listed again, as voters that are down.
    # Servers before 3.5.30 and 3.6.11 want every voter.
    left = [m for m in status.members if m.is_zombie and not m.is_learner]
    listed = len(status.voters) + len(left)
    version = version_of(status.statuses[status.leader].version)
    wants_all = version < (3, 5, 30) or (3, 6) <= version < (3, 6, 11)
    needed = listed if wants_all or listed < 2 else quorum(listed + 1)
    if left and len(status.voters) < needed:
        return refuse_zombie(
            left[0], "It has no vote, but etcd counts it as a silent voter, and refuses to add a member"
        )
    if len(status.live_voters) < needed:
        return Wait(f"etcd refuses an add while {describe_unhealthy_voters(status)}")
    if sum((status.leader, m.id) not in status.disconnected for m in status.live_voters) < needed:
        return Wait(f"etcd refuses an add while {'; '.join(describe_disconnected_peers(status))}", stuck=True)
    return Ready()


def evaluate_sync(status: ClusterStatus, context: StepContext) -> Verdict:
    """Has the learner caught up, by the leader's view and its own status?"""
    member = status.member(context.member_id)
    if member is None:
        return _removed_by_others(context)
    if member.was_promoted:
        return Done()
    if not_now := wait_if_unstable(status):
        return not_now
    phase = sync_phase(status, member)
    own = status.statuses.get(member.id)
    if phase == "not started":
        may_die = max(0, failure_tolerance(status))
        voter = f": it was added as a voter, so until it starts {may_die or 'none'} may die"
        return Wait(f"member {context.name} has not started{'' if member.is_learner else voter}", phase=phase)
    if phase == "receiving snapshot":
        return Wait("the learner receives a snapshot", phase=phase)
    if own is None:
        return Wait(f"the learner does not answer: {status.unresponsive_reason(member.id)}", phase=phase)
    if not own.is_learner:
        return Wait("the learner has not applied its own add yet", phase=phase)
    raft = status.progress.get(member.id)
    if raft is not None and raft.state != "StateReplicate":
        return Wait(f"the leader does not replicate to the learner ({raft.state})", phase=phase)
    behind = status.lag(member.id) or 0
    if behind > min(MAX_LAG, status.statuses[status.leader].raft_index // 10):
        return Wait(f"the learner is {behind} raft entries behind", phase=phase)
    return Done()


def diagnose_not_started(
    status: ClusterStatus, context: StepContext, answer: str | MemberflowError, issuers: tuple[str, str] = ("", "")
) -> str:
    """
    The evidence why a member that was added has not started, and the next thing to check.

    `answer`: the ID of the cluster that answers at its peer URLs, or why none does. `issuers`: of its peer certificate,
    and of that of a voter. Empty: there is none.
    """
    values = f"`memberflow env {context.cluster} {context.name}`"
    raft = status.progress.get(context.member_id)
    seen = _LEADER.get(raft.state, f"the leader has it in {raft.state}") if raft else "the leader does not show it"
    own, others = issuers
    if own != others and others:
        return (
            f"its peer certificate was issued by {own}, and those of the voters by {others}: give it one of that "
            "authority, and start it again"
        )
    if has_kind(answer, Kind.Guarded):
        return (
            f"a server is at its peer URL, and {seen}. It is most likely a cluster of its own, started without the "
            f"values of {values}: empty its data directory, and start it with them. Otherwise, can the voters reach "
            "this URL, and do they trust its certificate?"
        )
    if isinstance(answer, MemberflowError):
        often = ", often a peer certificate that the voters refuse" if context.peer_urls[0].startswith("https:") else ""
        if any(own.version.startswith("3.6.") for own in status.statuses.values()):
            often += f". {_OLD_LOG}"
        return (
            f"{answer}, and {seen}: is etcd running there? Start it with the values of {values} and an empty data "
            f"directory. If it ends at once, its log says why{often}"
        )
    if answer != status.cluster_id:
        return (
            f"another cluster ({answer}) answers at its peer URL, so it was started without its values or with "
            f"old data: empty its data directory, and start it with the values of {values}"
        )
    return (
        f"it answers this worker at its peer URL, and {seen}: can the voters reach this URL, and do they trust its "
        "certificate?"
    )


def sync_phase(status: ClusterStatus, member: Member) -> Phase:
    """The phase of a learner, by the leader's view where that is known."""
    raft = status.progress.get(member.id)
    own = status.statuses.get(member.id)
    if raft is not None and raft.state == "StateSnapshot":
        return "receiving snapshot"
    if own is None and not member.name and (raft is None or raft.match == 0):
        return "not started"
    return "replicating" if raft or own else "unknown"


def evaluate_promote(status: ClusterStatus, context: StepContext) -> Verdict:
    """
    May the learner become a voter?

    Only when the learner itself has just answered: etcd compares log positions, and would promote a frozen or dead one.
    """
    synced = evaluate_sync(status, context)
    member = status.member(context.member_id)
    if not isinstance(synced, Done) or member is None or member.was_promoted:
        return synced
    if member.id in status.just_started:
        return Wait(f"it is not known yet if the voters reach the learner at {', '.join(member.peer_urls)}")
    then, before = status.with_voter(member.id), failure_tolerance(status)
    # It may dial the voters itself, so that raft goes on. But where none dials it, no snapshot would ever reach it, and
    # etcd would refuse the next add.
    is_dialled = any((voter.id, member.id) not in status.disconnected for voter in status.live_voters)
    if is_dialled and keeps_failure_tolerance(before, then):
        return Ready()
    if keeps_failure_tolerance(before, replace(then, disconnected=())):
        return Wait("; ".join(describe_disconnected_peers(status)), phase="caught up", stuck=True)
    alive = f"{len(then.voters)} voters with {len(then.live_voters)} alive"
    return Wait(
        f"after the promote {alive} would spare {failure_tolerance(then)}: {describe_unhealthy_voters(status)}",
        phase="caught up",
    )


def evaluate_promotion_verified(status: ClusterStatus, context: StepContext) -> Verdict:
    """Do the voters and the member itself say that it is a voter?"""
    member = status.member(context.member_id)
    if member is None:
        return _removed_by_others(context)
    if member.is_learner or status.list_conflicts:
        return Wait("not every voter's list says voter yet")
    own = status.statuses.get(member.id)
    if own is None:
        return Wait(f"the new voter does not answer: {status.unresponsive_reason(member.id)}")
    if own.is_learner:
        return Wait("the lists say voter, the member itself says learner")
    if member.id not in status.readers:
        return Wait("no linearizable read went through the new voter yet")
    return Done()


def contradicts(status: ClusterStatus, context: StepContext) -> bool:
    """Whether all lists say voter while the member itself says learner (etcd#18347)."""
    member, own = status.member(context.member_id), status.statuses.get(context.member_id)
    return bool(member and own and not member.is_learner and not status.list_conflicts and own.is_learner)


def evaluate_rollback(status: ClusterStatus, context: StepContext) -> Verdict:
    """
    May our learner be removed? Done when it is gone. A voter is never removed by a rollback.

    Some versions list a learner as a voter (etcd#21694). Until the leader has heard from it, it has not been promoted.
    """
    member = status.member(context.member_id)
    if member is None or member.is_zombie:
        return Done()
    if member.was_promoted:
        return became_voter(member)
    if not_now := wait_if_unstable(status):
        return not_now
    is_unheard = member.id in status.progress and sync_phase(status, member) == "not started"
    if not (member.is_learner or is_unheard):
        return Wait(f"member {member.id} is listed as a voter, and it is not known if it has started")
    return Ready()


def _removed_by_others(context: StepContext) -> Refuse:
    return Refuse(
        f"member {context.name} ({context.member_id}) is no longer in the member list, but not by this change",
        "run the same join again to add it anew, with an empty data directory",
        Failure.REMOVED_BY_OTHERS,
    )


# ---- the new member's peer URLs: no other member's host and port, and as safe as the voters' own ----


def evaluate_peer_urls(status: ClusterStatus, context: StepContext) -> Refuse | None:
    """Refuses peer URLs at which the cluster's data would be unprotected, or the new member could never start."""
    if any(set(m.peer_urls) & set(context.peer_urls) for m in status.voters):
        return None  # The new member is in already, or another member has the URL: that is judged elsewhere.
    return _judge_scheme(status, context) or _judge_place(status, context)


def _judge_scheme(status: ClusterStatus, context: StepContext) -> Refuse | None:
    """
    Refuses a new member whose scheme differs from the voters' peer URLs.

    Over http the voters would send it every key and value unencrypted, and ask for no certificate. Where the voters
    have both schemes, as during a change to TLS, the new member has https.
    """
    secure = any(url.startswith("https:") for m in status.voters for url in m.peer_urls)
    wrong = [url for url in context.peer_urls if url.startswith("https:") != secure]
    if not status.voters or not wrong:
        return None
    scheme = "https" if secure else "http"
    others = ". Over http, any machine at that address would get all data of the cluster" if secure else ""
    return Refuse(
        f"peer URL {wrong[0]} is not {scheme}, as the voters' peer URLs are{others}",
        f"give the new member a peer URL that begins with {scheme}://",
        Failure.INSECURE_PEER_URL,
    )


def _judge_place(status: ClusterStatus, context: StepContext) -> Refuse | None:
    """Refuses the host and port of another member, under any scheme: only one process can listen there."""
    if not any(is_loopback(url) for url in context.peer_urls):
        for member in status.voters:
            if member.peer_urls and all(is_loopback(url) for url in member.peer_urls):
                return Refuse(
                    f"voter {member.label} has the peer URL {member.peer_urls[0]}: on the new member's machine it "
                    "leads to the new member itself",
                    f"restart {member.name or member.id} with `--listen-peer-urls` at an address that others reach, "
                    f"and then tell the cluster: `etcdctl member update {member.id} --peer-urls=URL`",
                    Failure.PEER_URL_CONFLICT,
                )
    wanted = {place: url for url in context.peer_urls if (place := host_port_of(url))}
    for member in status.members:
        if set(member.peer_urls) & set(context.peer_urls):
            continue
        for kind, urls in (("peer", member.peer_urls), ("client", member.client_urls)):
            for url in urls:
                if (place := host_port_of(url)) in wanted:
                    return Refuse(
                        f"peer URL {wanted[place]} leads to the {kind} URL {url} of member {member.label}",
                        "a member joins under a host and port of its own",
                        Failure.PEER_URL_CONFLICT,
                    )
    return None
