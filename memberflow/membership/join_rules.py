"""The rules for the steps of a join: adding a learner, syncing it, promoting it, verifying, and rolling back."""

from __future__ import annotations

from dataclasses import replace

from memberflow.membership.codes import Code
from memberflow.membership.errors import MemberflowError
from memberflow.membership.etcd_errors import Kind, has_kind
from memberflow.membership.failure_tolerance import (
    describe_disconnected_peers,
    failure_tolerance,
    keeps_failure_tolerance,
)
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus, Member, Phase, quorum
from memberflow.membership.names import host_port_of, is_loopback, is_same_host, try_parse_url
from memberflow.membership.policy import MAX_ELECTION_TIMEOUT
from memberflow.membership.verdicts import (
    CORRUPT_ALARM_HINT,
    Done,
    Ready,
    Refuse,
    StepContext,
    Verdict,
    Wait,
    describe_failure,
    describe_unhealthy_voters,
    foreign_learners,
    format_revisions,
    hint_for_foreign_learner,
    parse_version,
    refuse_if_diverged,
    refuse_promoted_learner,
    refuse_zombie,
    replace_command,
    unhealthy_voters_code,
    wait_if_unstable,
)

# A learner has caught up when it is at most this many Raft entries behind. In a busy cluster, a distant learner always
# lags by a few hundred. For a short log the limit is a tenth of the log, because etcd does not promote a
# learner that is further behind.
MAX_LAG = 1_000

# A voter that cannot dial a new member gives up one second plus an election timeout after that member starts. Until
# then, its metrics report the peer as active, because of the connection that the new member opened. This many seconds
# are allowed on top of the election timeout.
_PEER_DIAL_MARGIN = 4.0

# What the leader's Raft progress state means for a member that has not started.
_LEADER_VIEW_BY_STATE = {
    "StateProbe": "the leader gets no response from it",
    "StateSnapshot": "the leader is sending it a snapshot",
    "StateReplicate": "the leader can reach it",
}

# Verified by experiment: etcd 3.7 cannot read log entries written by 3.5. Forcing a snapshot gets rid of them.
_LEGACY_LOG_HINT = (
    "If the log shows `unmarshal should never fail`, etcd 3.7 cannot read the entries that the voters still have from "
    "3.5; restart each voter once with --snapshot-count=1, then once more without it"
)


def evaluate_add(status: ClusterStatus, context: StepContext) -> Verdict:
    """
    Decide whether the learner can be added.

    Return Done if a member already has one of the requested peer URLs, unless its name belongs to a different machine.
    Once this change has added a member, it identifies the member by ID and never adds it again.
    """
    if context.member_id:
        return Done(context.member_id) if status.member(context.member_id) else _refuse_removed_by_others(context)
    if refusal := evaluate_peer_urls(status, context):
        return refusal
    existing = status.with_peer_urls(context.peer_urls)
    if context.was_added and len(existing) == 1 and existing[0].is_learner:
        return Done(existing[0].id)
    if conflicting := [m for m in existing if m.name and not is_same_host(m.name, context.name)] or existing[1:]:
        shared_urls = sorted(set(conflicting[0].peer_urls) & set(context.peer_urls))
        return Refuse(
            f"peer URL {', '.join(shared_urls)} is already used by {conflicting[0].label}",
            "give the new member its own peer URL. If you reinstalled that machine, replace the member: "
            f"`{replace_command(context.cluster, conflicting[0].id, context.name, context.peer_urls)}`",
            Failure.PEER_URL_CONFLICT,
        )
    if existing:
        return Done(existing[0].id)
    used_urls = {url for m in (*status.voters, *status.learners) for url in m.peer_urls} | set(context.peer_urls)
    for member in status.members:
        if member.is_zombie and (duplicates := used_urls & set(member.peer_urls)):
            return refuse_zombie(
                member, f"its peer URL {min(duplicates)} would be listed twice, so no new member could start"
            )
        if member.name == context.name and not member.is_zombie:
            return Refuse(
                f"the name {context.name} is already used by {member.label} at {', '.join(member.peer_urls)}",
                "if you mean that member, give its peer URL exactly as etcd lists it. Otherwise choose another name, "
                f"or replace it: `{replace_command(context.cluster, member.id, context.name, context.peer_urls)}`",
                Failure.NAME_CONFLICT,
            )
    return evaluate_supported(status) or _evaluate_add_readiness(status, context)


