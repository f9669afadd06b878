"""Reads the entries of `memberflow changes`."""

from __future__ import annotations

from support.harness.core import eventually


def wait_until_listed_as_cancelled(harness, cluster):
    """Wait until the cluster's latest change is listed as cancelled, and return its entry."""

    def latest_if_cancelled():
        [entry] = harness.run("changes", cluster.name, "--limit", "1", "--json").json["changes"]
        return entry if entry["outcome"] == "cancelled" else None

    return eventually(latest_if_cancelled, "the cancellation to reach visibility")
