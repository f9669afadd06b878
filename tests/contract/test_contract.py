"""One suite for the port `Etcd`: the real client on real members, and the cluster in memory."""

from __future__ import annotations

import pytest
from backends import DEADLINE, add, add_started

from memberflow.membership.errors import ClusterUnreachable, WrongCluster
from memberflow.membership.etcd_errors import EtcdError, Kind
from support.checks.etcd_errors import raises_etcd_error
from support.harness.core import eventually


def test_a_look_at_a_healthy_cluster(backend):
    """Everybody is seen, and through everybody one can read."""
    status = backend.etcd.check_status()
    ids = {m.id for m in status.members}
    assert len(ids) == 3
    assert ids == set(status.statuses) == set(status.readers) == set(status.progress)
    assert status.leader in ids
    assert all(s.leader == status.leader and not s.is_learner for s in status.statuses.values())
    assert (status.list_conflicts, status.unresponsive, status.alarms) == ((), {}, ())
    assert status.members == backend.etcd.members()


def test_a_member_to_be_avoided_is_not_asked(backend):
    """Its row is there, its own word is not."""
    avoided = next(m for m in backend.etcd.check_status().members if m.id != backend.etcd.check_status().leader)
    status = backend.etcd.check_status(avoid=[avoided.id])
    assert avoided.id in {m.id for m in status.members}
    assert avoided.id not in status.statuses
    assert avoided.id not in status.readers


def test_healthy_members_reach_each_other(backend):
    """Each says whom it dials and lists, and the leader has lost no snapshot."""
    status = backend.etcd.check_status()
    linked = backend.etcd.with_peer_connectivity(status)
    assert (linked.disconnected, linked.without_metrics) == ((), ())
    first = status.members[0]
    assert backend.etcd.peer_member_ids(first.peer_urls) == {member.id for member in status.members}
    assert backend.etcd.failed_snapshot_sends(first.id) == 0


def test_a_look_at_another_cluster_than_the_expected_one_fails(backend):
    """It is no evidence of anything; with the right ID the same look succeeds."""
    cluster_id = backend.etcd.check_status().cluster_id
    with pytest.raises(WrongCluster, match=f"for cluster {cluster_id}, not for cluster abc"):
        backend.etcd.pinned_to("abc").check_status()
    assert backend.etcd.pinned_to(cluster_id).check_status().cluster_id == cluster_id


def test_a_leader_to_be_avoided_still_commits_and_hands_over(backend):
    """It is not looked at; what must be sent to it still gets there."""
    before = backend.etcd.check_status()
    status = backend.etcd.check_status(avoid=[before.leader, *before.endpoints_of(before.leader)])
    assert status.leader == before.leader
    assert status.leader not in status.statuses
    backend.etcd.commit()
    heir = next(m for m in status.voters if m.id != status.leader)
    backend.etcd.move_leader(heir.id, DEADLINE)
    eventually(lambda: backend.etcd.check_status().leader == heir.id, "the heir to lead")


def test_an_added_learner_is_in_the_list_and_has_not_started(backend):
    """Without a name, without a client URL, without a word of its own."""
    member = add(backend)
    status = backend.etcd.check_status()
    assert member == status.member(member.id)
    assert (member.is_learner, member.name, member.client_urls) == (True, "", ())
    assert member.id in status.unresponsive
    assert member.id not in status.readers
    assert status.progress[member.id].match == 0


def test_an_add_of_the_same_peer_url_is_refused(backend):
    """Whoever has it; within the same second etcd makes the same ID of it, and refuses that."""
    member = add(backend)
    with raises_etcd_error(Kind.PeerURLExist, Kind.MemberExist):
        backend.etcd.add_learner(member.peer_urls, DEADLINE)


def test_one_learner_at_a_time(backend):
    """etcd's default for --max-learners."""
    add(backend)
    with raises_etcd_error(Kind.TooManyLearners):
        backend.etcd.add_learner(("http://127.0.0.1:7",), DEADLINE)


def test_a_learner_that_never_started_is_not_promoted(backend):
    """By etcd itself: its log is not in sync."""
    member = add(backend)
    with raises_etcd_error(Kind.LearnerNotReady):
        backend.etcd.promote(member.id, DEADLINE)


def test_a_synced_learner_becomes_a_voter_once(backend):
    """And a voter can't be promoted."""
    member = add_started(backend)
    backend.etcd.promote(member.id, DEADLINE)

    def all_agree():
        status = backend.etcd.check_status()
        own = status.statuses.get(member.id)
        return own and not own.is_learner and not status.member(member.id).is_learner and member.id in status.readers

    eventually(all_agree, "everybody to say voter")
    with raises_etcd_error(Kind.MemberNotLearner):
        backend.etcd.promote(member.id, DEADLINE)


def test_unknown_members(backend):
    """Neither promoted nor removed."""
    with raises_etcd_error(Kind.MemberNotFound):
        backend.etcd.promote("abc", DEADLINE)
    with raises_etcd_error(Kind.MemberNotFound):
        backend.etcd.remove("abc", DEADLINE)


