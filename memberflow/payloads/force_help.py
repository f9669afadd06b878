"""Generated from `rules/guards.py` by `make reference`. Do not edit."""

FORCE_HELP = (
    "Override the refusals to remove what may be a zombie member, which would crash every member; to discard a good"
    " copy of the data while a diverged or corrupt one remains; to leave fewer than min_voters voters; and to lower"
    " the failure tolerance to 0. Quorum is always required, but a voter that is up according to the leader counts "
    "toward it if the worker cannot connect to it."
)
