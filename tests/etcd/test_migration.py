"""A command fails if the endpoints lead only to another cluster, although the recorded one is still running."""

from __future__ import annotations

import gc
import json
from contextlib import closing
from types import SimpleNamespace

import pytest
from stub_members import StubMember, add_guest_user, authenticate_count, client, enable_auth
from temporalio.testing import ActivityEnvironment

from activities.identity import check_status_and_identity
from activities.inspections import Inspections
from memberflow.clusters import ClustersFile
from memberflow.etcd.client import EtcdClient
from memberflow.etcd.discovery import Discovery
from memberflow.local.etcd_cluster import bootstrap
from memberflow.local.processes import free_port
from memberflow.membership.reasons.errors import ClusterUnreachable, WrongCluster
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind
from memberflow.payloads.activity_io import InspectInput, PreflightInput
from memberflow.payloads.requests import PlanRequest
from support.checks.etcd_errors import raises_etcd_error
from support.faults.latency import Latency
from support.harness.member import Member

PASSWORD = "pass-of-root"
# The name and the password of each cluster, which has a single member. `old` is the recorded cluster.
CLUSTERS = {"old": PASSWORD, "new": PASSWORD, "without_auth": None, "other_password": "another password"}


@pytest.fixture(scope="module")
def members(etcd_binary, tmp_path_factory):
    """Yield the member of each cluster by its name, with the cluster's ID as `cluster_id`."""
    members = {name: Member(name, etcd_binary, tmp_path_factory.mktemp(name) / "etcd") for name in CLUSTERS}
    for name, member in members.items():
        bootstrap([member], name)
        with client(member.client_url) as etcd:
            member.cluster_id = etcd.check_status().cluster_id
        if password := CLUSTERS[name]:
            enable_auth(member, password)
    yield SimpleNamespace(**members)
    for member in members.values():
        member.kill()


@pytest.fixture
def balancer(members, worker):
    """Yield a load balancer in front of the old cluster. It keeps its connections when `upstream` changes."""
    balancer = Latency(members.old.client_port)
    balancer.url = f"http://127.0.0.1:{balancer.port}"
    yield balancer
    worker.restart()
    gc.collect()  # closes the worker's connections, for which `close` waits
    balancer.close()


class Worker:
    """A worker's clusters file, and a Temporal in which the last change was made to the `recorded` member's cluster."""

    client = None

    def __init__(self, directory, recorded: Member) -> None:
        self._recorded = recorded
        self._file = directory / "clusters.toml"
        (directory / "password").write_text(PASSWORD)
        self.restart()

    def restart(self) -> None:
        self._clusters = ClustersFile(self._file, EtcdClient, Discovery().find)

    def configure(self, *endpoints: str) -> None:
        edited = self._file.with_suffix(".new")
        edited.write_text(
            f'[clusters.prod]\nendpoints = {json.dumps(endpoints)}\ncluster_id = "{self._recorded.cluster_id}"\n'
            'username = "root"\npassword_file = "password"\nallow.peer_urls = ["http://127.0.0.1:*"]\n'
        )
        edited.replace(self._file)

    def call_or_default(self, lookup, *_):
        lookup.close()
        return SimpleNamespace(cluster_id=self._recorded.cluster_id, voter_urls=(self._recorded.client_url,))

    def start_change(self) -> str:
        """Run the first status check of a change, and return the ID of the cluster that it is about."""
        return self._check("", ())

    def continue_change(self) -> str:
        """Likewise for a change that is already running on the recorded cluster."""
        return self._check(self._recorded.cluster_id, (self._recorded.client_url,))

    def _check(self, cluster_id: str, voter_urls: tuple[str, ...]) -> str:
        plan = PlanRequest(operation="remove", request={"cluster": "prod", "member": "old"})
        preflight = PreflightInput(plan, "change", cluster_id, voter_urls)
        _, status, _ = check_status_and_identity(preflight, self._clusters, self, lambda _: None)
        return status.cluster_id


@pytest.fixture
def worker(members, tmp_path):
    return Worker(tmp_path, members.old)


def unreachable_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


@pytest.mark.parametrize("target", ["new", "without_auth"])
def test_edited_endpoints_are_refused_while_a_running_change_continues(worker, members, target):
    other = getattr(members, target)
    worker.configure(unreachable_url(), other.client_url)
    with pytest.raises(WrongCluster) as on_new_worker:
        worker.start_change()
    assert f'cluster_id = "{other.cluster_id}"' in on_new_worker.value.hint
    assert worker.continue_change() == members.old.cluster_id
    with pytest.raises(WrongCluster) as on_running_worker:
        worker.start_change()
    assert on_running_worker.value.hint == on_new_worker.value.hint


