"""Tests the Prometheus alerting rules with promtool."""

from __future__ import annotations

import re
import shutil
import subprocess

import pytest
import yaml
from provisioning import ROOT, run

from memberflow.local.processes import clean_environment
from support.harness.etcd_tools import skip_unavailable

RULES_DIRECTORY = ROOT / "deploy" / "prometheus"
RULES = yaml.safe_load((RULES_DIRECTORY / "memberflow.rules.yaml").read_text())["groups"][0]["rules"]
TESTS = yaml.safe_load((RULES_DIRECTORY / "memberflow.test.yaml").read_text())["tests"]


@pytest.fixture(scope="module")
def promtool(tmp_path_factory):
    """Return the path of promtool, from PATH or extracted from the Debian package."""
    if path := shutil.which("promtool"):
        return path
    if not shutil.which("apt-get"):
        skip_unavailable("neither promtool nor apt-get is installed")
    directory = tmp_path_factory.mktemp("prometheus")
    subprocess.run(["apt-get", "download", "prometheus"], cwd=directory, check=True, capture_output=True, timeout=120)
    (package,) = directory.glob("prometheus_*.deb")
    subprocess.run(["dpkg", "--extract", package, directory], check=True, timeout=120)
    return directory / "usr" / "bin" / "promtool"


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