def evaluate_version(status: ClusterStatus) -> Refuse | None:
    """Refuse a cluster with a member older than etcd 3.5. This applies to every operation."""
    for member_status in status.statuses.values():
        if parse_version(member_status.version) < (3, 5):
            return Refuse(
                f"member {member_status.member_id} runs etcd {member_status.version}, but 3.5 or later is required",
                "upgrade etcd (3.4 is end of life and does not support linearizable member lists)",
                Failure.UNSUPPORTED_VERSION,
            )
    return None


def evaluate_supported(status: ClusterStatus) -> Refuse | None:
    """Refuse a join if the cluster is older than etcd 3.5, is being downgraded, or has corrupt data."""
    if refusal := evaluate_version(status):
        return refusal
    if target_version := next((s.downgrade for s in status.statuses.values() if s.downgrade), None):
        return Refuse(
            f"no new member can start while a downgrade to etcd {target_version} is in progress",
            "finish the downgrade, or cancel it with `etcdctl downgrade cancel`",
            Failure.UNSUPPORTED_VERSION,
        )
    if corrupt := status.corrupt:
        return Refuse(f"a CORRUPT alarm is active on {', '.join(corrupt)}", CORRUPT_ALARM_HINT, Failure.CORRUPT_ALARM)
    return None


def _evaluate_add_readiness(status: ClusterStatus, context: StepContext) -> Verdict:
    """Decide whether the learner slot is free and etcd would accept MemberAdd right now."""
    failed_old_member = next((m for m in status.failed_voters if m.id == context.old_member_id), None)
    # The order cannot change once MemberAdd has been sent, because that request may still take effect.
    if failed_old_member and status.leader and not context.was_added:
        state = describe_failure(status, failed_old_member)
        message = f"{failed_old_member.label} is {state}, so it must be removed first"
        return Refuse(message, code=Failure.ORDER_IMPOSSIBLE)
    # A new member copies the leader's data.
    is_source_suspect = status.leader in status.diverged or status.lacks_revision_majority
    if is_source_suspect and (refusal := refuse_if_diverged(status, context.cluster)):
        return refusal
    if learners := foreign_learners(status.members, context.policy):
        learner = learners[0]
        return Wait(
            f"the learner slot is taken by {learner.label} at {', '.join(learner.peer_urls)}; "
            f"if no change is joining it, {hint_for_foreign_learner(context.cluster, status, learner)}",
            code=Code.FOREIGN_LEARNER_PRESENT,
            foreign=learner.id,
        )
    if wait := wait_if_unstable(status):
        return wait
    # This mirrors etcd's strict reconfiguration check, which counts zombie members as voters that are down. Before
    # 3.5.30 and 3.6.11, it requires every voter to be connected.
    zombies = [m for m in status.members if m.is_zombie and not m.is_learner]
    listed_voters = len(status.voters) + len(zombies)
    version = parse_version(status.statuses[status.leader].version)
    requires_all_voters = version < (3, 5, 30) or (3, 6) <= version < (3, 6, 11)
    required = listed_voters if requires_all_voters or listed_voters < 2 else quorum(listed_voters + 1)
    if zombies and len(status.voters) < required:
        return refuse_zombie(zombies[0], "etcd counts it as a voter that is down, and will not add a member")
    if len(status.connected_voters) < required:
        message = f"etcd will not add a member while {describe_unhealthy_voters(status)}"
        if is_undecidable(status, context.old_member_id) and not context.was_added:
            return Refuse(message, code=Failure.ORDER_IMPOSSIBLE)  # the preflight runs again, and asks the operator
        return Wait(message, code=unhealthy_voters_code(status))
    if sum((status.leader, m.id) not in status.disconnected for m in status.connected_voters) < required:
        message = f"etcd will not add a member while {'; '.join(describe_disconnected_peers(status))}"
        return Wait(message, code=Code.PEERS_DISCONNECTED, stuck=True)
    return Ready()


