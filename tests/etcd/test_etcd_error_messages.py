"""The texts that docs/runbook.md explains are etcd's own: each is provoked here, on real members."""

from __future__ import annotations

import re
import shutil
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest

from memberflow.etcd.connection import etcd3
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local import loopback
from memberflow.local.etcd_cluster import LocalMember, bootstrap, kill_all
from support.harness.core import MIN_PEER_CONNECTION_AGE, eventually
from support.harness.etcd_versions import latest_binary

PAGE = (Path(__file__).parents[2] / "docs" / "runbook.md").read_text()
(SECTION,) = re.findall(r"^## What etcd and kubeadm say\n(.*?)^## ", PAGE, re.MULTILINE | re.DOTALL)


@dataclass
class World:
    """Three voters, a learner that has not started, and a machine that is not in the cluster."""

    etcd: list[LocalMember]
    #: The answer to an add right after the voters had met.
    early: str
    learner: int = 0

    def ask(self, method, member=0, **fields):
        """A member's answer, or the text of its refusal."""
        client = etcd3.client("127.0.0.1", self.etcd[member].client_port, timeout=5)
        try:
            request = getattr(rpc_pb2, f"Member{method}Request")(**fields)
            return getattr(client.clusterstub, f"Member{method}")(request, timeout=8)
        except grpc.RpcError as error:
            return error.details()
        finally:
            client.close()

    def lead(self):
        """The first member leads. A new leader does not know how far the others were, and etcd says other things."""
        first = next(row.ID for row in self.ask("List").members if row.name == self.etcd[0].name)
        for member in self.etcd[1:3]:
            client = etcd3.client("127.0.0.1", member.client_port, timeout=5)
            with suppress(grpc.RpcError):  # it does not lead
                client.maintenancestub.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=first), timeout=8)
            client.close()

    def add(self, member):
        return self.ask("Add", peerURLs=[self.etcd[member].peer_url], isLearner=True)

    def start(self, member, *listed, state="existing"):
        """A member's first start, as one of these members."""
        cluster = ",".join(f"{m.name}={m.peer_url}" for m in (self.etcd[number] for number in listed))
        values = {"ETCD_INITIAL_CLUSTER": cluster, "ETCD_INITIAL_CLUSTER_STATE": state}
        own = {"ETCD_INITIAL_ADVERTISE_PEER_URLS": self.etcd[member].peer_url, "ETCD_INITIAL_CLUSTER_TOKEN": "texts"}
        self.etcd[member].start({**values, **own})

    def logged(self, member, text):
        """The text, once the member has logged it. Then its machine is empty."""
        log = self.etcd[member].directory / "etcd.log"
        eventually(lambda: text in log.read_text(), f"the log to say: {text}", 20)
        self.etcd[member].kill()
        shutil.rmtree(log.parent)
        return text


@pytest.fixture(scope="module")
def world(etcd_binary, tmp_path_factory):
    folder = tmp_path_factory.mktemp("texts")
    etcd = [LocalMember(f"etcd-{n}", etcd_binary, folder / f"etcd-{n}") for n in range(1, 6)]
    bootstrap(etcd[:3], "texts")
    made = World(etcd, early="")
    made.lead()
    made.early = made.add(3)
    time.sleep(MIN_PEER_CONNECTION_AGE)  # etcd's HealthInterval
    made.learner = made.add(3).member.ID
    yield made
    kill_all(etcd)


def promote_a_voter(world, text):
    """A voter that lags a little gets the text of a learner that does."""
    voter = next(row.ID for row in world.ask("List").members if not row.isLearner)
    return eventually(lambda: (told := world.ask("Promote", ID=voter)) == text and told, text, 20, 0.2)


def remove_the_only_member(world, text):
    world.start(4, 4, state="new")
    world.etcd[4].wait_until_serving()
    return world.ask("Remove", member=4, ID=world.ask("List", member=4).members[0].ID)


def start_with_another_list(world, text):
    world.start(3, 0, 3)
    return world.logged(3, text)


def start_with_an_old_list(world, text):
    """One of its members was replaced since."""
    world.start(3, 0, 1, 4, 3)
    return world.logged(3, text)


def start_as_a_new_cluster(world, text):
    world.start(3, 0, 1, 2, 3, state="new")
    return world.logged(3, text)


def ask_a_learner(world, text):
    world.start(3, 0, 1, 2, 3)
    world.etcd[3].wait_until_serving()
    return world.ask("List", member=3, linearizable=True)


