"""Tests for activity timeouts."""

from __future__ import annotations

from datetime import timedelta

import pytest

from workflows import activity_options

CHANGE_ACTIVITY_OPTIONS = ("STATUS_CHECK", "WAIT", "WAIT_FOR_WORKFLOW", "CONFIG_READ", "MUTATION")


@pytest.mark.parametrize("name", CHANGE_ACTIVITY_OPTIONS)
def test_activity_waits_indefinitely_for_worker(name):
    """Timeouts start only when a worker picks up the activity."""
    config = getattr(activity_options, name)
    assert not {"schedule_to_start_timeout", "schedule_to_close_timeout"} & config.keys()
    assert config["start_to_close_timeout"]


@pytest.mark.parametrize("name", ["STATUS_CHECK", "WAIT", "CONFIG_READ", "MUTATION"])
def test_worker_crash_is_detected_within_ten_seconds(name):
    """The runbook states that a crashed worker's changes resume within about ten seconds."""
    assert getattr(activity_options, name)["heartbeat_timeout"] <= timedelta(seconds=10)
