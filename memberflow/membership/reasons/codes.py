"""
Stable reason codes for waits and warnings.

The codes appear in `--json` output and in the `progress` query, and `docs/reference.md` is generated from the comments
below. Refusals and failures have their own codes in `failures.py`.
"""

from __future__ import annotations

from enum import StrEnum


class Code(StrEnum):
    """Why a change is waiting, or what a warning is about."""

    # ---- Cluster health ----

    #: The cluster has no leader.
    NO_LEADER = "NoLeader"
    #: The leader does not respond to the worker.
    LEADER_UNRESPONSIVE = "LeaderUnresponsive"
    #: No member has reported its status.
    NO_MEMBER_STATUS = "NoMemberStatus"
    #: The voters disagree about the member list.
    MEMBER_LISTS_DIFFER = "MemberListsDiffer"
    #: At least one voter is down.
    VOTER_DOWN = "VoterDown"
    #: A voter responds to the worker, but the leader receives nothing from it.
    VOTER_CUT_OFF = "VoterCutOff"
    #: A voter has been running for less than `--min-uptime`, so `ok-to-stop` and `status --check` do not count it yet.
    VOTER_RECENTLY_STARTED = "VoterRecentlyStarted"
    #: A member's peer certificate has expired. Its connections keep working, but none can be made after a restart.
    PEER_CERTIFICATE_EXPIRED = "PeerCertificateExpired"
    #: The worker could not read a peer certificate, for example because of a firewall, so it may have expired.
    PEER_CERTIFICATE_UNREADABLE = "PeerCertificateUnreadable"
    #: The worker could not check whether any certificate has expired.
    CERTIFICATES_UNCHECKED = "CertificatesUnchecked"
    #: A voter's uptime is unknown, so `ok-to-stop` and `status --check` cannot tell whether it keeps restarting.
    UPTIME_UNKNOWN = "UptimeUnknown"
    #: A member joins while a voter is down. If that voter will not return, it should be replaced instead.
    DEAD_VOTER_REMAINS = "DeadVoterRemains"
    #: The cluster has fewer voters than `min_voters`, as after a replacement that failed halfway.
    BELOW_MIN_VOTERS = "BelowMinVoters"
    #: A member is running, but does not keep up with the log. Its disk may be hung, or it is being defragmented.
    MEMBER_STALLED = "MemberStalled"
    #: The voters are at different revisions after applying the same log, so their data differs.
    VOTERS_DIVERGED = "VotersDiverged"
    #: The worker cannot reach a voter that is, or may be, running.
    VOTER_UNREACHABLE = "VoterUnreachable"
    #: Some members cannot connect to each other's peer URLs.
    PEERS_DISCONNECTED = "PeersDisconnected"
    #: Peer connectivity could not be checked, because a member's `/metrics` is unavailable.
    PEER_CONNECTIVITY_UNKNOWN = "PeerConnectivityUnknown"
    #: Some members use http peer URLs while others use https, or a member has another scheme than requested.
    MIXED_PEER_SCHEMES = "MixedPeerSchemes"
    #: Several members have the same name, so commands can select them only by ID.
    NAME_REPEATED = "NameRepeated"
    #: A member advertises the client URL of another member instead of its own.
    CLIENT_URL_REPEATED = "ClientURLRepeated"
    #: etcd lists a member that was removed earlier (etcd#20967).
    ZOMBIE_LISTED = "ZombieListed"
    #: A member runs with `--force-new-cluster`, so its next restart would drop all other members.
    FORCE_NEW_CLUSTER = "ForceNewCluster"
    #: The cluster has a learner that this change did not add and the policy does not list.
    FOREIGN_LEARNER_PRESENT = "ForeignLearnerPresent"
    #: An alarm is active, so the cluster rejects writes.
    ALARM_ACTIVE = "AlarmActive"
    #: The database is close to its quota.
    DATABASE_NEARLY_FULL = "DatabaseNearlyFull"
    #: Members run different minor versions, or a version with known membership bugs.
    VERSION_RISK = "VersionRisk"
    #: A promotion on this etcd version would break a later upgrade to 3.6.
    UPGRADE_RISK = "UpgradeRisk"

    # ---- The request ----

    #: The new member's peer URL is probably wrong: a loopback address, or etcd's client port.
    SUSPICIOUS_PEER_URL = "SuspiciousPeerURL"
    #: The member is in the cluster under a different name than requested.
    NAME_MISMATCH = "NameMismatch"
    #: It cannot be determined whether the old member is running.
    OLD_MEMBER_STATE_UNKNOWN = "OldMemberStateUnknown"
    #: Another open change is removing the member, or may be.
    REMOVAL_PENDING = "RemovalPending"
    #: Every healthy voter is removed. A host stays the same, but clients need the new member's port.
    CLIENT_PORTS_CHANGE = "ClientPortsChange"
    #: A member to be removed serves watchers and no remaining voter does, so clients may know no other endpoint.
    WATCHERS_ON_OLD_MEMBER = "WatchersOnOldMember"

    # ---- The new member ----

    #: The learner has been added, and its etcd process has not started yet.
    MEMBER_NOT_STARTED = "MemberNotStarted"
    #: The member should have started by now. The message gives the likely cause.
    MEMBER_START_OVERDUE = "MemberStartOverdue"
    #: The member was added as a voter and has never started, so it counts toward quorum without voting.
    VOTER_NEVER_STARTED = "VoterNeverStarted"
    #: The learner is receiving a snapshot from the leader.
    RECEIVING_SNAPSHOT = "ReceivingSnapshot"
    #: The snapshot is taking longer than its size explains.
    SNAPSHOT_SLOW = "SnapshotSlow"
    #: The leader fails to send the snapshot.
    SNAPSHOT_FAILING = "SnapshotFailing"
    #: The learner is catching up with the leader's log.
    CATCHING_UP = "CatchingUp"
    #: The learner replicates from the leader, and its client port does not respond yet.
    AWAITING_CLIENT_PORT = "AwaitingClientPort"
    #: The leader is not replicating to the learner.
    NOT_REPLICATING = "NotReplicating"
    #: The learner has only just started, and it is not yet known whether the voters can connect to it.
    AWAITING_PEER_CONNECTIONS = "AwaitingPeerConnections"
    #: The new member's backend quota is lower than the voters'.
    QUOTA_TOO_LOW = "QuotaTooLow"
    #: The new member runs an older etcd version than the voters.
    VERSION_TOO_OLD = "VersionTooOld"
    #: The new member advertises a client URL that clients cannot use.
    CLIENT_URL_UNUSABLE = "ClientURLUnusable"
    #: Promoting the learner now would lower the failure tolerance.
    PROMOTION_UNSAFE = "PromotionUnsafe"
    #: A rollback cannot tell whether the member is still a learner, because etcd lists it as a voter (etcd#21694).
    MEMBER_ROLE_UNKNOWN = "MemberRoleUnknown"

    # ---- The progress of a change ----

    #: A status check or the preflight is running.
    CHECKING_STATUS = "CheckingStatus"
    #: Status checks are failing, and are being retried.
    STATUS_CHECK_FAILING = "StatusCheckFailing"
    #: A dry run found that the same change is already running, so the command would attach to it.
    ALREADY_RUNNING = "AlreadyRunning"
    #: Another change holds the cluster lock.
    QUEUED = "Queued"
    #: The cluster lock is in its grace period, because its last holder was terminated.
    LOCK_GRACE_PERIOD = "LockGracePeriod"
    #: The worker could not read the cluster lock from Temporal, so a change may hold it.
    LOCK_UNKNOWN = "LockUnknown"
    #: The change, or the cluster lock, is paused in Temporal.
    PAUSED = "Paused"
    #: A change, or `ok-to-stop`, is waiting for another change to finish.
    AWAITING_OTHER_CHANGE = "AwaitingOtherChange"
    #: The change is waiting for `memberflow resume`.
    AWAITING_APPROVAL = "AwaitingApproval"
    #: No healthy voter can take over leadership.
    NO_TRANSFEREE = "NoTransferee"
    #: A request had no effect, or a refusal may be transient. The step is retried after a backoff.
    RETRYING = "Retrying"
    #: A request without a response may still take effect.
    REQUEST_IN_DOUBT = "RequestInDoubt"
    #: The request took effect, and not every member has confirmed it yet.
    AWAITING_CONFIRMATION = "AwaitingConfirmation"
    #: No worker has picked up the next task.
    AWAITING_WORKER = "AwaitingWorker"
    #: The caller is not permitted to list the workers that poll the task queue.
    WORKERS_UNKNOWN = "WorkersUnknown"
    #: Temporal's visibility store is unavailable or lagging.
    VISIBILITY_UNAVAILABLE = "VisibilityUnavailable"

    # ---- What happened during a change ----

    #: The response to a request was lost, and a status check showed that it took effect.
    RESPONSE_LOST = "ResponseLost"
    #: The step took effect, but it could not be confirmed.
    NOT_VERIFIED = "NotVerified"
    #: Another client, or an earlier run, performed the step.
    DONE_BY_OTHERS = "DoneByOthers"
    #: The change was cancelled or timed out after the step had already taken effect.
    TOO_LATE_TO_ROLL_BACK = "TooLateToRollBack"
    #: The NOSPACE alarm of a removed member was disarmed.
    ALARM_DISARMED = "AlarmDisarmed"

    # ---- Starting a member with `memberflow exec` ----

    #: Temporal is unreachable, or rejects the request.
    TEMPORAL_UNAVAILABLE = "TemporalUnavailable"
    #: No member responds, and nothing shows that the cluster has ever existed. This is a first boot or an outage.
    NO_MEMBER_RESPONDS = "NoMemberResponds"
    #: This machine has no data, but a member with its peer URL is running, or another machine has claimed it.
    POSSIBLE_CLONE = "PossibleClone"
    #: A member with this machine's peer URL was running elsewhere, and has not been down for `start_timeout` yet.
    CLONE_GRACE_PERIOD = "CloneGracePeriod"
    #: This machine will replace a member that is down, unless that member comes back in time.
    REPLACEMENT_PENDING = "ReplacementPending"
    #: This machine has too little free disk space for the cluster's data.
    DISK_TOO_SMALL = "DiskTooSmall"
    #: It is unclear which member this machine is, or it is a permanent learner.
    IDENTITY_UNCLEAR = "IdentityUnclear"

    # ---- Configuration ----

    #: The `endpoints` in the clusters file are outdated, or will be after this change.
    ENDPOINTS_OUTDATED = "EndpointsOutdated"
    #: A cluster's entry has no `cluster_id`, so another cluster could be taken for it.
    CLUSTER_ID_MISSING = "ClusterIDMissing"
    #: Two entries with the same task queue have the same cluster ID, so only one of them can be changed.
    CLUSTER_ID_REPEATED = "ClusterIDRepeated"
    #: The clusters file has an error, and its last valid version is in use.
    CONFIGURATION_INVALID = "ConfigurationInvalid"
    #: Temporal's configuration file has a key that the SDK ignores.
    UNKNOWN_PROFILE_KEY = "UnknownProfileKey"
    #: A certificate has expired or expires within 30 days.
    CERTIFICATE_EXPIRING = "CertificateExpiring"
    #: A certificate, key or password file is unusable or insecure.
    CREDENTIALS_PROBLEM = "CredentialsProblem"
    #: A clock differs from Temporal's by more than ten seconds.
    CLOCK_SKEW = "ClockSkew"