def start_a_removed_member(world, text):
    """The learner of the scene before."""
    world.ask("Remove", ID=world.learner)
    eventually(lambda: world.etcd[3].process.exit_code() is not None, "the removed member to end")
    world.etcd[3].start()
    return world.logged(3, text)


def start_a_voter_without_its_data(world, text, state="new"):
    world.etcd[2].kill()
    shutil.rmtree(world.etcd[2].directory, ignore_errors=True)
    world.start(2, 0, 1, 2, state=state)
    return world.logged(2, text)


def start_with_a_flag_beside_the_environment(world, text):
    world.etcd[4].kill()  # it served the scene of the only member
    shutil.rmtree(world.etcd[4].directory)
    world.etcd[4].flags = ("--name=another",)
    world.start(4, 4, state="new")
    return world.logged(4, text)


def start_with_a_file(world, text):
    file = world.etcd[4].directory.parent / "etcd.yaml"
    file.write_text(f"data-dir: {file.parent}/of-the-file\nlisten-client-urls: {world.etcd[4].client_url}\n")
    world.etcd[4].flags = (f"--config-file={file}",)
    world.start(4, 4, state="new")
    return world.logged(4, text)


def start_where_no_voter_answers(world, text):
    """To a voter that refuses its peer certificate, the same."""
    new = world.etcd[4]
    new.flags = ()
    values = {"ETCD_INITIAL_CLUSTER": f"etcd-1=http://127.0.0.1:1,{new.name}={new.peer_url}"}
    new.start({**values, "ETCD_INITIAL_CLUSTER_STATE": "existing", "ETCD_INITIAL_ADVERTISE_PEER_URLS": new.peer_url})
    return world.logged(4, text)


# In this order: some scenes need what those before them left.
SCENES = {
    "etcdserver: unhealthy cluster": lambda world, _: world.early,
    "etcdserver: too many learner members in cluster": lambda world, _: world.add(4),
    "etcdserver: Peer URLs already exists": lambda world, _: world.add(0),
    "etcdserver: member not found": lambda world, _: world.ask("Remove", ID=1),
    "etcdserver: can only promote a learner member which is in sync with leader": (
        lambda world, _: world.ask("Promote", ID=world.learner)
    ),
    "etcdserver: can only promote a learner member": promote_a_voter,
    "etcdserver: re-configuration failed due to not enough started members": remove_the_only_member,
    "member count is unequal": start_with_another_list,
    "no match found for existing member": start_with_an_old_list,
    "cluster ID mismatch": start_as_a_new_cluster,
    "etcdserver: rpc not supported for learner": ask_a_learner,
    "the member has been permanently removed from the cluster": start_a_removed_member,
    "conflicting environment variable is shadowed by corresponding command-line flag": (
        start_with_a_flag_beside_the_environment
    ),
    "other configuration command line flags and environment variables will be ignored if provided": start_with_a_file,
    "could not retrieve cluster information from the given URLs": start_where_no_voter_answers,
    "has already been bootstrapped": start_a_voter_without_its_data,
    "is out of range [lastIndex(0)]": lambda world, text: start_a_voter_without_its_data(world, text, "existing"),
}


def test_etcd_says_what_the_runbook_explains(world):
    """A text that etcd words in another way is found by nobody."""
    said = {text: scene(world, text) for text, scene in SCENES.items()}
    assert said == {text: text for text in SCENES}


def test_each_text_in_the_runbook_has_its_scene():
    """But those of kubeadm, which are in its own source."""
    assert set(re.findall(r"^\| `(.+?)` \|", SECTION, re.MULTILINE)) == {*SCENES, UNREADABLE}


UNREADABLE = "unmarshal should never fail"


def test_a_log_of_3_5_stops_a_new_member_of_3_7(tmp_path):
    """The voter runs 3.6 by now. The cure of the runbook puts a snapshot in the place of the old entries."""
    voter, new = (LocalMember(name, latest_binary("3.5"), tmp_path / name) for name in ("old", "new"))
    world = World([voter, new], early="")

    def restart(*flags):
        voter.stop()
        voter.flags = flags
        voter.start()
        voter.wait_until_serving()

    bootstrap([voter], "upgrade")
    try:
        voter.binary, new.binary = latest_binary("3.6"), latest_binary("3.7")
        restart()
        page = f"{voter.client_url}/version"
        eventually(lambda: b'"etcdcluster":"3.6' in loopback.get(page, timeout=1), "the version of the cluster")
        world.add(1)
        world.start(1, 0, 1)
        world.logged(1, UNREADABLE)
        restart("--snapshot-count=1")
        restart()
        world.start(1, 0, 1)
        new.wait_until_serving()
    finally:
        kill_all([voter, new])
