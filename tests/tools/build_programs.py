"""Build the Go programs that `make test-all` uses, unless they are already cached: `make test-programs`."""

from __future__ import annotations

from support.harness.etcd_tools import tool
from support.harness.etcd_versions import MINORS, latest_binary, old_binary


def main() -> None:
    for minor in MINORS:
        latest_binary(minor)
    for release in ("3.5.1", "3.6.5"):
        old_binary(release)
    for name in ("etcdctl", "relist"):
        tool(name)


if __name__ == "__main__":
    main()
