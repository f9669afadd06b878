"""Messages and hints that several rules share."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from memberflow.membership.config.policy import Policy
from memberflow.membership.model.status import (
    DISCONNECTED_STATES,
    FAILED_STATES,
    AlarmKind,
    BlockedBy,
    ClusterStatus,
    Member,
    RaftState,
    State,
)
from memberflow.membership.model.verdicts import Warn
from memberflow.membership.model.versions import may_be_zombie
from memberflow.membership.names import is_loopback, is_unspecified, is_valid_name, try_parse_url
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.commands import format_command, format_etcdctl
from memberflow.membership.reasons.documentation import Section
from memberflow.membership.reasons.lists import join_words

LATENCY_LIMIT = "the round trip from the worker must not exceed 0.4 s"
FREE_SPACE_HINT = (
    "compact and defragment the database, or raise the voters' --quota-backend-bytes. Then run `etcdctl alarm disarm`, "
    "and the same command again"
)
#: The exception to wiping a new member. A wrong peer URL or cluster name may have led to a voter of another cluster,
#: which can even have the same cluster ID, or to a second address of one of this cluster's voters.
ETCD_IS_IN_USE = (
    "that etcd serves another cluster you need or is a voter that `memberflow status` still lists under another address"
)


def replace_command(
    cluster: str, old_id: str, name: str = "NAME", peer_urls: Iterable[str] = ("URL",), *, only_if_down: bool = False
) -> str:
    """Return the command that replaces a member. It has the ID, which also works if the name or URL is reused."""
    urls = [_or_placeholder(url) for url in peer_urls]
    return format_command("replace", cluster, old_id, name, peer_url=urls, only_if_down=only_if_down)


def join_command(cluster: str, name: str = "NAME", peer_urls: Iterable[str] = ("URL",)) -> str:
    """Return the command that adds a member."""
    return format_command("join", cluster, name, peer_url=[_or_placeholder(url) for url in peer_urls])


def save_snapshot_command(client_urls: Iterable[str], file: str) -> str:
    """Return the command that saves a member's snapshot, if possible from a URL that works on other machines too."""
    valid_urls = filter(try_parse_url, client_urls)
    url = min(valid_urls, key=lambda url: is_loopback(url) or is_unspecified(url), default="URL")
    return format_etcdctl("snapshot", "save", file, endpoint=url)


def _or_placeholder(url: str) -> str:
    return url if try_parse_url(url) else "URL"


def selector_of(member: Member) -> str:
    """Return the argument that selects a member in a suggested command: its name if that is valid, or else its ID."""
    return member.name if is_valid_name(member.name) else member.id


def hint_for_corrupt_alarm(status: ClusterStatus, cluster: str) -> str:
    """
    Return the next step while a CORRUPT alarm is active.

    etcd's corruption checks compare each follower with the leader, so the alarm names the wrong member if the leader's
    data is the bad copy (server/etcdserver/corrupt.go).
    """
    if divergence := describe_divergence(status, cluster):
        return divergence.hint
    if not status.corrupt:
        return "that member has been removed, so run `etcdctl alarm disarm`"
    return (
        "the alarm may name a good member, because etcd assumes that the leader's data is right. Compare the members "
        "with `etcdctl endpoint hashkv --cluster`. If one differs from the majority, remove it with "
        f"`memberflow remove {cluster} MEMBER --force`. Once they all agree, run `etcdctl alarm disarm`"
    )


def hint_for_foreign_learner(cluster: str, status: ClusterStatus, learner: Member) -> str:
    """Return the commands that finish the join of an abandoned learner, or remove the learner if it is down."""
    remove_hint = f"remove it with `memberflow remove {cluster} {learner.id}`"
    if not learner.name:
        return f"finish its join with `{join_command(cluster, peer_urls=learner.peer_urls)}`, or {remove_hint}"
    progress = status.progress.get(learner.id)
    if learner.id not in status.statuses and (progress is None or progress.state == RaftState.PROBE):
        return f"{remove_hint}, since it is unresponsive"
    return f"promote it with `memberflow join {cluster} {learner.name}`" if is_valid_name(learner.name) else remove_hint


def describe_name_mismatch(
    cluster: str, status: ClusterStatus, member: Member, name: str, peer_urls: Iterable[str]
) -> Warn:
    """Return the warning about a member that was requested as `name`, and has published another name at its start."""
    hint = f"if that is a mistake, set its --name to {name}, which takes effect at its next start"
    if not status.is_running(member):
        command = replace_command(cluster, member.id, name, peer_urls, only_if_down=True)
        hint = f"if the machine was reinstalled, replace the member: `{command}`"
    return Warn(f"{name} is in the cluster under a different name, as {member.label}", hint, code=Code.NAME_MISMATCH)


