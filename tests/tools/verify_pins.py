"""Compare the pinned digests of the release archives with their maintainers' checksum files: `make verify-pins`."""

from __future__ import annotations

import sys

from memberflow.local.programs import PROGRAMS, Release, open_url


def mismatches(release: Release) -> list[str]:
    """Return one message for each pinned digest that differs from the published one."""
    with open_url(f"{release.url}/{release.checksums}") as response:
        rows = [line.split() for line in response.read().decode().splitlines() if line.strip()]
    published = {file.removeprefix("*"): digest for digest, file in rows}
    return [
        f"{file}: pinned {digest}, published {published.get(file, 'nothing')}"
        for file, digest in release.archives.values()
        if published.get(file) != digest
    ]


if __name__ == "__main__":
    sys.exit("\n".join(line for program in PROGRAMS.values() for line in mismatches(program.release)) or 0)
