"""A newcomer whose settings endanger the cluster gets no vote until they are mended."""

from __future__ import annotations

import pytest

from support.harness.core import Cluster, Join, eventually
from support.harness.etcd_versions import latest_binary
from tools.versions import courses
from tools.versions.courses import Mix

# Less than etcd's default of 2 GB, which the voters have.
SMALL = ("--quota-backend-bytes=33554432",)


def waiting_for(join: Join, told: str) -> None:
    """Waits until the join tells this reason."""
    workflow_id = join.cluster.workflow_id(join.new)
    eventually(lambda: told in join.cluster.harness.waiting_for(workflow_id), "the reason of the wait", 60)
    assert not join.cluster.sent("MemberPromote")


def mended(join: Join) -> None:
    """Its member starts again with other settings, and the join goes on by itself."""
    join.new.stop()
    join.new.flags = ()
    join.cluster.revive(join.new)
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end


def test_a_newcomer_with_a_smaller_quota(harness):
    """The wait names the cause and the cure."""
    # Young: etcd sends no snapshot, after which the learner would be silent and show no quota.
    cluster = harness.cluster(fresh=True)
    join = cluster.join(cluster.new_member(flags=SMALL))
    join.start_member()
    waiting_for(join, "its quota is 34 MB, and the others' is 2147 MB")
    waiting_for(join, "restart it with the --quota-backend-bytes of the others")
    mended(join)


@pytest.mark.parametrize("version", ["3.5", "3.7"])
def test_a_newcomer_whose_quota_is_smaller_than_the_database(harness, version):
    """It makes the cluster read-only, also as a learner. So its join takes it back, and the alarm that it raised."""
    binary = latest_binary(version)
    cluster = harness.cluster(fresh=True, binary=binary)
    # Values of 1 MB: after more than a hundred entries etcd sends a snapshot, and the learner is silent.
    cluster.fill(40, size=1_000_000)
    before = cluster.roles()
    join = cluster.join(cluster.new_member(flags=SMALL, binary=binary))
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "rolled-back"), end
    assert "read-only" in end.json["reason"], end
    assert cluster.roles() == before
    assert cluster.accepts_writes()


def test_a_newcomer_that_is_older_than_every_voter(harness):
    """The last old voter is upgraded while the join waits for its member, which still runs the old version."""
    mix = Mix(("3.6", "3.7", "3.7"), "3.6", "3.7")
    cluster = courses.build(harness, mix)
    join = cluster.join(cluster.new_member(binary=latest_binary(mix.new_member)))
    join.member_env()
    last = cluster.members[0]
    last.stop()
    last.binary = latest_binary("3.7")
    cluster.revive(last)
    join.start_member()
    waiting_for(join, "it runs etcd 3.6.")
    join.new.binary = latest_binary("3.7")
    mended(join)


def test_a_newcomer_that_advertises_its_own_machine(harness):
    """The voters advertise names, which only the file's endpoints help this worker to reach."""
    cluster = harness.cluster(fresh=True, stable=False)
    advertise_names(cluster)
    harness.wait_until_stable(cluster)
    join = cluster.join(cluster.new_member())
    join.start_member()
    waiting_for(join, f"it advertises {join.new.advertised}, which only its own machine reaches")
    assert harness.run("cancel", cluster.name, join.new.name).code == 0


def advertise_names(cluster: Cluster) -> None:
    """The voters advertise names that do not resolve here, as behind NAT. The clusters file has their addresses."""
    cluster.single_use = True
    cluster.endpoints_override = cluster.endpoints()
    for member in cluster.members:
        member.stop()
        member.advertised = f"http://{member.name}.invalid:2379"
        cluster.revive(member)
