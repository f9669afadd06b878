"""Validate names and URLs, so that they are safe to use in etcd, in workflow IDs and in a member env."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property, lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv6Address
from typing import Annotated
from urllib.parse import urlsplit

from pydantic import AfterValidator

# A workflow ID contains two names, and etcd writes a name to every log line.
MAX_NAME_LENGTH = 128
_MAX_HOST_LENGTH = 253
#: The maximum number of peer URLs per member.
MAX_PEER_URLS = 16

_VALID_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_DNS_LABEL = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_DNS_NAME = re.compile(rf"{_DNS_LABEL}(?:\.{_DNS_LABEL})*")
# Resolvers interpret these hosts as IP addresses in a legacy notation: `0`, `127.1`, `0x7f.0.0.1`.
_NUMERIC_HOST = re.compile(r"(?:.*\.)?(?:\d+|0x[0-9a-f]*)")
# `urlsplit` ignores some characters. The member env contains the URL verbatim and is read by a shell, so the whole
# string must match.
_SAFE_URL = re.compile(r"https?://(?:[\w.-]+|\[[\da-f:.]+\]):\d+/?", re.ASCII | re.IGNORECASE)

_EXPECTED_FORMAT = "(expected scheme://host:port, for example https://10.0.0.14:2380)"


def check_name(value: str) -> str:
    """
    Validate a cluster or member name and return it unchanged.

    Raises ValueError if the name cannot be used in a workflow ID or in ETCD_INITIAL_CLUSTER.
    """
    if len(value) > MAX_NAME_LENGTH:
        raise ValueError(f"the name is too long ({len(value)} characters; the maximum is {MAX_NAME_LENGTH})")
    if not _VALID_NAME.fullmatch(value):
        raise ValueError(
            f"{value!r} is not a valid name (use letters, digits, '.', '_' and '-'; start with a letter or digit)"
        )
    return value


def check_member_name_or_id(value: str) -> str:
    """
    Validate the name or ID of an existing member and return it unchanged.

    etcd accepts any string as a name, but a workflow ID does not. Raises ValueError for such a name.
    """
    if not is_valid_name(value):
        raise ValueError(
            f"{value!r} cannot be used to select a member; use the member ID that `memberflow status` shows"
        )
    return value


def is_same_host(name: str, other: str) -> bool:
    """Return whether two member names could refer to the same machine, as `n4`, `N4` and `n4.example` do."""
    short, long = sorted((name.lower(), other.lower()), key=len)
    return short == long or (bool(short) and long.startswith(f"{short}."))


def is_misspelling(typed: str, name: str) -> bool:
    """
    Return whether `typed` differs from `name` only in case, punctuation or the order of its letters.

    A different letter or digit usually names another member, and suggesting that one could get the wrong one removed.
    """

    def letters_and_numbers(text: str) -> tuple[list[str], list[str]]:
        return sorted(re.findall(r"[^\W\d_]", text.lower())), re.findall(r"\d+", text)

    return typed != name and is_valid_name(name) and letters_and_numbers(typed) == letters_and_numbers(name)


def is_valid_name(value: str) -> bool:
    """Return whether `check_name` would accept this name."""
    return len(value) <= MAX_NAME_LENGTH and _VALID_NAME.fullmatch(value) is not None


@dataclass(frozen=True)
class Address:
    """A parsed etcd client or peer URL."""

    scheme: str
    #: Lowercase, and without the brackets around an IPv6 address. An absolute DNS name keeps its trailing dot.
    host: str
    port: int

    @cached_property
    def ip(self) -> IPv4Address | IPv6Address | None:
        """The host as an IP address, or None for a DNS name."""
        return _parse_ip(self.host)

    @property
    def bare_host(self) -> str:
        """The host without a trailing dot, which only tells a resolver to skip its search domains. For comparisons."""
        return self.host.removesuffix(".")

    @property
    def is_loopback(self) -> bool:
        """Whether the host is `localhost` or a loopback IP address."""
        return self.bare_host == "localhost" or bool(self.ip and self.ip.is_loopback)

    @property
    def is_unspecified(self) -> bool:
        """Whether the host is 0.0.0.0 or [::], which a server can listen on but a client cannot dial."""
        return bool(self.ip and self.ip.is_unspecified)

    @property
    def host_port(self) -> tuple[str, int]:
        """The bare host and the port, with 127.0.0.1 and ::1 normalized to `localhost`."""
        host = "localhost" if self.host in ("127.0.0.1", "::1") else self.bare_host
        return host, self.port

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}"


def parse_url(value: str) -> Address:
    """
    Parse an etcd client or peer URL.

    Raises ValueError if etcd would reject the URL or if it is unsafe in a member env.
    """
    # Errors are logged and stored, so redact any password.
    redacted = repr(re.sub(r"//.*@", "//…@", value)[:200])
    if ",http" in value:
        raise ValueError(
            f"{redacted} contains more than one URL; pass them separately: "
            '`["URL", "URL"]` in a file, or `--peer-url URL --peer-url URL` on the command line'
        )
    if unbracketed := re.fullmatch(r"(https?)://([0-9A-Fa-f:]+:[0-9A-Fa-f:]+):(\d+)", value):
        scheme, ipv6, port_text = unbracketed.groups()
        if _parse_ip(ipv6):
            raise ValueError(f"an IPv6 address in a URL needs brackets, as in {scheme}://[{ipv6}]:{port_text}")
    try:
        parts = urlsplit(value)
        port = parts.port
    except ValueError:
        raise ValueError(f"{redacted} is not a valid URL {_EXPECTED_FORMAT}") from None
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"{redacted} has the scheme {parts.scheme!r} instead of http or https {_EXPECTED_FORMAT}")
    if re.search(r"\s", value):
        raise ValueError(f"{redacted} contains whitespace {_EXPECTED_FORMAT}")
    if not parts.hostname or port is None:
        raise ValueError(f"{redacted} is missing a host or a port {_EXPECTED_FORMAT}")
    if port == 0:
        raise ValueError(f"{redacted} uses port 0, which cannot be dialed {_EXPECTED_FORMAT}")
    host = _normalize_host(parts.hostname, bracketed=parts.netloc.startswith("["))
    if host is None:
        raise ValueError(f"{redacted} has a host that is neither a DNS name nor an IP address {_EXPECTED_FORMAT}")
    if not _SAFE_URL.fullmatch(value):
        raise ValueError(f"{redacted} must contain only a scheme, a host and a port {_EXPECTED_FORMAT}")
    return Address(parts.scheme, host, port)


@lru_cache(maxsize=256)  # every rule that compares addresses parses the same few URLs
def try_parse_url(url: str) -> Address | None:
    """Parse a URL that etcd reported, or return None if `parse_url` rejects it."""
    try:
        return parse_url(url)
    except ValueError:
        return None


def host_port_of(url: str) -> tuple[str, int] | None:
    """Return the host and port of a URL that etcd reported, or None if the URL is invalid."""
    address = try_parse_url(url)
    return address.host_port if address else None


def hosts_of(urls: Iterable[str]) -> set[str]:
    """Return the hosts of URLs that etcd reported, leaving out the invalid URLs."""
    return {host for host, _ in filter(None, map(host_port_of, urls))}


def is_loopback(url: str) -> bool:
    """Return whether the URL's host is `localhost` or a loopback IP address."""
    address = try_parse_url(url)
    return address is not None and address.is_loopback


