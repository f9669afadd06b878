"""HTTP requests to processes on this machine."""

from __future__ import annotations

import urllib.request
from http.client import HTTPException

# Ignore any proxy set in the environment, which is meant for remote hosts.
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(url: str, timeout: float) -> bytes:
    """Return the body of a successful response. `timeout` is in seconds. Raises OSError on any failure."""
    try:
        with _OPENER.open(url, timeout=timeout) as response:
            return bytes(response.read())
    except HTTPException as error:
        raise ConnectionError(f"{url}: {error}") from error
