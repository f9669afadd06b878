"""Configured endpoints: a removal that takes the last ones says so, and stale ones are warned of."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import cluster, voter

from memberflow.membership.checks import (
    check_configured_endpoints,
    check_endpoints_after_apply,
    check_endpoints_after_removal,
    warnings,
)

ONE, TWO, THREE = (f"http://10.0.0.{n}:2379" for n in (1, 2, 3))
NAME = "http://etcd.example:2379"
NONE_ALIVE = "no configured endpoint leads to a voter that is alive, so a new worker may not find the cluster"
STALE = "http://10.0.0.9:2379"


@pytest.mark.parametrize(
    ("endpoints", "told"),
    [
        ((ONE, TWO, THREE), ""),
        ((TWO, THREE), "etcd-3 (3) is at one of the last two configured endpoints"),
        ((THREE,), "etcd-3 (3) is at the last configured endpoint"),
        ((THREE, STALE), "etcd-3 (3) is at the last configured endpoint"),
        ((THREE, "http://10.0.0.3:2379/"), "etcd-3 (3) is at the last configured endpoint"),
        ((ONE,), ""),
        ((STALE,), ""),
        ((), ""),
    ],
)
def test_a_removal_that_takes_the_last_endpoints(endpoints, told):
    """A worker that starts anew would not find the cluster: said before, and where there are others said not at all."""
    text, _, step = "".join(warnings(check_endpoints_after_removal(cluster(3), endpoints, voter(3)))).partition(
        ". Next: "
    )
    assert (text, "`endpoints`" in step) == (told, bool(told))
    assert check_endpoints_after_removal(cluster(3), endpoints, None) == ()


@pytest.mark.parametrize(
    ("endpoints", "told"),
    [
        ((ONE, TWO), ""),
        ((ONE,), ""),
        ((ONE, THREE), f"of the endpoints in the clusters file, only {ONE} leads to a voter that is alive"),
        ((ONE, TWO, STALE), f"no member is at these endpoints of the clusters file any more: {STALE}"),
        ((THREE,), NONE_ALIVE),
        ((STALE,), f"no member is at these endpoints of the clusters file any more: {STALE}; {NONE_ALIVE}"),
        ((NAME,), ""),
        ((), ""),
    ],
)
def test_endpoints_that_lead_nowhere(endpoints, told):
    """
    etcd-3 is down. A name that no member advertises leads to the member that answered there.

    The next step is the row to write, with a URL of each live voter.
    """
    seen = cluster(3, down=("3",))
    first, second = (replace(seen.statuses[i], urls=urls) for i, urls in (("1", (ONE, NAME)), ("2", (TWO,))))
    seen = replace(seen, statuses={"1": first, "2": second})
    step = f'. Next: write this into its table there: endpoints = ["{ONE}", "{TWO}"]' if told else ""
    assert "".join(c.verdict.message for c in check_configured_endpoints(seen, endpoints)) == told + step
    without = check_configured_endpoints(replace(seen, leader=""), (ONE,))
    assert [c.verdict.message for c in without] == [NONE_ALIVE]  # no other voter is known to live


@pytest.mark.parametrize(
    ("endpoints", "leaving", "told"),
    [
        ((ONE, TWO), {"1", "2"}, True),
        ((ONE, TWO), {"1"}, False),
        ((ONE, TWO), set(), False),
        (("http://etcd.example:2379",), {"1", "2", "3"}, False),
    ],
)
def test_a_list_that_takes_every_endpoint(endpoints, leaving, told):
    """It is said before the first change, and not where a name or a proxy leads to the cluster."""
    assert bool(check_endpoints_after_apply(cluster(3), endpoints, leaving)) is told