def describe_copied_client_url(url: str, members: Iterable[Member]) -> str:
    """Describe one of `copied_client_urls`."""
    return f"{join_words(sorted(m.name for m in members if url in m.client_urls))} advertise the same client URL, {url}"


def leave_to_change(warning: Warn, change: str | None) -> Warn:
    """Name the open change that deals with a warning, such as "the join of etcd-4", instead of giving advice."""
    return replace(warning, message=f"{warning.message}; {change} is in progress", hint="") if change else warning


def describe_unresponsive_voter(cluster: str, status: ClusterStatus, voter: Member, policy: Policy) -> Warn:
    """Return a warning that explains why a voter does not respond to the worker, and what to do about it."""
    progress = status.progress.get(voter.id)
    replace_it = f"replace it: `{replace_command(cluster, voter.id)}`"
    if not voter.name and (progress is None or progress.match == 0):
        hint = hint_for_foreign_learner(cluster, status, voter)
        if len(status.voters) <= policy.min_voters:  # a removal would be refused
            hint = f"finish its join with `{join_command(cluster, peer_urls=voter.peer_urls)}`, or {replace_it}"
        return Warn(f"{voter.id} was added as a voter and has never started", hint, code=Code.VOTER_NEVER_STARTED)
    message = describe_voter_state(status, voter)
    if status.state(voter) not in DISCONNECTED_STATES:
        return Warn(message, hint_for_unreachable_voters(status, (voter,)), code=Code.VOTER_UNREACHABLE)
    if status.state(voter) is State.CUT_OFF:
        return Warn(
            message, f"check its disk and its connection to the leader, or {replace_it}", code=Code.VOTER_CUT_OFF
        )
    return Warn(message, f"restart it, or {replace_it}", code=Code.VOTER_DOWN)


def describe_stalled_voter(cluster: str, status: ClusterStatus, voter: Member) -> Warn:
    """Return the warning about a voter that is stalled, or is being defragmented."""
    hint = f"check its disk, or replace it: `{replace_command(cluster, voter.id)}`"
    if status.state(voter) is State.DEFRAGMENTING:
        hint = (
            "wait for the defragmentation to finish. If it never does, check the member's disk, and restart it once "
            f"`{format_command('ok-to-stop', cluster, selector_of(voter))}` allows it"
        )
    return Warn(describe_voter_state(status, voter), hint, code=Code.MEMBER_STALLED)


def describe_divergence(status: ClusterStatus, cluster: str) -> Warn | None:
    """Return a warning with the voters' revisions if they have diverged, and None otherwise."""
    if not status.diverged:
        return None
    revisions = format_revisions(status)
    if status.lacks_revision_majority:
        message = f"the voters' data has diverged, and no majority agrees on a revision ({revisions})"
        hint = f"decide which members have the right data, as described in {Section.DATA_DIVERGED}"
        return Warn(message, hint, code=Code.VOTERS_DIVERGED)
    # The leader comes first, because new members copy its data.
    odd = sorted(_members_by_id(status, status.diverged), key=lambda m: (m.id != status.leader, m.name))
    message = f"the data of {join_words(m.name_or_id for m in odd)} has diverged from the majority's ({revisions})"
    return Warn(message, _hint_for_diverged_voter(status, cluster, odd[0]), code=Code.VOTERS_DIVERGED)


def _hint_for_diverged_voter(status: ClusterStatus, cluster: str, voter: Member) -> str:
    name = voter.name_or_id
    hint = f"replace {name} before any other change: `{replace_command(cluster, voter.id)}`"
    # The alarm outlives the member, and blocks a join.
    if any(alarm.kind == AlarmKind.CORRUPT for alarm in status.alarms):
        hint = (
            f"remove {name} with `memberflow remove {cluster} {voter.id} --force`, run `etcdctl alarm disarm`, and "
            f"then add a member with `memberflow join {cluster} NAME --peer-url URL`"
        )
    conflicts = status.health.revision_conflicts if status.health else ()
    if any(ahead == voter.id and behind not in status.diverged for behind, ahead in conflicts):
        command = save_snapshot_command(status.endpoints_of(voter.id), f"{voter.id}.db")
        return (
            f"{name} is ahead, so it may have writes that the others lack. Save them first with "
            f"`{command}`. Then {hint}"
        )
    return hint


