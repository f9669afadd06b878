"""Checks for the guarantees: no acknowledged write is lost, nothing is applied twice, no learner is orphaned."""
