"""
How this machine reaches etcd already, as the table of a cluster in the clusters file.

Every operator of etcd has the variables of etcdctl, and every control plane node has the flags of its API server.
"""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass, field, replace
from pathlib import Path

from memberflow.membership.errors import InvalidConfiguration

API_SERVER = Path("/etc/kubernetes/manifests/kube-apiserver.yaml")
# The keys of a table, by the variables of etcdctl and by the flags of kube-apiserver.
_VARIABLES = {"ca": "ETCDCTL_CACERT", "cert": "ETCDCTL_CERT", "key": "ETCDCTL_KEY"}
_FLAGS = {"ca": "etcd-cafile", "cert": "etcd-certfile", "key": "etcd-keyfile"}


@dataclass(frozen=True)
class DetectedEtcd:
    """The endpoints and credentials of one cluster."""

    #: Where they were found.
    source: str
    endpoints: tuple[str, ...]
    #: Absolute paths, by their keys in the table: ca, cert, key.
    files: dict[str, str] = field(default_factory=dict)
    #: The user of etcd's auth. Empty: none.
    username: str = ""
    password: str = field(default="", repr=False)
    #: The domain whose SRV records name the endpoints. Empty: they are known.
    domain: str = ""

    def table(self, cluster: str, password_file: Path) -> str:
        """The cluster's table as TOML. The password is not in it."""
        where = {"discovery_srv": self.domain} if self.domain else {"endpoints": list(self.endpoints)}
        rows = {**where, **self.files}
        if self.username:
            rows |= {"username": self.username, "password_file": str(password_file)}
        name = cluster if "." not in cluster else f'"{cluster}"'
        lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in rows.items()]
        return "\n".join((f"[clusters.{name}]", *lines, ""))

    def at(self, endpoints: tuple[str, ...]) -> DetectedEtcd:
        """The same cluster, with other endpoints."""
        return replace(self, endpoints=endpoints)


def detect_etcd(api_server: Path = API_SERVER) -> DetectedEtcd | None:
    """
    The cluster that etcdctl reaches from this shell, or otherwise that of this machine's API server. None: neither.

    Raises InvalidConfiguration where a file can't be read or a password is missing.
    """
    return _from_etcdctl() or _from_api_server(api_server)


def _from_etcdctl() -> DetectedEtcd | None:
    given = {name: value for name, value in os.environ.items() if name.startswith("ETCDCTL_") and value}
    if not given.keys() & {"ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV", *_VARIABLES.values()}:
        return None
    files = {key: str(Path(given[name]).absolute()) for key, name in _VARIABLES.items() if name in given}
    username, _, password = given.get("ETCDCTL_USER", "").partition(":")
    if "ETCDCTL_PASSWORD" in given:
        username, password = given.get("ETCDCTL_USER", ""), given["ETCDCTL_PASSWORD"]
    if username and not password:
        raise InvalidConfiguration(f"ETCDCTL_USER is {username}, and there is no password: set ETCDCTL_PASSWORD, too")
    domain = given.get("ETCDCTL_DISCOVERY_SRV", "")  # as for etcdctl, it counts before the endpoints
    endpoints = _with_scheme(given.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379"), files)  # etcdctl's own default
    if not endpoints:
        raise InvalidConfiguration("ETCDCTL_ENDPOINTS names no endpoint")
    if "ca" not in files and (files or endpoints[0].startswith("https:")):
        raise InvalidConfiguration("ETCDCTL_CACERT is not set: name the CA that signed the members' certificates")
    return DetectedEtcd("the ETCDCTL_* variables", () if domain else endpoints, files, username, password, domain)


def _from_api_server(manifest: Path) -> DetectedEtcd | None:
    try:
        flags = dict(re.findall(r"--(etcd-[a-z]+)=([^\s\"']+)", manifest.read_text()))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise InvalidConfiguration(f"{manifest} can't be read: {error.strerror}. Run it as root") from None
    if "etcd-servers" not in flags:
        return None
    files = {key: flags[flag] for key, flag in _FLAGS.items() if flag in flags}
    return DetectedEtcd(str(manifest), _with_scheme(flags["etcd-servers"], files), files)


def _with_scheme(endpoints: str, files: dict[str, str]) -> tuple[str, ...]:
    """etcdctl takes endpoints without a scheme, and speaks TLS where it has a certificate."""
    scheme = "https" if files else "http"
    found = (each.strip() for each in endpoints.split(","))
    return tuple(each if "://" in each else f"{scheme}://{each}" for each in found if each)