def format_revisions(status: ClusterStatus) -> str:
    """List the revisions of the members that were compared, as in "revisions: etcd-1 52, etcd-2 22"."""
    members = sorted(_members_by_id(status, status.revisions), key=lambda m: (m.name, m.id))
    return "revisions: " + ", ".join(f"{m.name_or_id} {status.revisions[m.id]}" for m in members)


def describe_voters(status: ClusterStatus) -> str:
    """Say how many voters count, and describe each of the others."""
    summary = f"{len(status.live_voters)}/{len(status.voters)} voters healthy"
    return "; ".join(filter(None, (summary, describe_unhealthy_voters(status))))


def describe_unhealthy_voters(status: ClusterStatus) -> str:
    """Describe each voter that is not known to be healthy. The result is empty if there is none."""
    groups = (FAILED_STATES, (State.DEFRAGMENTING,), (State.UP_VIA_LEADER,), (State.UNKNOWN,))
    return "; ".join(describe_voter_state(status, voter) for states in groups for voter in status.voters_in(*states))


def unhealthy_voters_code(status: ClusterStatus) -> Code:
    """Return the reason code for a cluster in which at least one voter is not healthy."""
    if status.voters_in(*DISCONNECTED_STATES):
        return Code.VOTER_DOWN if status.voters_in(State.DOWN) else Code.VOTER_CUT_OFF
    return Code.MEMBER_STALLED if status.voters_in(State.STALLED, State.DEFRAGMENTING) else Code.VOTER_UNREACHABLE


def describe_blocked_database(status: ClusterStatus, voter_id: str) -> str:
    """Return why a voter's database is blocked, as far as that is known."""
    match status.blocked[voter_id]:
        case BlockedBy.DEFRAGMENTATION:
            return "its database is blocked by a defragmentation"
        case BlockedBy.UNKNOWN:
            return "its database is blocked, possibly by a defragmentation"
        case BlockedBy.OTHER:
            return "its database is blocked"


def describe_failure(status: ClusterStatus, voter: Member) -> str:
    """Return the state of a voter that has failed, as `memberflow status` shows it."""
    return status.state(voter).name.lower().replace("_", " ")


def describe_voter_state(status: ClusterStatus, voter: Member) -> str:
    """Say why a voter does not count."""
    name = voter.name or voter.label
    cause = status.unresponsive_reason(voter.id)
    match status.state(voter):
        case State.DIVERGED:
            revision = status.revisions.get(voter.id)
            return f"{name} has diverged" + ("" if revision is None else f" (revision {revision})")
        case State.DEFRAGMENTING:
            return f"{name} applies no entries ({describe_blocked_database(status, voter.id)})"
        case State.STALLED if voter.id in status.blocked:
            return f"{name} is stalled ({describe_blocked_database(status, voter.id)})"
        case State.STALLED:
            return f"{name} is stalled (it responds, but does not keep up with the log)"
        case State.DOWN:
            return f"{name} is down ({cause})"
        case State.CUT_OFF:
            return f"{name} is cut off (it responds to this worker, but the leader receives nothing from it)"
        case State.UP_VIA_LEADER if voter.id in status.rejecting:
            return f"{name} is up according to the leader, but TLS or authentication with it fails ({cause})"
        case State.UP_VIA_LEADER if voter not in status.voters_out_of_reach:
            return f"{name} acknowledges entries, but is probably still applying its log ({cause})"
        case State.UP_VIA_LEADER:
            return f"{name} is up according to the leader, but this worker cannot reach it ({cause})"
        case State.UNKNOWN if voter.id in status.statuses:
            return f"{name} responds, but is not following the leader"
    if backlog := _describe_backlog(status, voter):
        return f"{name} does not respond to this worker ({cause}), and {backlog}"
    return f"{name} does not respond to this worker, and it is unknown whether the leader can reach it ({cause})"


def _describe_backlog(status: ClusterStatus, voter: Member) -> str:
    """Describe how far a voter in an unknown state trails the leader. Empty if it is not known to."""
    progress = status.progress.get(voter.id)
    leader = status.progress.get(status.leader)
    if progress is None or leader is None or status.state(voter) is not State.UNKNOWN:
        return ""
    if progress.state == RaftState.SNAPSHOT:
        return "the leader is sending it a snapshot"
    return "it may be catching up with the leader's log" if progress.match < leader.match else ""


