"""Whatever a member reports, every rule returns a verdict. An exception would make its activity retry forever."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from hypothesis import example, given, settings
from hypothesis import strategies as st
from status_builders import NEW_URL, cluster, context, learner, ok_to_stop, preflight_checks, voter

from activities.status_checks import evaluate
from memberflow.etcd import parsing
from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.config.allow import Allow
from memberflow.membership.config.policy import Policy
from memberflow.membership.model.requested_change import RequestedChange
from memberflow.membership.rules.cluster import diagnose
from memberflow.membership.rules.endpoints import check_configured_endpoints
from memberflow.membership.rules.healthy import find_health_problem
from memberflow.membership.rules.stop import StopRequest
from memberflow.membership.steps import STEPS
from memberflow.payloads.activity_io import StepInput
from memberflow.payloads.inspection import HealthSummary
from support.policies import LOOSE_POLICY

# Random text is rarely a URL or a version, so most values have the right shape and arbitrary parts.
SCHEMES = st.sampled_from(["http", "https", "unix", "unixs", ""])
URLS = st.text() | st.builds("{}://{}:{}".format, SCHEMES, st.text("[]:.%@/a1-"), st.integers(-1, 2**17) | st.text())
VERSIONS = st.text() | st.text("0123456789.-") | st.sampled_from(["3.5.0", "3.6.0", "3.7.1", "3", "9" * 5000])
SIZES, INDEXES = st.integers(-(2**63), 2**63 - 1), st.integers(0, 2**64 - 1)
ENTRIES = st.fixed_dictionaries(
    {}, optional={"name": st.text(), "peerURLs": st.lists(URLS, max_size=2), "clientURLs": st.lists(URLS, max_size=2)}
)
RESPONSES = st.fixed_dictionaries(
    {},
    optional={
        "version": VERSIONS,
        "downgradeInfo": st.fixed_dictionaries({"enabled": st.booleans(), "targetVersion": VERSIONS}),
        "errors": st.lists(st.builds("memberID:{} alarm:{}".format, st.integers(0, 9), st.text() | st.just("CORRUPT"))),
        "leader": st.integers(0, 9),
        "isLearner": st.booleans(),
        **dict.fromkeys(("dbSize", "dbSizeInUse", "dbSizeQuota"), SIZES),
        **dict.fromkeys(("raftTerm", "raftIndex", "raftAppliedIndex"), INDEXES),
    },
)


def status_in_which(member_id, entry, response, scheme):
    """Return the status of a healthy cluster in which one member reports these fields, as the parsers read them."""
    status = cluster(4, learner(), revisions=dict.fromkeys("12349", 7))
    members, statuses = [], dict(status.statuses)
    for member in status.members:
        urls = {"peerURLs": member.peer_urls, "clientURLs": member.client_urls}
        fields = {key: [url.replace("http", scheme) for url in value] for key, value in urls.items()}
        fields |= {"ID": int(member.id), "name": member.name, "isLearner": member.is_learner}
        members.append(parsing.read_member(rpc_pb2.Member(**fields | (entry if member.id == member_id else {}))))
    fields = {"header": {"member_id": int(member_id)}, "version": "3.7.1", "leader": 1, "raftAppliedIndex": 1000}
    statuses[member_id] = parsing.read_status(rpc_pb2.StatusResponse(**fields | response))
    return replace(status, members=tuple(members), statuses=statuses)


@settings(deadline=None)  # a busy machine can exceed any deadline
@given(st.sampled_from("139"), ENTRIES, RESPONSES, st.sampled_from(["http", "https"]))
@example("9", {"clientURLs": ["https://10.0.0.9:2379", "unix://a]b:1"]}, {}, "https")
@example("3", {"clientURLs": ["https://10.0.0.3:2379", "unix://a]b:1"]}, {}, "https")
def test_no_rule_raises_whatever_a_member_reports(member_id, entry, response, scheme):
    status, url = status_in_which(member_id, entry, response, scheme), NEW_URL.replace("http", scheme)
    for step in STEPS.values():
        for subject in ("",) if step.name == "add" else (member_id, "2", "9"):
            evaluate(status, StepInput(step.activity, context(subject, LOOSE_POLICY, url=url)))
    facts = {"endpoints": voter(1).client_urls, "allow": Allow(peer_urls=(f"{scheme}://10.0.0.0/24:2380",))}
    for request in (
        RequestedChange("join", (url,), "etcd-9"),
        RequestedChange("join", (f"{scheme}://10.0.0.8:2380",), "etcd-8"),
        RequestedChange("replace", (url,), "etcd-9", old=member_id),
        *(RequestedChange("remove", old=old) for old in (member_id, "etcd-2", "nobody")),
    ):
        assert preflight_checks(status, request, LOOSE_POLICY, **facts)
    assert ok_to_stop(status, ["etcd-2"], min_uptime=timedelta(seconds=30)).kind
    find_health_problem(status, StopRequest("prod", (), timedelta(seconds=30)))
    diagnose(status, "prod", Policy(), {}, is_changing=False)
    check_configured_endpoints(status, facts["endpoints"], "prod")
    HealthSummary.of(status)
