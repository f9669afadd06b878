"""Temporal workflows, which sequence the steps of a change. Temporal replays this code, so it must be deterministic."""