def _members_by_id(status: ClusterStatus, member_ids: Iterable[str]) -> list[Member]:
    return [m for m in map(status.member, member_ids) if m]


def hint_for_down_voters(status: ClusterStatus, default_hint: str) -> str:
    """
    Return the hint for a cluster with unresponsive voters.

    Voters in an unknown state get a hint about the endpoints. `default_hint` comes first, and is omitted only if those
    are the only unresponsive voters.
    """
    endpoints_hint = hint_for_unreachable_voters(status, status.voters_in(State.UNKNOWN, State.UP_VIA_LEADER))
    if not endpoints_hint:
        return default_hint
    return f"{default_hint}; {endpoints_hint}" if status.voters_in(*FAILED_STATES) else endpoints_hint


def hint_for_other_voters(status: ClusterStatus, *member_ids: str) -> str:
    """Return what the other voters need in order to be a quorum without these members."""
    failed = [m for m in status.voters_in(*FAILED_STATES) if m.id not in member_ids]
    others = status.without(*member_ids)
    if failed:
        remedy = f"restore or replace {join_words(sorted(m.name_or_id for m in failed))} first"
    elif others.voters_in(State.DEFRAGMENTING):
        remedy = "wait for the defragmentation to finish"
    else:
        remedy = "restore the other voters and their connections first"
    return hint_for_down_voters(others, remedy)


def hint_for_undecidable_voter(status: ClusterStatus, voter: Member, forced_command: str) -> str:
    """Return how the operator can declare a voter dead that this worker cannot show to be down."""
    condition = "that it is down"
    if may_be_zombie(status, voter):
        condition += " and was never removed before (removing a zombie member crashes etcd 3.6)"
    return (
        f"if you are sure {condition}, run `{forced_command}`. Otherwise, "
        f"{hint_for_unreachable_voters(status, (voter,))}"
    )


def hint_for_unreachable_voters(status: ClusterStatus, voters: Collection[Member]) -> str:
    """Return the hint for voters that this worker cannot reach, or an empty string if there are none."""
    rejecting = []
    starting = []
    out_of_reach = []
    for voter in voters:
        if voter.id in status.rejecting:
            rejecting.append(voter.name_or_id)
        elif voter.id in status.statuses or voter.id in status.listening or _describe_backlog(status, voter):
            starting.append(voter.name_or_id)
        else:
            out_of_reach.append(voter.name_or_id)
    hints = []
    if rejecting:
        hints.append(f"make the TLS and auth settings of {', '.join(rejecting)} and of the clusters file match")
    if starting:
        hints.append(f"wait for {', '.join(starting)} to catch up, and check its log if it does not")
    if out_of_reach:
        hints.append(hint_for_endpoints(", ".join(out_of_reach)))
    return "; ".join(hints)


def hint_for_endpoints(names: str) -> str:
    """Return the hint for members whose advertised client URLs this worker cannot reach."""
    return f"add a reachable client URL for {names} to `endpoints` in the clusters file"


def describe_missing_metrics(status: ClusterStatus, members: Collection[Member]) -> str:
    """Return why these members' `/metrics` could not be read."""
    slow = join_words(m.name_or_id for m in members if m.id in status.page_timeouts)
    others = join_words(m.name_or_id for m in members if m.id not in status.page_timeouts)
    causes = []
    if slow:
        causes.append(f"timed out at {slow}")
    if others:
        causes.append(f"is unavailable at the client URL of {others}")
    return f"`/metrics` {', and '.join(causes)}"


def hint_for_missing_progress(status: ClusterStatus) -> str:
    """Return the hint for a leader whose `/debug/vars` could not be read."""
    if status.leader in status.page_timeouts:
        return f"find out why the leader's `/debug/vars` timed out ({LATENCY_LIMIT})"
    return "give this worker access to `/debug/vars` at the leader's client URL"


def hint_for_forcing(status: ClusterStatus, action: str) -> str:
    """Return the alternative to reaching the voters that the worker cannot connect to. Empty if there are none."""
    assumption = " and that ".join(f"{m.name} is healthy" for m in status.voters_out_of_reach)
    if not assumption:
        return ""
    return f", or {action} to assume that {assumption}. If that is wrong, all writes may stop"


def format_voter_count(count: int) -> str:
    """Return "1 voter", "2 voters", and so on."""
    return f"{count} voter" if count == 1 else f"{count} voters"
