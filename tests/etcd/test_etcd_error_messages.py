"""Reproduces on real members every etcd error message that docs/runbook.md explains."""

from __future__ import annotations

import re
import shutil
import time
from contextlib import closing, suppress
from dataclasses import dataclass

import grpc
import pytest

from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.connection import etcd3
from memberflow.local import loopback
from memberflow.local.etcd_cluster import LocalMember, bootstrap, kill_all
from support.harness.core import MIN_PEER_CONNECTION_AGE, eventually
from support.harness.etcd_versions import MINORS, latest_binary
from support.repository import ROOT

RUNBOOK = (ROOT / "docs" / "runbook.md").read_text()
(SECTION,) = [section for section in RUNBOOK.split("\n## ") if "| `etcdserver: Peer URLs already exists` |" in section]


@dataclass
class Deployment:
    """Three voters, an unstarted learner, and a member that is not in the cluster."""

    etcd: list[LocalMember]
    #: The error from a MemberAdd request sent right after the voters connected.
    early_add_error: str
    learner: int = 0

    def request(self, method, member=0, **fields):
        """Send a Member* request, and return the response or the error message."""
        client = etcd3.client("127.0.0.1", self.etcd[member].client_port, timeout=5)
        try:
            request = getattr(rpc_pb2, f"Member{method}Request")(**fields)
            return getattr(client.clusterstub, f"Member{method}")(request, timeout=8)
        except grpc.RpcError as error:
            return error.details()
        finally:
            client.close()

    def make_first_leader(self):
        """Transfer leadership now: a newly elected leader lacks replication progress, and returns other errors."""
        first = next(entry.ID for entry in self.request("List").members if entry.name == self.etcd[0].name)
        for member in self.etcd[1:3]:
            client = etcd3.client("127.0.0.1", member.client_port, timeout=5)
            with suppress(grpc.RpcError):  # not the leader
                client.maintenancestub.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=first), timeout=8)
            client.close()

    def add(self, member):
        return self.request("Add", peerURLs=[self.etcd[member].peer_url], isLearner=True)

    def start(self, member, *initial_members, state="existing"):
        """Start a member for the first time, with the given members in ETCD_INITIAL_CLUSTER."""
        cluster = ",".join(f"{m.name}={m.peer_url}" for m in (self.etcd[number] for number in initial_members))
        member_env = {"ETCD_INITIAL_CLUSTER": cluster, "ETCD_INITIAL_CLUSTER_STATE": state}
        common_env = {
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.etcd[member].peer_url,
            "ETCD_INITIAL_CLUSTER_TOKEN": "texts",
        }
        self.etcd[member].start({**member_env, **common_env})

    def wait_for_log(self, member, text):
        """Wait until the member logs `text`, then kill it, delete its data and return `text`."""
        log = self.etcd[member].directory / "etcd.log"
        eventually(lambda: text in log.read_text(), f"the log message: {text}", 20)
        self.etcd[member].kill()
        shutil.rmtree(log.parent)
        return text


@pytest.fixture(scope="module")
def deployment(etcd_binary, tmp_path_factory):
    directory = tmp_path_factory.mktemp("texts")
    etcd = [LocalMember(f"etcd-{n}", etcd_binary, directory / f"etcd-{n}") for n in range(1, 6)]
    bootstrap(etcd[:3], "texts")
    deployment = Deployment(etcd, early_add_error="")
    deployment.make_first_leader()
    deployment.early_add_error = deployment.add(3)
    time.sleep(MIN_PEER_CONNECTION_AGE)  # etcd's HealthInterval
    deployment.learner = deployment.add(3).member.ID
    yield deployment
    kill_all(etcd)


def promote_a_voter(deployment, text):
    """Retry, because a slightly lagging voter gets the error for a lagging learner."""
    voter = next(entry.ID for entry in deployment.request("List").members if not entry.isLearner)
    return eventually(lambda: (error := deployment.request("Promote", ID=voter)) == text and error, text, 20, 0.2)