def is_undecidable(status: ClusterStatus, member_id: str | None) -> bool:
    """Return whether a voter is unresponsive, and the leader's `/debug/vars` is unavailable to show if it is down."""
    return member_id in status.unknown_voters and not status.progress


def evaluate_sync(status: ClusterStatus, context: StepContext) -> Verdict:
    """Return Done once the learner has caught up, according to both the leader and the learner itself."""
    member = status.member(context.member_id)
    if member is None:
        return _refuse_removed_by_others(context)
    if member.was_promoted:
        return Done()
    if wait := wait_if_unstable(status):
        return wait

    phase = sync_phase(status, member)
    if phase == "not started" and member.is_learner:
        return Wait(f"{context.name} has not started", code=Code.MEMBER_NOT_STARTED, phase=phase)
    if phase == "not started":
        tolerance = max(0, failure_tolerance(status))
        message = (
            f"{context.name} was added as a voter and has not started (failure tolerance {tolerance} until it does)"
        )
        return Wait(message, code=Code.VOTER_NEVER_STARTED, phase=phase)
    if phase == "receiving snapshot":
        return Wait("the learner is receiving a snapshot", code=Code.RECEIVING_SNAPSHOT, phase=phase)

    learner_status, progress = status.statuses.get(member.id), status.progress.get(member.id)
    if learner_status is None:
        cause = status.unresponsive_reason(member.id)
        if progress is not None and progress.state != "StateReplicate":
            message = f"the learner is unresponsive ({cause}), and the leader is not replicating to it"
            return Wait(message, code=Code.NOT_REPLICATING, phase=phase)
        return Wait(f"waiting for the learner's client port ({cause})", code=Code.AWAITING_CLIENT_PORT, phase=phase)
    if not learner_status.is_learner:
        return Wait("the learner has not yet applied the log entry that added it", code=Code.CATCHING_UP, phase=phase)
    if progress is not None and progress.state != "StateReplicate":
        message = f"the leader is not replicating to the learner ({progress.state})"
        return Wait(message, code=Code.NOT_REPLICATING, phase=phase)
    lag = status.lag(member.id) or 0
    if lag > min(MAX_LAG, status.statuses[status.leader].raft_index // 10):
        return Wait(f"the learner is {lag} Raft entries behind", code=Code.CATCHING_UP, phase=phase)
    return Done()


def diagnose_not_started(
    status: ClusterStatus,
    context: StepContext,
    probe_result: str | MemberflowError,
    issuers: tuple[str, str] = ("", ""),
) -> str:
    """
    Explain why a member that was added has not started, and what to check next.

    `probe_result` is the cluster ID reported at the member's peer URLs, or the error from probing them. `issuers` holds
    the issuer of the member's peer certificate and that of a voter's; each is empty if no certificate was presented.
    """
    member_env = f"the member env from `memberflow env {context.cluster} {context.name}`"
    connectivity_hint = "that the voters can reach this URL and trust its certificate"
    leader_view = "the leader reports no progress for it"
    if progress := status.progress.get(context.member_id):
        leader_view = _LEADER_VIEW_BY_STATE.get(progress.state, f"the leader reports it as {progress.state}")

    member_issuer, voter_issuer = issuers
    if voter_issuer and member_issuer != voter_issuer:
        return (
            f"its peer certificate was issued by {member_issuer}, but the voters' certificates by {voter_issuer}. "
            "Give it a certificate from the voters' CA and restart it"
        )
    if has_kind(probe_result, Kind.ClientCertRequired):
        return (
            f"a server is listening at its peer URL, and {leader_view}. It was probably started without {member_env} "
            "and formed its own cluster. If so, empty its data directory and restart it with those variables. "
            f"Otherwise, check {connectivity_hint}"
        )
    if isinstance(probe_result, MemberflowError):
        diagnosis = (
            f"its peer URL does not respond ({probe_result}), and {leader_view}. Start etcd there with an empty data "
            f"directory and {member_env}. If etcd exits immediately, check its log"
        )
        if context.peer_urls[0].startswith("https:"):
            diagnosis += "; a common cause is a peer certificate that the voters reject"
        if _may_have_legacy_log(status):
            diagnosis += f". {_LEGACY_LOG_HINT}"
        return diagnosis
    if probe_result != status.cluster_id:
        return (
            f"a different cluster ({probe_result}) responds at its peer URL, so it was started with old data or "
            f"without its member env. Empty its data directory and restart it with {member_env}"
        )
    return f"it responds to this worker at its peer URL, and {leader_view}. Check {connectivity_hint}"


def hint_for_stalled_learner(status: ClusterStatus, member_id: str) -> str:
    """Return what to check if a learner has stopped making progress."""
    if member_id not in status.statuses and _may_have_legacy_log(status):
        return (
            f"check the new member's log. {_LEGACY_LOG_HINT}. Otherwise, check its disk and its peer and client ports"
        )
    return "check the new member's log, its disk, and its peer and client ports"


def _may_have_legacy_log(status: ClusterStatus) -> bool:
    """Return whether a 3.7 member could join and receive entries from 3.5, which only a 3.6 voter can still have."""
    versions = {parse_version(s.version)[:2] for s in status.statuses.values()}
    return min(versions, default=None) == (3, 6)


def sync_phase(status: ClusterStatus, member: Member) -> Phase:
    """Return a learner's sync phase, using the leader's Raft progress if it is available."""
    progress, member_status = status.progress.get(member.id), status.statuses.get(member.id)
    if progress is not None and progress.state == "StateSnapshot":
        return "receiving snapshot"
    if member_status is None and not member.name and (progress is None or progress.match == 0):
        return "not started"
    return "replicating" if progress or member_status else "unknown"


def has_never_started(status: ClusterStatus, member: Member) -> bool:
    """
    Return whether a member has never received anything, so that it may start with an empty data directory.

    Any other member would panic (`tocommit(160) is out of range`), because the leader remembers its log position. A
    new member's progress can briefly be StateSnapshot before it has ever responded, so the state proves nothing.
    """
    progress = status.progress.get(member.id)
    return not member.name and member.id not in status.statuses and (progress is None or progress.match == 0)


def evaluate_member_env(
    cluster: str, status: ClusterStatus, member_id: str, name: str, *, is_change_open: bool
) -> Refuse | None:
    """
    Refuse the member env of a member that has had a log and is down, or that has been removed since.

    memberflow cannot tell a lost disk from a stopped etcd, but a member that still has its data needs no member env.
    """
    member = status.member(member_id)
    if member is None:
        message = f"{name} ({member_id}) is no longer a member of {cluster}"
        return Refuse(message, "run the join or replacement again to get a new member env", Failure.MEMBER_NOT_FOUND)
    progress = status.progress.get(member.id)
    is_replicating = member.is_learner and progress is not None and progress.state != "StateProbe"
    if has_never_started(status, member) or is_replicating or member.id in (*status.statuses, *status.up_via_leader):
        return None
    command = f"`{replace_command(cluster, member.id, name, filter(try_parse_url, member.peer_urls))}`"
    if not member.is_learner:
        state = "does not respond" if member.id in status.unknown_voters else "is down"
        message = f"{name} is already a voter and {state}"
    else:
        message = f"{name} has already received data as a learner, and is down"
        if is_change_open:
            command = f"`memberflow cancel {cluster} {name}` and then the same join or replacement again"
    return Refuse(message, f"start it, or, if its data is lost, run {command}", Failure.ALREADY_STARTED)


def evaluate_promote(status: ClusterStatus, context: StepContext) -> Verdict:
    """
    Decide whether the learner can be promoted.

    The learner itself must have responded to this status check. etcd only compares log positions, and would promote a
    learner that is frozen or dead.
    """
    sync_verdict = evaluate_sync(status, context)
    member = status.member(context.member_id)
    if not isinstance(sync_verdict, Done) or member is None or member.was_promoted:
        return sync_verdict
    if verdict := _evaluate_learner_data(status, context, member):
        return verdict
    status_after, tolerance_before = status.with_voter(member.id), failure_tolerance(status)
    # Raft keeps working as long as the learner dials the voters. But if no voter can dial the learner, it could never
    # receive a snapshot, and etcd would reject the next MemberAdd.
    is_reachable = any((voter.id, member.id) not in status.disconnected for voter in status.live_voters)
    if is_reachable and keeps_failure_tolerance(tolerance_before, status_after):
        return _wait_for_peer_connections(status, context, member) or Ready()
    if keeps_failure_tolerance(tolerance_before, replace(status_after, disconnected=())):
        message = "; ".join(describe_disconnected_peers(status))
        return Wait(message, code=Code.PEERS_DISCONNECTED, phase="caught up", stuck=True)
    tolerance_after = failure_tolerance(status_after)
    consequence = "no quorum" if tolerance_after < 0 else f"failure tolerance {tolerance_after}"
    voters_up = f"{len(status_after.live_voters)}/{len(status_after.voters)} voters up"
    summary = f"promoting the learner now would leave {voters_up} and {consequence}"
    message = "; ".join(filter(None, (summary, describe_unhealthy_voters(status))))
    return Wait(message, code=Code.PROMOTION_UNSAFE, phase="caught up")


def _evaluate_learner_data(status: ClusterStatus, context: StepContext, learner: Member) -> Wait | Refuse | None:
    """Refuse a learner whose revision differs from the majority's, and wait for one that does not apply new entries."""
    if status.lacks_revision_majority:
        return refuse_if_diverged(status, context.cluster)
    majority = {m.id for m in status.voters} - status.diverged
    if any(learner.id in pair and majority.intersection(pair) for pair in status.revision_conflicts):
        divergence = refuse_if_diverged(status, context.cluster)
        return Refuse(
            f"the data of {context.name} has diverged from the voters' ({format_revisions(status)})",
            divergence.hint if divergence else "empty its data directory, then run the same command again",
            Failure.DATA_DIVERGED,
        )
    if learner.id in status.stalled:
        message = "the learner responds, but does not apply new Raft entries (check its disk)"
        return Wait(message, code=Code.MEMBER_STALLED, phase="caught up", stuck=True)
    return None


def _wait_for_peer_connections(status: ClusterStatus, context: StepContext, learner: Member) -> Wait | None:
    """
    Wait until a follower has dialed the learner, or until a voter that cannot would have noticed.

    The leader's connection leaves no evidence of its own, so a cluster without followers depends on the policy's
    `election_timeout`. Followers that have not connected are suspicious enough to assume the longest possible one.
    """
    if any(learner_id == learner.id for _, learner_id in status.dialed):
        return None
    has_followers = any(m.id != status.leader for m in status.live_voters)
    election_timeout = MAX_ELECTION_TIMEOUT if has_followers else context.policy.election_timeout
    if status.uptimes.get(learner.id, float("inf")) >= election_timeout.total_seconds() + _PEER_DIAL_MARGIN:
        return None
    message = f"waiting for the voters to connect to the learner at {', '.join(learner.peer_urls)}"
    return Wait(message, code=Code.AWAITING_PEER_CONNECTIONS)


def evaluate_promotion_verified(status: ClusterStatus, context: StepContext) -> Verdict:
    """Return Done once all voters, including the new one, report the promotion and the new voter serves reads."""
    member = status.member(context.member_id)
    if member is None:
        return _refuse_removed_by_others(context)
    member_status = status.statuses.get(member.id)
    if member.is_learner or status.list_conflicts:
        message = "not all voters list the new member as a voter yet"
    elif member_status is None:
        message = f"the new voter has not responded yet ({status.unresponsive_reason(member.id)})"
    elif member_status.is_learner:
        message = "the new member is listed as a voter, but still reports itself as a learner"
    elif member.id not in status.readers:
        message = "the new voter has not served a linearizable read yet"
    else:
        return Done()
    return Wait(message, code=Code.AWAITING_CONFIRMATION)


def has_split_view(status: ClusterStatus, context: StepContext) -> bool:
    """Return whether all voters list the member as a voter while it reports itself as a learner (etcd#18347)."""
    member, member_status = status.member(context.member_id), status.statuses.get(context.member_id)
    if member is None or member_status is None:
        return False
    return not member.is_learner and not status.list_conflicts and member_status.is_learner


def evaluate_rollback(status: ClusterStatus, context: StepContext) -> Verdict:
    """
    Decide whether this change's learner can be removed. Return Done if it is gone. A rollback never removes a voter.

    Some etcd versions list a learner as a voter (etcd#21694). Such a member cannot have been promoted if the leader has
    never heard from it.
    """
    member = status.member(context.member_id)
    if member is None or member.is_zombie:
        return Done()
    if member.was_promoted:
        return refuse_promoted_learner(member)
    if wait := wait_if_unstable(status):
        return wait
    never_started = member.id in status.progress and sync_phase(status, member) == "not started"
    if not (member.is_learner or never_started):
        message = f"member {member.id} is listed as a voter, and it is unknown whether it has started"
        return Wait(message, code=Code.MEMBER_ROLE_UNKNOWN)
    return Ready()


def _refuse_removed_by_others(context: StepContext) -> Refuse:
    return Refuse(
        f"{context.name} ({context.member_id}) was removed from the cluster by someone else",
        "empty its data directory, then run the same command again",
        Failure.REMOVED_BY_OTHERS,
    )


# ---- The new member's peer URLs ----


def evaluate_peer_urls(status: ClusterStatus, context: StepContext) -> Refuse | None:
    """Refuse peer URLs that would expose the cluster's data, or at which the new member could never start."""
    if any(set(m.peer_urls) & set(context.peer_urls) for m in status.voters):
        return None  # The member has already joined, or another one has the URL. `evaluate_add` handles both cases.
    return _evaluate_scheme(status, context) or _evaluate_address(status, context)


def _evaluate_scheme(status: ClusterStatus, context: StepContext) -> Refuse | None:
    """
    Refuse a peer URL whose scheme differs from that of the voters' peer URLs.

    Over http, the voters would send every key and value unencrypted, without asking for a certificate. If the voters
    use both schemes, as they do during a migration to TLS, the new member must use https.
    """
    uses_tls = any(url.startswith("https:") for m in status.voters for url in m.peer_urls)
    mismatched = [url for url in context.peer_urls if url.startswith("https:") != uses_tls]
    if not status.voters or not mismatched:
        return None
    scheme = "https" if uses_tls else "http"
    risk = "; over http, any machine at that address would receive all of the cluster's data" if uses_tls else ""
    return Refuse(
        f"peer URL {mismatched[0]} must use {scheme}, as the voters do{risk}",
        f"give the new member a peer URL that starts with {scheme}://",
        Failure.INSECURE_PEER_URL,
    )


def _evaluate_address(status: ClusterStatus, context: StepContext) -> Refuse | None:
    """
    Refuse a remote member if a voter has only loopback peer URLs, and refuse the host and port of another member.

    The scheme is irrelevant here, because only one process can listen on a port.
    """
    if not any(is_loopback(url) for url in context.peer_urls):
        for member in status.voters:
            if member.peer_urls and all(is_loopback(url) for url in member.peer_urls):
                return Refuse(
                    f"the new member could not reach {member.label}, whose peer URL {member.peer_urls[0]} is a "
                    "loopback address",
                    f"restart {member.name or member.id} with `--listen-peer-urls` set to an address that other "
                    f"machines can reach, then run `etcdctl member update {member.id} --peer-urls=URL`",
                    Failure.PEER_URL_CONFLICT,
                )
    requested_urls = {address: url for url in context.peer_urls if (address := host_port_of(url))}
    for member in status.members:
        if set(member.peer_urls) & set(context.peer_urls):
            continue
        for kind, urls in (("peer", member.peer_urls), ("client", member.client_urls)):
            for url in urls:
                if (address := host_port_of(url)) in requested_urls:
                    return Refuse(
                        f"peer URL {requested_urls[address]} has the same host and port as the {kind} URL {url} of "
                        f"{member.label}",
                        "give the new member a host and port that no other member uses",
                        Failure.PEER_URL_CONFLICT,
                    )
    return None
