"""The time-outs of activities."""

from __future__ import annotations

from datetime import timedelta

import pytest

from workflows import activity_options

WAITS_FOR_A_WORKER = ("LOOK", "WAIT", "WATCH", "ASK", "ACT")


@pytest.mark.parametrize("name", WAITS_FOR_A_WORKER)
def test_a_change_waits_for_a_worker(name):
    """However long one is missing: these limits begin when a worker takes the activity."""
    config = getattr(activity_options, name)
    assert not {"schedule_to_start_timeout", "schedule_to_close_timeout"} & config.keys()
    assert config["start_to_close_timeout"]


@pytest.mark.parametrize("name", ["LOOK", "WAIT", "ASK", "ACT"])
def test_a_dead_worker_is_noticed_soon(name):
    """The runbook says that its changes go on within some ten seconds."""
    assert getattr(activity_options, name)["heartbeat_timeout"] <= timedelta(seconds=10)