def test_redirected_load_balancer_is_refused_although_the_old_connection_is_open(worker, members, balancer):
    worker.configure(balancer.url)
    assert worker.start_change() == members.old.cluster_id
    balancer.upstream = members.new.client_port
    with pytest.raises(WrongCluster, match=f"{balancer.url} belongs to cluster {members.new.cluster_id}"):
        worker.start_change()
    assert worker.continue_change() == members.old.cluster_id


def test_load_balancer_is_reconnected_before_refusing(worker, members, balancer):
    """The worker's connection leads to a machine that has since left the group."""
    balancer.upstream = members.new.client_port
    worker.configure(balancer.url)
    with pytest.raises(WrongCluster):
        worker.start_change()
    balancer.upstream = members.old.client_port
    assert worker.start_change() == members.old.cluster_id


def test_load_balancer_is_verified_without_sending_the_password_again(worker, members, balancer):
    worker.configure(balancer.url)
    worker.start_change()
    before = authenticate_count(members.old)
    worker.start_change()
    assert authenticate_count(members.old) == before


def test_one_endpoint_of_the_recorded_cluster_is_enough(worker, members):
    worker.configure(members.new.client_url, members.old.client_url)
    assert worker.start_change() == members.old.cluster_id


def test_unreachable_endpoints_fall_back_to_the_voters_of_the_last_change(worker, members):
    worker.configure(unreachable_url())
    assert worker.start_change() == members.old.cluster_id


def test_permissions_are_checked_at_the_voters_of_the_last_change(worker, members, tmp_path):
    add_guest_user(members.old)
    (tmp_path / "guest").write_text("pass-of-guest")
    file = tmp_path / "without_cluster_id.toml"
    file.write_text(
        f'[clusters.prod]\nendpoints = ["{unreachable_url()}"]\n'
        'username = "guest"\npassword_file = "guest"\nallow.peer_urls = ["http://127.0.0.1:*"]\n'
    )
    inspections = Inspections(ClustersFile(file, EtcdClient, Discovery().find), worker)
    refusal = ActivityEnvironment().run(inspections.check_access, InspectInput("prod"))
    assert refusal is not None
    assert refusal.code == Kind.PermissionDenied.name


@pytest.mark.parametrize("target", ["new", "without_auth"])
def test_rejected_password_is_reported_instead_of_another_clusters_id(worker, members, target):
    """The endpoint that rejects it may be the right cluster, with a rotated password."""
    worker.configure(getattr(members, target).client_url, members.other_password.client_url)
    with raises_etcd_error(Kind.AuthFailed):
        worker.start_change()


def test_running_worker_reports_that_its_only_endpoint_rejects_the_password(worker, members, balancer):
    worker.configure(balancer.url)
    worker.start_change()
    balancer.upstream = members.other_password.client_port
    with raises_etcd_error(Kind.AuthFailed):
        worker.start_change()


def test_endpoint_without_a_leader_is_not_outvoted_by_another_cluster(worker, members):
    """It cannot issue a token, and so cannot show that it belongs to the recorded cluster."""
    errors = {"Authenticate": "etcdserver: no leader", "Status": "etcdserver: user name is empty"}
    with closing(StubMember(lambda method, _: errors[method])) as electing:
        worker.configure(members.new.client_url, electing.url)
        with pytest.raises(ClusterUnreachable, match="no leader"):
            worker.start_change()


def test_endpoint_that_has_led_to_another_cluster_is_not_excused_by_a_later_timeout(worker, members, monkeypatch):
    url = members.new.client_url
    timeout = EtcdError(Kind.DeadlineExceeded, "Deadline Exceeded", endpoint=url)
    monkeypatch.setattr(EtcdClient, "identify_endpoints", lambda *_: {url: timeout})
    worker.configure(url)
    with pytest.raises(WrongCluster):
        worker.start_change()


# ---- Without a recorded ID, as during `setup`. The first endpoint is outdated, and accepts the password. ----


@pytest.fixture
def root(tmp_path):
    """Return the settings for the root user."""
    (tmp_path / "password").write_text(PASSWORD)
    return {"username": "root", "password_file": tmp_path / "password"}


def test_token_of_the_first_endpoint_does_not_hide_another_cluster(members, root):
    with client(members.new.client_url, members.old.client_url, **root) as etcd:
        with pytest.raises(WrongCluster, match=f"belongs to cluster {members.old.cluster_id}"):
            etcd.check_status()
        assert etcd.pinned_to(members.old.cluster_id).check_status().cluster_id == members.old.cluster_id


def test_token_of_the_first_endpoint_does_not_hide_a_rejected_password(members, root):
    with (
        client(members.new.client_url, members.other_password.client_url, **root) as etcd,
        raises_etcd_error(Kind.AuthFailed),
    ):
        etcd.check_status()
