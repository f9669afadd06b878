"""At which of a new member's peer URLs the preflight looks for a copy of the cluster."""

from __future__ import annotations

from unittest.mock import Mock

from memberflow.membership.config.allow import Allow
from memberflow.payloads.requests import ReplaceRequest
from support.fake_etcd.scenarios import failure_type, url


async def test_url_of_a_listed_member_is_skipped_but_hides_no_other(make_scenario):
    scenario = make_scenario()
    scenario.cluster.start_copy(scenario.member("etcd-1").id, url("copy"))
    scenario.cluster.kill(scenario.member("etcd-3").id)
    probe = scenario.etcd.voters_removed_at = Mock(wraps=scenario.etcd.voters_removed_at)
    old_id = scenario.member("etcd-3").id
    peer_urls = (url("etcd-3"), url("copy"))
    change = await scenario.start(ReplaceRequest(cluster=scenario.name, old=old_id, name="etcd-9", peer_urls=peer_urls))
    assert await failure_type(change, within=30) == "PeerURLConflict"
    assert probe.call_args.args[0] == [url("copy")]
    assert scenario.applied == []


async def test_url_that_is_not_allowed_is_skipped(make_scenario, fake_worker):
    scenario = make_scenario()
    clusters, _ = fake_worker
    clusters.allows[scenario.name] = Allow(peer_urls=("http://10.0.0.0/24:2380",))
    probe = scenario.etcd.voters_removed_at = Mock(wraps=scenario.etcd.voters_removed_at)
    assert await failure_type(await scenario.join(), within=30) == "NotAllowed"
    assert probe.call_args.args[0] == []
