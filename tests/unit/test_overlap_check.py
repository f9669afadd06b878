"""Tests for the `no_overlap` postcondition, to prove that it can fail."""

from __future__ import annotations

import pytest

from support.checks.postconditions import no_overlap
from support.harness.relay import RecordedRequest

A, B = ("http://a:1", "aa"), ("http://b:1", "bb")


def recorded(*requests, duration=0.5):
    """Return requests one second apart, from (method, member) pairs with an optional error code."""
    result = []
    for sent_at, (method, (url, member_id), *code) in enumerate(requests):
        subject = url if method == "Add" else member_id
        known_id = member_id if method != "Add" or not code else ""
        result.append(
            RecordedRequest(f"Member{method}", sent_at, ended=sent_at + duration, subject=subject, member_id=known_id)
        )
    return result


def test_sequential_changes_do_not_overlap():
    """A rejected add is attributed to its member too, and the order of the list does not matter."""
    requests = recorded(("Add", A, "UNAVAILABLE"), ("Add", A), ("Promote", A), ("Add", B), ("Remove", B))
    assert no_overlap(requests[::-1])


@pytest.mark.parametrize(
    "requests",
    [
        recorded(("Add", A), ("Add", B), ("Promote", A)),
        recorded(("Add", A), ("Add", B, "UNAVAILABLE"), ("Promote", A), ("Add", B)),
        recorded(("Add", A), ("Promote", A), ("Add", B), ("Promote", B), ("Remove", A)),
        recorded(("Add", A), ("Promote", A), duration=1.5),
    ],
    ids=["interleaved", "rejected add in between", "earlier member revisited", "simultaneous requests"],
)
def test_concurrent_changes_are_detected(requests):
    assert not no_overlap(requests)