def remove_the_only_member(deployment, text):
    deployment.start(4, 4, state="new")
    deployment.etcd[4].wait_until_serving()
    return deployment.request("Remove", member=4, ID=deployment.request("List", member=4).members[0].ID)


def start_with_missing_members(deployment, text):
    deployment.start(3, 0, 3)
    return deployment.wait_for_log(3, text)


def start_with_stale_members(deployment, text):
    """Start with a list in which one member has since been replaced."""
    deployment.start(3, 0, 1, 4, 3)
    return deployment.wait_for_log(3, text)


def start_as_a_new_cluster(deployment, text):
    deployment.start(3, 0, 1, 2, 3, state="new")
    return deployment.wait_for_log(3, text)


def list_members_at_learner(deployment, text):
    deployment.start(3, 0, 1, 2, 3)
    deployment.etcd[3].wait_until_serving()
    return deployment.request("List", member=3, linearizable=True)


def start_a_removed_member(deployment, text):
    """Remove and restart the learner that `list_members_at_learner` started."""
    deployment.request("Remove", ID=deployment.learner)
    eventually(lambda: deployment.etcd[3].process.exit_code() is not None, "the removed member to exit")
    deployment.etcd[3].start()
    return deployment.wait_for_log(3, text)


def start_a_voter_without_its_data(deployment, text, state="new"):
    deployment.etcd[2].kill()
    shutil.rmtree(deployment.etcd[2].directory, ignore_errors=True)
    deployment.start(2, 0, 1, 2, state=state)
    return deployment.wait_for_log(2, text)


def start_with_conflicting_flag(deployment, text):
    deployment.etcd[4].kill()  # still running from `remove_the_only_member`
    shutil.rmtree(deployment.etcd[4].directory)
    deployment.etcd[4].flags = ("--name=another",)
    deployment.start(4, 4, state="new")
    return deployment.wait_for_log(4, text)


def start_with_config_file(deployment, text):
    file = deployment.etcd[4].directory.parent / "etcd.yaml"
    file.write_text(f"data-dir: {file.parent}/of-the-file\nlisten-client-urls: {deployment.etcd[4].client_url}\n")
    deployment.etcd[4].flags = (f"--config-file={file}",)
    deployment.start(4, 4, state="new")
    return deployment.wait_for_log(4, text)


def start_with_discovery(deployment, text):
    deployment.etcd[4].flags = ("--discovery-srv=example.invalid",)
    deployment.start(4, 0, 4)
    return deployment.wait_for_log(4, text)


def start_without_reachable_voter(deployment, text):
    """Provoke the error that also appears when the voters reject the peer certificate."""
    new = deployment.etcd[4]
    new.flags = ()
    member_env = {"ETCD_INITIAL_CLUSTER": f"etcd-1=http://127.0.0.1:1,{new.name}={new.peer_url}"}
    new.start(
        {**member_env, "ETCD_INITIAL_CLUSTER_STATE": "existing", "ETCD_INITIAL_ADVERTISE_PEER_URLS": new.peer_url}
    )
    return deployment.wait_for_log(4, text)


# The order matters: some reproducers depend on the state that earlier ones leave behind.
REPRODUCERS = {
    "etcdserver: unhealthy cluster": lambda deployment, _: deployment.early_add_error,
    "etcdserver: too many learner members in cluster": lambda deployment, _: deployment.add(4),
    "etcdserver: Peer URLs already exists": lambda deployment, _: deployment.add(0),
    "etcdserver: member not found": lambda deployment, _: deployment.request("Remove", ID=1),
    "etcdserver: can only promote a learner member which is in sync with leader": (
        lambda deployment, _: deployment.request("Promote", ID=deployment.learner)
    ),
    "etcdserver: can only promote a learner member": promote_a_voter,
    "etcdserver: re-configuration failed due to not enough started members": remove_the_only_member,
    "member count is unequal": start_with_missing_members,
    "no match found for existing member": start_with_stale_members,
    "cluster ID mismatch": start_as_a_new_cluster,
    "etcdserver: rpc not supported for learner": list_members_at_learner,
    "the member has been permanently removed from the cluster": start_a_removed_member,
    "conflicting environment variable is shadowed by corresponding command-line flag": (start_with_conflicting_flag),
    "other configuration command line flags and environment variables will be ignored if provided": (
        start_with_config_file
    ),
    "multiple discovery or bootstrap flags are set": start_with_discovery,
    "could not retrieve cluster information from the given URLs": start_without_reachable_voter,
    "has already been bootstrapped": start_a_voter_without_its_data,
    "is out of range [lastIndex(0)]": lambda deployment, text: start_a_voter_without_its_data(
        deployment, text, "existing"
    ),
}


