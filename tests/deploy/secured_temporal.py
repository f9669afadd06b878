"""One production Temporal server behind HAProxy, secured as in docs/deploy.md, and its certificates and tokens."""

from __future__ import annotations

import json
import re
import time
from base64 import urlsafe_b64encode
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import trustme
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from production_temporal import AUTHORIZER, MTLS, PROFILE, SECURED_NAMESPACE, SERVER, ProductionTemporal
from provisioning import run

from support.harness.command import eventually

# The server checks a certificate only for a new connection, and by default recycles a connection after five minutes.
_RECYCLE_CONNECTIONS = "printf 'frontend.keepAliveMaxConnectionAge:\\n  - value: 10s\\n' >>/etc/temporal.yaml\n"


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


class SecuredTemporal(ProductionTemporal):
    """The server has mTLS. Given the URL at which `folder/jwks` is served, it also has the authorizer."""

    def __init__(self, folder: Path, issuer_url: str = "") -> None:
        super().__init__(folder)
        self._issuer_url = issuer_url
        self._servers_ca = trustme.CA()
        self.callers_ca = trustme.CA()
        self._signing_key = rsa.generate_private_key(65537, 2048)
        self._numbers = count()

    @property
    def host(self) -> str:
        """The server's own address."""
        return self._localize("10.0.0.31")

    def start(self) -> None:
        """Follow the documented steps, from an empty PostgreSQL to a Temporal namespace."""
        self._write_server_files()
        self._install()
        self.start_process()
        self._start_balancer()
        admin_token = self.token("temporal-system:admin") if self._issuer_url else ""
        env = {**self._env, **self.profile(self.token() if self._issuer_url else ""), "ADMIN_JWT": admin_token}
        eventually(lambda: run("sh", "-ec", SECURED_NAMESPACE, env=env).code == 0, "the namespace", 120, 1)

    def start_process(self, script: str = SERVER) -> None:
        *settings, last_line = script.splitlines(keepends=True)
        authorizer = AUTHORIZER.replace("https://issuer.example", self._issuer_url) if self._issuer_url else ""
        super().start_process("".join([*settings, MTLS, authorizer, _RECYCLE_CONNECTIONS, last_line]))

    def _write_server_files(self) -> None:
        folder = self._folder / "temporal"
        folder.mkdir()
        self._servers_ca.cert_pem.write_to_path(folder / "servers-ca.crt")
        self.callers_ca.cert_pem.write_to_path(folder / "callers-ca.crt")
        certificate = self._servers_ca.issue_cert("temporal", self._localize("10.0.0.30"))
        certificate.cert_chain_pems[0].write_to_path(folder / "server.crt")
        certificate.private_key_pem.write_to_path(folder / "server.key")
        modulus = self._signing_key.public_key().public_numbers().n.to_bytes(256)
        key = {"kty": "RSA", "kid": "test", "alg": "RS256", "use": "sig", "n": _base64(modulus), "e": "AQAB"}
        (self._folder / "jwks").mkdir(exist_ok=True)
        (self._folder / "jwks" / "jwks.json").write_text(json.dumps({"keys": [key]}))

    def token(self, permission: str = "default:write", seconds: float = 3600) -> str:
        """Return a JWT that expires after `seconds`."""
        header = {"alg": "RS256", "typ": "JWT", "kid": "test"}
        claims = {"sub": "test", "permissions": [permission], "exp": int(time.time() + seconds)}
        signed = ".".join(_base64(json.dumps(part).encode()) for part in (header, claims))
        return f"{signed}.{_base64(self._signing_key.sign(signed.encode(), padding.PKCS1v15(), SHA256()))}"

    def profile(self, token: str, *, seconds: float = 3600, ca: trustme.CA | None = None) -> dict[str, str]:
        """Write the documented profile with a certificate that expires after `seconds`, and return its variable."""
        folder = self._folder / f"caller-{next(self._numbers)}"
        folder.mkdir()
        self._servers_ca.cert_pem.write_to_path(folder / "servers-ca.crt")
        self.issue(folder, seconds, ca)
        text = self._localize(PROFILE).replace(f"{self._folder}/memberflow", str(folder))
        text = text.replace("JWT", token) if token else re.sub(r"api_key = .*\n", "", text)
        (folder / "temporal.toml").write_text(text)
        return {"TEMPORAL_CONFIG_FILE": str(folder / "temporal.toml")}

    def issue(self, folder: Path, seconds: float = 3600, ca: trustme.CA | None = None) -> None:
        """Write a caller's certificate and key into the folder of its profile."""
        not_after = datetime.now(UTC) + timedelta(seconds=seconds)
        certificate = (ca or self.callers_ca).issue_cert("caller", not_after=not_after)
        certificate.cert_chain_pems[0].write_to_path(folder / "caller.crt")
        certificate.private_key_pem.write_to_path(folder / "caller.key")

    def listening_ports(self) -> list[int]:
        """Return every TCP port on which the server's process listens."""
        sockets = run("ss", "--listening", "--tcp", "--numeric", "--processes", env=self._env).stdout.splitlines()
        own = [line for line in sockets if f"pid={self._running['one'].pid}," in line]
        return sorted(int(line.split()[3].rpartition(":")[2]) for line in own)
