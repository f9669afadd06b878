"""Generated from `rules/guards.py` by `make reference`. Do not edit."""

FORCE_HELP = """\
Allow the change to:
- remove what may be a zombie member, which
  would crash every member
- discard a good copy of the data while a
  diverged or corrupt one remains
- leave fewer than min_voters voters
- lower the failure tolerance to 0

A quorum is still required. A voter that the
worker cannot connect to counts toward it if
the leader reports that voter as up."""