def test_etcd_emits_documented_messages(deployment):
    """Operators search the runbook for the exact text."""
    messages = {text: reproduce(deployment, text) for text, reproduce in REPRODUCERS.items()}
    assert messages == {text: text for text in REPRODUCERS}


def test_every_documented_message_has_a_reproducer():
    """kubeadm's messages are exempt, since they come from its own source."""
    assert set(re.findall(r"^\| `(.+?)` \|", SECTION, re.MULTILINE)) == {*REPRODUCERS, UNMARSHAL_PANIC}


def damage_a_record(data):
    [wal] = (data / "wal").glob("*.wal")
    wal.write_bytes(wal.read_bytes().replace(b"a value", b"garbage", 1))


DAMAGES = {
    ("crc mismatch", "failed to read WAL"): damage_a_record,
    ("failed to find database snapshot file",): lambda data: (data / "snap" / "db").unlink(),
    ("failed to open database", "invalid database"): lambda data: (data / "snap" / "db").write_bytes(b"x" * 65536),
}


@pytest.mark.parametrize("messages", DAMAGES, ids=lambda messages: messages[0])
@pytest.mark.parametrize("minor", MINORS)
def test_etcd_rejects_damaged_data_with_a_documented_message(minor, messages, tmp_path):
    member = LocalMember("etcd-1", latest_binary(minor), tmp_path, flags=("--snapshot-count=5",))
    bootstrap([member], "damaged")
    try:
        with closing(etcd3.client("127.0.0.1", member.client_port, timeout=5)) as client:
            for _ in range(20):
                client.put("key", "a value")
        member.stop()
        DAMAGES[messages](tmp_path / "data" / "member")
        member.start()
        assert member.process.wait(30)
    finally:
        kill_all([member])
    found = [message for message in messages if message in member.process.log.read_text()]
    assert found, member.process.last_lines()
    assert [message for message in found if f"`{message}`" not in RUNBOOK] == []


UNMARSHAL_PANIC = "unmarshal should never fail"


def test_snapshot_lets_3_7_member_join_cluster_with_3_5_log(tmp_path):
    """Log entries from 3.5 crash a new 3.7 member. The runbook's workaround replaces them with a snapshot."""
    voter, new = (LocalMember(name, latest_binary("3.5"), tmp_path / name) for name in ("old", "new"))
    deployment = Deployment([voter, new], early_add_error="")

    def restart(*flags):
        voter.stop()
        voter.flags = flags
        voter.start()
        voter.wait_until_serving()

    bootstrap([voter], "upgrade")
    try:
        voter.binary, new.binary = latest_binary("3.6"), latest_binary("3.7")
        restart()
        url = f"{voter.client_url}/version"
        eventually(lambda: b'"etcdcluster":"3.6' in loopback.get(url, timeout=1), "the cluster version to become 3.6")
        deployment.add(1)
        deployment.start(1, 0, 1)
        deployment.wait_for_log(1, UNMARSHAL_PANIC)
        restart("--snapshot-count=1")
        restart()
        deployment.start(1, 0, 1)
        new.wait_until_serving()
    finally:
        kill_all([voter, new])
