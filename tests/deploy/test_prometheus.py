"""Tests the alerting rules and the dashboard's queries with promtool, on series that are written by hand."""

from __future__ import annotations

import re

import pytest
import yaml
from prometheus_server import PANELS, RULES, RULES_DIRECTORY, panel_query
from provisioning import run

from memberflow.local.processes import clean_environment
from memberflow.membership.config.policy import Policy
from support.repository import ROOT

TESTS = yaml.safe_load((RULES_DIRECTORY / "memberflow.test.yaml").read_text())["tests"]
EXPRESSIONS = {rule["alert"]: rule["expr"] for rule in RULES}


@pytest.fixture
def promtool(prometheus_programs):
    return prometheus_programs / "promtool"


@pytest.mark.parametrize("command", ["check rules memberflow.rules.yaml", "test rules memberflow.test.yaml"])
def test_rules_pass_promtool(promtool, command):
    """The rules are valid, and each alert fires at the expected time and not before."""
    result = run(promtool, *command.split(), env=clean_environment(), cwd=RULES_DIRECTORY)
    assert result.code == 0, result


def test_every_alert_is_tested_firing_and_not_firing():
    """Otherwise, an alert that never fires or always fires would pass."""
    cases = [case for test in TESTS for case in test["alert_rule_test"]]
    firing = {case["alertname"] for case in cases if case["exp_alerts"]}
    not_firing = {case["alertname"] for case in cases if not case["exp_alerts"]}
    assert firing == {rule["alert"] for rule in RULES}
    # The test of MemberflowClusterUnreadable covers both cases at once: it includes a cluster that one worker can read.
    assert not_firing >= firing - {"MemberflowClusterUnreadable"}


def test_every_alert_links_to_runbook_section():
    headings = re.findall(r"^#+ (.+)$", (ROOT / "docs" / "runbook.md").read_text(), re.MULTILINE)
    anchors = {re.sub(r"[^\w -]", "", heading).strip().lower().replace(" ", "-") for heading in headings}
    for rule in RULES:
        page, _, anchor = rule["annotations"]["runbook_url"].partition("#")
        assert page == "docs/runbook.md"
        assert anchor in anchors


def test_lock_stalled_fires_after_a_normal_start_and_before_the_change_times_out():
    threshold = int(EXPRESSIONS["MemberflowLockStalled"].rpartition(">")[2])
    assert threshold > Policy().start_timeout.total_seconds()
    assert threshold < Policy().change_timeout.total_seconds()


@pytest.fixture
def assert_values(promtool, tmp_path):
    """Return a function that checks a query's value at each minute in `expected`. None stands for no data."""

    def check(query, series, expected):
        cases = [
            {
                "expr": f"sum({query})",
                "eval_time": f"{minute}m",
                "exp_samples": [] if value is None else [{"labels": "{}", "value": value}],
            }
            for minute, value in expected.items()
        ]
        inputs = [{"series": name, "values": values} for name, values in series.items()]
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": cases}
        (tmp_path / "test.yaml").write_text(yaml.safe_dump({"tests": [test]}))
        result = run(promtool, "test", "rules", tmp_path / "test.yaml", env=clean_environment())
        assert result.code == 0, result.stdout + result.stderr

    return check


READY = 'memberflow_ready{task_queue="memberflow", job="memberflow", instance="a"}'
FAILURES = (
    'memberflow_changes_total{cluster="prod", operation="join", outcome="failed", failure="StallTimeout", '
    'job="memberflow", instance="a"}'
)
# The samples of the two series, one per minute, and the number of failures in the hour before certain minutes. `1x9` is
# ten samples, `_x10` is ten minutes without one, and `stale` is what Prometheus records when a scrape lacks a series.
FAILURE_CASES = {
    "first failure": ("1x300", "_x100 1x200", {99: 0, 100: 1, 159: 1, 162: 0}),
    "further failures": ("1x300", "_x100 1x9 2x9 4x180", {115: 2, 125: 4, 175: 2, 185: 0}),
    "failure before the first scrape": ("_x100 1x200", "_x100 1x200", {100: 1, 162: 0}),
    "missed scrape": ("1x99 stale 1x200", "3x99 stale 3x200", dict.fromkeys(range(99, 170), 0)),
    "long outage of Prometheus": ("1x99 _x180 1x100", "3x99 _x180 3x100", dict.fromkeys(range(275, 350), 0)),
    "failure during a missed scrape": ("1x99 stale 1x200", "3x99 stale 4x200", {101: 1, 165: 0}),
    "same failure after a restart": ("1x99 stale 1x200", "1x99 stale _x9 1x190", {109: 0, 110: 1, 172: 0}),
    "restart between two scrapes": ("1x300", "3x99 1x200", {99: 0, 100: 1, 162: 0}),
    "worker dies after a failure": ("1x109 stale", "_x100 1x9 stale", {150: 1, 162: 0}),
}
COUNTING_QUERIES = {
    "alert": EXPRESSIONS["MemberflowChangeFailed"],
    "finished": panel_query("Finished changes per hour"),
    "failures": panel_query("Refusals and failures per hour"),
}


@pytest.mark.parametrize("case", FAILURE_CASES)
@pytest.mark.parametrize("query", COUNTING_QUERIES)
def test_each_failure_counts_once_and_for_an_hour(assert_values, query, case):
    ready, failures, expected = FAILURE_CASES[case]
    counts = {minute: count or None for minute, count in expected.items()}
    # The alert fires if it has any value, whereas a panel may show 0.
    expression = COUNTING_QUERIES[query] if query == "alert" else f"{COUNTING_QUERIES[query]} > 0"
    assert_values(expression, {READY: ready, FAILURES: failures}, counts)


def test_workers_ready_drops_to_zero_when_all_workers_have_died(assert_values):
    assert_values(panel_query("Workers ready"), {READY: "1x9 stale"}, {9: 1, 10: 0})


def test_unreadable_clusters_is_unknown_when_all_workers_have_died(assert_values):
    series = {'memberflow_cluster_readable{cluster="prod"}': "1x4 0x4 stale"}
    assert_values(panel_query("Unreadable clusters"), series, {4: 0, 9: 1, 10: None})


@pytest.mark.parametrize(
    ("title", "state"), [("Running changes", "running"), ("Queued changes", "queued"), ("Awaiting approval", "held")]
)
def test_totals_ignore_a_cluster_that_has_left_the_clusters_file(assert_values, title, state):
    series = {
        f'memberflow_open_changes{{cluster="prod", state="{state}"}}': "1",
        f'memberflow_open_changes{{cluster="retired", state="{state}"}}': "NaN",
    }
    assert_values(panel_query(title), series, {0: 1})


@pytest.mark.parametrize("title", [title for title, panel in PANELS.items() if panel["type"] == "stat"])
def test_single_values_come_from_instant_queries(title):
    """With a range query, Grafana would show the last value in the range, however old it is."""
    [target] = PANELS[title]["targets"]
    assert target.get("instant")