def is_unspecified(url: str) -> bool:
    """Return whether the URL's host is 0.0.0.0 or [::], which a client cannot dial."""
    address = try_parse_url(url)
    return address is not None and address.is_unspecified


def check_url(value: str) -> str:
    """
    Validate an etcd URL and return it normalized: lowercase scheme and host, and nothing after the port.

    Raises ValueError if `parse_url` rejects it.
    """
    return str(parse_url(value))


def check_peer_url(value: str) -> str:
    """Validate and normalize a new member's peer URL like `check_url`, and also require that peers can dial it."""
    address = parse_url(value)
    if address.is_unspecified:
        raise ValueError(f"{value!r} is not an address that other members can dial; use the new member's own address")
    return str(address)


def check_urls(value: str) -> str:
    """Validate comma-separated peer URLs and return them unchanged, because etcd compares them as strings."""
    for url in value.split(","):
        parse_url(url)
    return value


def check_initial_cluster(value: str) -> str:
    """Validate an ETCD_INITIAL_CLUSTER value and return it unchanged. Each entry must have the form NAME=URL."""
    for entry in value.split(","):
        name, _, url = entry.partition("=")
        check_name(name)
        parse_url(url)
    return value


def _normalize_host(host: str, *, bracketed: bool) -> str | None:
    """Return the canonical form of a host, or None if it is neither a DNS name nor an IP address."""
    if ip := _parse_ip(host):
        needs_brackets = ip.version == 6
        return str(ip) if bracketed == needs_brackets else None
    name = host.removesuffix(".")
    if bracketed or len(name) > _MAX_HOST_LENGTH or _NUMERIC_HOST.fullmatch(name):
        return None
    return host if _DNS_NAME.fullmatch(name) else None


def _parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    for address_type in (IPv4Address, IPv6Address):
        try:
            ip: IPv4Address | IPv6Address = address_type(host)
        except AddressValueError:
            continue
        # An IPv6 zone ID is only meaningful on one machine.
        return None if "%" in host else ip
    return None


Name = Annotated[str, AfterValidator(check_name)]
MemberName = Annotated[str, AfterValidator(check_member_name_or_id)]
Url = Annotated[str, AfterValidator(check_url)]
PeerUrl = Annotated[str, AfterValidator(check_peer_url)]
