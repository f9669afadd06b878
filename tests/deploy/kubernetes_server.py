"""Runs a real kube-apiserver on an etcd cluster. There are no nodes or controllers, so objects are only stored."""

from __future__ import annotations

import fcntl
import json
import secrets
import shutil
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any, Self

from memberflow.local.processes import ChildProcess, free_port
from memberflow.settings import cache_dir
from support.harness.command import eventually
from support.harness.etcd_tools import skip_unavailable

VERSION = "1.34.3"


def kubernetes_program(name: str) -> Path:
    """Return a Kubernetes program, such as kube-apiserver: from PATH, or else from conda-forge, cached."""
    if found := shutil.which(name):
        return Path(found)
    prefix = cache_dir() / f"kubernetes-{VERSION}"
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with (prefix.parent / "kubernetes.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # test files run in parallel
        if not (prefix / "bin" / name).exists():
            installer = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
            if not installer:
                skip_unavailable(f"{name} is missing: put it on PATH, or install micromamba")
            packages = (f"kubernetes-server={VERSION}", f"kubernetes-client={VERSION}")
            channel = ("--override-channels", "--channel", "conda-forge")
            subprocess.run([installer, "create", "--yes", "--quiet", "-p", prefix, *channel, *packages], check=True)
    return prefix / "bin" / name


class ApiServer:
    """A kube-apiserver on loopback, and an administrator's client for it. Leaving the `with` block stops it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.token = secrets.token_hex(16)
        self.certificate = directory / "apiserver.crt"
        self.kubeconfig = directory / "kubeconfig"
        self._key = directory / "apiserver.key"
        self._process: ChildProcess | None = None
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        subject = ("-subj", "/CN=kube-apiserver", "-addext", "subjectAltName=IP:127.0.0.1")
        files = ("-keyout", self._key, "-out", self.certificate)
        command = ("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, *files)
        subprocess.run(command, check=True, capture_output=True)
        self._tls = ssl.create_default_context(cafile=self.certificate)
        cluster = {"server": self.url, "certificate-authority": str(self.certificate)}
        entries = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }
        self.kubeconfig.write_text(
            json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **entries})
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self, etcd_endpoints: Sequence[str], *flags: str) -> None:
        """Start or restart the server on these etcd client URLs, and wait until it is ready."""
        self.stop()
        command = [
            str(kubernetes_program("kube-apiserver")),
            f"--etcd-servers={','.join(etcd_endpoints)}",
            "--bind-address=127.0.0.1",
            f"--secure-port={self.port}",
            # A loopback address is rejected. Nothing connects to this one, which is reserved by RFC 5737.
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--tls-cert-file={self.certificate}",
            f"--tls-private-key-file={self._key}",
            f"--token-auth-file={self.directory / 'tokens.csv'}",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={self.url}",
            f"--service-account-key-file={self._key}",
            f"--service-account-signing-key-file={self._key}",
            *flags,
        ]
        process = self._process = ChildProcess(command, self.directory / "kube-apiserver.log")

        def is_ready() -> bool:
            assert process.exit_code() is None, process.last_lines()
            return self.request("GET", "/readyz")[0] == self.request("GET", "/api/v1/namespaces/default")[0] == 200

        eventually(is_ready, "kube-apiserver to be ready", timeout=180)

    def stop(self) -> None:
        if self._process:
            self._process.kill()

    def request(self, method: str, path: str, body: Any = None, timeout: float = 10) -> tuple[int, Any]:
        """Return the HTTP status and the body, parsed if it is JSON. Without a response, return 0 and the error."""
        try:
            with self._send(method, path, body, timeout) as response:
                text = response.read().decode()
        except (OSError, HTTPException) as error:
            return 0, str(error)
        return response.status, json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def watch(self, path: str, resource_version: str) -> Iterator[dict[str, Any]]:
        """Yield the events of a collection after a resource version, until the server ends the watch or stops."""
        with self._send("GET", f"{path}?watch=1&resourceVersion={resource_version}", None, None) as response:
            assert response.status == 200, response.read()
            yield from map(json.loads, response)

    def _send(self, method: str, path: str, body: Any, timeout: float | None) -> HTTPResponse:
        connection = HTTPSConnection("127.0.0.1", self.port, context=self._tls, timeout=timeout)
        # With "Connection: close", the response takes over the socket, and closes it.
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json", "Connection": "close"}
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            return connection.getresponse()
        finally:
            if connection.sock:
                connection.close()
