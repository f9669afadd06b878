"""The parsed files of deploy/."""

from __future__ import annotations

from configparser import ConfigParser

import yaml

from support.repository import ROOT

DEPLOY = ROOT / "deploy"
COMPOSE = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
#: The Kubernetes resources, by kind.
KUBERNETES = {entry["kind"]: entry for entry in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())}


def service_section():
    """Return the [Service] section of the systemd unit."""
    parser = ConfigParser(interpolation=None)
    parser.optionxform = str
    parser.read(DEPLOY / "memberflow.service")
    return parser["Service"]
