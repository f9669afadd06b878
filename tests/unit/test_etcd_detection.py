"""How a machine reaches etcd already: by the variables of etcdctl, or by the flags of its API server."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path

import pytest

from memberflow.local.etcd_detection import detect_etcd
from memberflow.membership.errors import InvalidConfiguration
from memberflow.settings import clusters_file, clusters_file_candidates

MANIFEST = """\
spec:
  containers:
  - command:
    - kube-apiserver
    - --etcd-servers=https://127.0.0.1:2379
    - --etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt
    - --etcd-certfile=/etc/kubernetes/pki/apiserver-etcd-client.crt
    - --etcd-keyfile=/etc/kubernetes/pki/apiserver-etcd-client.key
"""


@pytest.fixture
def shell(monkeypatch, tmp_path):
    """A shell without the variables of etcdctl, in an empty folder."""
    for name in ("ENDPOINTS", "DISCOVERY_SRV", "CACERT", "CERT", "KEY", "USER", "PASSWORD"):
        monkeypatch.delenv(f"ETCDCTL_{name}", raising=False)
    monkeypatch.delenv("MEMBERFLOW_CLUSTERS", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.chdir(tmp_path)
    return monkeypatch


def test_the_api_server_knows_etcd(shell, tmp_path):
    """On a control plane node nothing has to be set. Without a manifest there is nothing to know."""
    manifest = tmp_path / "kube-apiserver.yaml"
    assert detect_etcd(manifest) is None
    manifest.write_text(MANIFEST)
    known = detect_etcd(manifest)
    assert (known.source, known.endpoints) == (str(manifest), ("https://127.0.0.1:2379",))
    assert tomllib.loads(known.to_toml("k8s.eu", Path("/p")))["clusters"]["k8s.eu"] == {
        "endpoints": ["https://127.0.0.1:2379"],
        "ca": "/etc/kubernetes/pki/etcd/ca.crt",
        "cert": "/etc/kubernetes/pki/apiserver-etcd-client.crt",
        "key": "/etc/kubernetes/pki/apiserver-etcd-client.key",
    }


def test_endpoints_get_the_scheme_that_etcdctl_would_use(shell, tmp_path):
    """It takes them without one, and paths from the folder where it runs."""
    shell.setenv("ETCDCTL_ENDPOINTS", "10.0.0.11:2379, https://10.0.0.12:2379")
    assert detect_etcd().endpoints == ("http://10.0.0.11:2379", "https://10.0.0.12:2379")
    shell.setenv("ETCDCTL_CERT", "client.crt")
    with pytest.raises(InvalidConfiguration, match="ETCDCTL_CACERT is not set"):
        detect_etcd()
    shell.delenv("ETCDCTL_CERT")
    shell.setenv("ETCDCTL_CACERT", "ca.crt")
    known = detect_etcd()
    assert known.endpoints == ("https://10.0.0.11:2379", "https://10.0.0.12:2379")
    assert known.files == {"ca": str(tmp_path / "ca.crt")}
    shell.delenv("ETCDCTL_ENDPOINTS")
    assert detect_etcd().endpoints == ("https://127.0.0.1:2379",)


def test_endpoints_by_dns(shell):
    """Where etcdctl asks for SRV records, nobody has a list of endpoints. The worker asks for them, too."""
    shell.setenv("ETCDCTL_DISCOVERY_SRV", "example.com")
    assert detect_etcd().to_toml("prod", Path("/p")) == '[clusters.prod]\ndiscovery_srv = "example.com"\n'


def test_a_user_and_its_password(shell):
    """In one variable or in two. The password is in no table, and in no text of the object."""
    shell.setenv("ETCDCTL_ENDPOINTS", "10.0.0.11:2379")
    shell.setenv("ETCDCTL_USER", "root")
    with pytest.raises(InvalidConfiguration, match="set ETCDCTL_PASSWORD"):
        detect_etcd()
    shell.setenv("ETCDCTL_PASSWORD", "a:b")
    known = detect_etcd()
    assert (known.username, known.password) == ("root", "a:b")
    shell.delenv("ETCDCTL_PASSWORD")
    shell.setenv("ETCDCTL_USER", "root:a:b")
    assert detect_etcd() == known
    assert "a:b" not in repr(known) + known.to_toml("prod", Path("/p"))


def test_a_new_file_never_hides_an_older_one(shell, tmp_path):
    """The first one that is there counts. A new one is found from any folder."""
    here, users, machines = clusters_file_candidates()
    assert clusters_file() in (users, machines)
    users.parent.mkdir(parents=True)
    users.touch()
    assert clusters_file() == users == tmp_path / "config" / "memberflow" / "clusters.toml"
    here.touch()
    assert clusters_file() == here


def test_a_user_without_a_home_needs_no_clusters_file(shell):
    """As in a container, where TEMPORAL_ADDRESS is enough."""
    here, _, machines = clusters_file_candidates()
    shell.setattr("memberflow.settings.clusters_file_candidates", lambda: (here, machines))
    shell.setattr("os.geteuid", lambda: 1000)
    assert clusters_file() == here


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_clusters_file_of_another_user(shell, tmp_path):
    """It could name any file of ours as a password, for a server of that user's."""
    here = clusters_file_candidates()[0]
    here.touch()
    os.chown(here, 65534, 65534)
    with pytest.raises(InvalidConfiguration, match="belongs to another user"):
        clusters_file()
    shell.setenv("MEMBERFLOW_CLUSTERS", "clusters.toml")
    assert clusters_file() == here
