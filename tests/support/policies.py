"""A policy that allows a small test cluster to lose a voter."""

from __future__ import annotations

from memberflow.membership.config.policy import Policy

#: As the settings in a clusters file.
LOOSE = {"min_voters": 1}
LOOSE_POLICY = Policy(**LOOSE)
