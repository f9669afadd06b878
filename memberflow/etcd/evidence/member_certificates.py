"""Reads the certificates that the members present, to find those that expire or have an unexpected issuer."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import NamedTuple

from cryptography.x509 import Certificate

from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.transport.certificates import describe_expiry, describe_issuer, is_rejected_as_expired
from memberflow.etcd.transport.diagnostics import peek_certificate
from memberflow.etcd.transport.rpc import MAX_URLS
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.model.status import Member
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.reason import Reason

# All times are in seconds.
HANDSHAKE_TIMEOUT = 1.5
PEER_CERTIFICATE_MAX_AGE = 3600.0


class _Reading(NamedTuple):
    #: The monotonic time of the handshake.
    read_at: float
    #: None if it could not be read.
    certificate: Certificate | None


class MemberCertificates:
    """
    The certificates of one cluster's members. Thread-safe: its cache is changed one entry at a time.

    Peer certificates are cached. The worker has none of its own, so a member that requires one logs a warning for
    every handshake.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._by_peer_url: dict[str, _Reading] = {}

    def find_expiring(self, members: Iterable[Member], config: ConnectionConfig) -> tuple[Reason, ...]:
        """Return a warning for each URL whose certificate expires soon, and for each unreadable peer certificate."""
        checks = [
            partial(self._check_expiry, member, url, config)
            for member in members
            for url in (*member.client_urls, *member.peer_urls)
            if url.startswith("https:")
        ]
        warnings = self._scheduler.gather(checks[:MAX_URLS])
        return tuple(warning for warning in warnings if warning)

    def _check_expiry(self, member: Member, url: str, config: ConnectionConfig) -> Reason | None:
        if url in member.client_urls:
            certificate = peek_certificate(url, HANDSHAKE_TIMEOUT, config)
            if certificate is None:
                return None
        else:
            certificate = self._peer_certificate(url, is_fine=lambda cached: not describe_expiry(cached))
            if certificate is None:
                return warn_unreadable(f"the peer certificate of {member.label} at {url}")
        expiry = describe_expiry(certificate)
        if not expiry:
            return None
        is_fatal = url in member.peer_urls and is_rejected_as_expired(certificate)
        code = Code.PEER_CERTIFICATE_EXPIRED if is_fatal else Code.CERTIFICATE_EXPIRING
        return Reason(f"the certificate of {member.label} at {url} {expiry}", code=code)

    def peer_issuer(self, peer_urls: Collection[str], expected: str) -> str:
        """Return the issuer of the first certificate that can be read at these peer URLs, or "" if none can."""
        for url in peer_urls:
            if not url.startswith("https:"):
                continue
            certificate = self._peer_certificate(url, is_fine=lambda cached: describe_issuer(cached) == expected)
            if certificate:
                return describe_issuer(certificate)
        return ""

    def _peer_certificate(self, url: str, is_fine: Callable[[Certificate], bool]) -> Certificate | None:
        """Return the certificate at a peer URL, or None if it cannot be read. One that `is_fine` is reused."""
        now = time.monotonic()
        cached = self._by_peer_url.get(url)
        if cached and cached.certificate:
            is_recent = now - cached.read_at < PEER_CERTIFICATE_MAX_AGE
            if is_recent and is_fine(cached.certificate):
                return cached.certificate
        certificate = peek_certificate(url, HANDSHAKE_TIMEOUT)
        self._by_peer_url[url] = _Reading(now, certificate)
        for oldest_url in list(self._by_peer_url)[:-MAX_URLS]:
            self._by_peer_url.pop(oldest_url, None)
        return certificate


def warn_unreadable(what: str) -> Reason:
    """Return the warning that the worker could not read `what`, which names one or more peer certificates."""
    hint = "check the expiry date yourself: with an expired peer certificate, a restarted member cannot reconnect"
    return Reason(f"the worker could not read {what}", hint, Code.PEER_CERTIFICATE_UNREADABLE)