def test_a_removed_member_is_gone_for_good(backend):
    """Its ID never comes back, not even for the same peer URL."""
    member = add(backend)
    backend.etcd.remove(member.id, DEADLINE)
    assert member.id not in {m.id for m in backend.etcd.members()}
    with raises_etcd_error(Kind.MemberNotFound):
        backend.etcd.remove(member.id, DEADLINE)
    again = eventually(lambda: _added_again(backend, member.peer_urls), "the slot to be free")
    assert again.id != member.id


def _added_again(backend, peer_urls):
    try:
        return backend.etcd.add_learner(peer_urls, DEADLINE)
    except EtcdError as error:
        # The same URL within the same second makes the same ID, and that one is removed.
        if error.kind in (Kind.MemberExist, Kind.MemberNotFound, Kind.Unhealthy):
            return None
        raise


def test_hosts_have_ip_addresses(backend):
    """Also an IP address. In the real client, a name that nobody knows has none."""
    found = backend.etcd.resolve(["localhost", "127.0.0.1"])
    assert found["127.0.0.1"] == {"127.0.0.1"}
    assert "127.0.0.1" in found["localhost"]


def test_a_learners_peer_port_names_its_cluster(backend):
    """Without any credential. Without TLS it has no certificate."""
    member = add_started(backend)
    assert backend.etcd.peer_cluster_id(member.peer_urls) == backend.etcd.check_status().cluster_id
    assert backend.etcd.peer_issuer(member.peer_urls) == ""


@pytest.mark.parametrize("end", ["kill", "freeze"])
def test_a_member_that_does_not_live_is_silent_on_both_ports(backend, end):
    """And its log stays where it was, however many entries come."""
    member = add_started(backend)
    getattr(backend, end)(member.id)
    status = backend.etcd.check_status()
    assert member.id in status.unresponsive
    with raises_etcd_error(Kind.Unreachable):
        backend.etcd.peer_cluster_id(member.peer_urls)
    backend.etcd.commit()
    assert backend.etcd.check_status().progress[member.id].match == status.progress[member.id].match


def test_a_commit_is_one_more_raft_entry(backend):
    """What was proposed before it is decided by then."""
    before = backend.etcd.check_status()
    backend.etcd.commit()
    after = backend.etcd.check_status()
    assert after.statuses[after.leader].raft_index > before.statuses[before.leader].raft_index


def test_a_voter_that_only_the_leader_reaches_lives(backend):
    """Hidden from this worker it acknowledges entries. Frozen it does not, although raft still replicates to it."""
    leader = backend.etcd.check_status().leader
    hidden = next(m.id for m in backend.etcd.check_status().voters if m.id != leader)
    backend.hide(hidden)
    status = backend.etcd.check_status()
    assert (hidden in status.unresponsive, status.up_via_leader, status.down_voters) == (True, (hidden,), ())
    backend.freeze(hidden)
    status = backend.etcd.check_status()
    assert (status.up_via_leader, status.unknown_voters, [m.id for m in status.down_voters]) == ((), (), [hidden])


def test_no_add_while_one_of_three_is_down(backend):
    """Not even of a learner."""
    status = backend.etcd.check_status()
    down = next(m.id for m in status.voters if m.id != status.leader)
    backend.kill(down)
    eventually(lambda: down in backend.etcd.check_status().silent, "its silence")
    with raises_etcd_error(Kind.Unhealthy):
        eventually(lambda: _refused_add(backend), "etcd to notice that a member is down")


def _refused_add(backend):
    """Removes what was added too early: etcd notices a dead member by its connection, a moment later."""
    member = add(backend)
    backend.etcd.remove(member.id, DEADLINE)


@pytest.mark.voters(1)
def test_a_dead_learner_can_be_promoted_by_etcd(backend):
    """The server compares logs and never asks whether the member lives: this is why memberflow asks it."""
    member = add_started(backend)
    backend.kill(member.id)
    backend.etcd.promote(member.id, DEADLINE)
    with pytest.raises(ClusterUnreachable):
        eventually(backend.etcd.members, "the loss of quorum")


def test_without_quorum_nothing_can_be_read_and_a_change_hangs(backend):
    """And what was proposed may be applied when quorum returns."""
    member = add_started(backend)
    status = backend.etcd.check_status()
    followers = [m.id for m in status.voters if m.id != status.leader]
    for follower in followers:
        backend.kill(follower)
    with pytest.raises(EtcdError, check=lambda e: e.applied == "maybe" or e.kind is Kind.NoLeader):
        backend.etcd.promote(member.id, 1.0)
    with pytest.raises(ClusterUnreachable):
        backend.etcd.check_status()
    for follower in followers:
        backend.revive(follower)
    after = eventually(lambda: _looked(backend), "quorum")
    assert {m.id for m in status.members} == {m.id for m in after.members}


def _looked(backend):
    try:
        return backend.etcd.check_status()
    except ClusterUnreachable:
        return None
