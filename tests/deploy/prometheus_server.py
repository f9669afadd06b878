"""The shipped alerting rules and dashboard, and a Prometheus server that evaluates them for a real worker."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml
from provisioning import run

from memberflow.local import loopback
from memberflow.local.processes import ChildProcess, clean_environment, free_port
from support.harness.command import eventually
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

RULES_DIRECTORY = ROOT / "deploy" / "prometheus"
RULES = yaml.safe_load((RULES_DIRECTORY / "memberflow.rules.yaml").read_text())["groups"][0]["rules"]
_DASHBOARD = json.loads((ROOT / "deploy" / "grafana" / "memberflow.json").read_text())
#: The dashboard's panels that have a query, by title.
PANELS = {panel["title"]: panel for panel in _DASHBOARD["panels"] if panel["type"] != "row"}

#: The threshold of MemberflowLockStalled in `shortened`, in seconds.
STALLED_AFTER = 10
# What `shortened` replaces in the rules' expressions.
_SHORTER = {"> 3600": "> 1", "> 900": f"> {STALLED_AFTER}", "[1h:1m]": "[10m:2s]", "offset 1m": "offset 2s"}


def panel_query(title: str, cluster: str | None = None) -> str:
    """Return a panel's query as Grafana sends it when `cluster` is selected, or else all clusters."""
    [target] = PANELS[title]["targets"]
    [variable] = [variable for variable in _DASHBOARD["templating"]["list"] if variable["name"] == "cluster"]
    return target["expr"].replace("$cluster", cluster or variable["allValue"])


def shortened(rule: dict[str, Any]) -> dict[str, Any]:
    """Return the rule with seconds in place of its minutes and hours."""
    expression = rule["expr"]
    for shipped, shorter in _SHORTER.items():
        expression = expression.replace(shipped, shorter)
    return {**rule, "expr": expression, "for": "2s" if "for" in rule else "0s"}


def find_prometheus(directory: Path) -> Path:
    """Return a directory with prometheus and promtool: from PATH, or from Debian's package, unpacked in `directory`."""
    on_path = shutil.which("prometheus")
    if on_path and Path(on_path).with_name("promtool").exists():
        return Path(on_path).parent
    if not shutil.which("apt-get"):
        skip_unavailable("neither Prometheus nor apt-get is installed")
    subprocess.run(["apt-get", "download", "prometheus"], cwd=directory, check=True, capture_output=True, timeout=120)
    (package,) = directory.glob("prometheus_*.deb")
    subprocess.run(["dpkg", "--extract", package, directory], check=True, timeout=120)
    return directory / "usr" / "bin"


class Prometheus:
    """A Prometheus server that scrapes the worker at `target` (HOST:PORT), and evaluates the shortened rules."""

    def __init__(self, programs: Path, directory: Path, target: str) -> None:
        rules = {"groups": [{"name": "memberflow", "rules": [shortened(rule) for rule in RULES]}]}
        (directory / "rules.yaml").write_text(yaml.safe_dump(rules))
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{"job_name": "memberflow", "static_configs": [{"targets": [target]}]}],
        }
        (directory / "prometheus.yaml").write_text(yaml.safe_dump(config))
        address = f"127.0.0.1:{free_port()}"
        command = [
            str(programs / "prometheus"),
            f"--config.file={directory / 'prometheus.yaml'}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address={address}",
        ]
        self._promtool = programs / "promtool"
        self._url = f"http://{address}"
        self.process = ChildProcess(command, directory / "prometheus.log")

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            with suppress(OSError):
                return bool(loopback.get(f"{self._url}/-/ready", timeout=15))
            return False

        eventually(is_ready, "Prometheus to start")

    def firing(self, name: str, **labels: str) -> list[dict[str, Any]]:
        """Return the firing alerts that have this name and these labels."""
        alerts = json.loads(loopback.get(f"{self._url}/api/v1/alerts", timeout=15))["data"]["alerts"]
        wanted = {"alertname": name, **labels}
        return [alert for alert in alerts if alert["state"] == "firing" and wanted.items() <= alert["labels"].items()]

    def wait_until_firing(self, name: str, **labels: str) -> None:
        """Wait for an alert, and check that its summary and description lack no label."""
        [alert] = eventually(lambda: self.firing(name, **labels), f"{name} to fire", 90)
        for text in alert["annotations"].values():
            assert not re.search(r"  | $|<no value>|error expanding", text), text

    def wait_until_resolved(self, name: str, **labels: str) -> None:
        eventually(lambda: not self.firing(name, **labels), f"{name} to be resolved", 90)

    def query(self, expression: str, at: float) -> list[float]:
        """Evaluate an expression with promtool at a Unix time, and return the value of each series."""
        arguments = ("query", "instant", "--format=json", f"--time={at}", self._url, expression)
        result = run(self._promtool, *arguments, env=clean_environment())
        assert result.code == 0, result
        return [float(series["value"][1]) for series in json.loads(result.stdout)]
