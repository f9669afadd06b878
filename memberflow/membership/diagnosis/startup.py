"""Why a new member has not started, or has stopped making progress."""

from __future__ import annotations

from memberflow.membership.model.member_env import member_list_source
from memberflow.membership.model.status import ClusterStatus
from memberflow.membership.model.verdicts import StepContext
from memberflow.membership.model.versions import parse_version
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.etcd_errors import Kind, has_kind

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
        if (source := member_list_source(status)) and source.id not in status.readers:
            diagnosis += (
                f'. If the log shows "error validating peerURLs", it got an outdated member list from {source.label}, '
                "which may be stalled; stop etcd there, and start the new member again"
            )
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
