"""Static checks that the files in deploy/ give a worker no more privileges than it needs."""

from __future__ import annotations

import re
import tomllib
from ipaddress import ip_address, ip_network
from pathlib import Path
from urllib.parse import urlsplit

from deploy_files import COMPOSE, DEPLOY, KUBERNETES, service_section

from support.repository import ROOT

LOCK = tomllib.loads((ROOT / "uv.lock").read_text())
TOOLS = (DEPLOY / "uv.txt", DEPLOY / "shiv.txt")
DEPLOYMENT = KUBERNETES["Deployment"]
POD = DEPLOYMENT["spec"]["template"]
LABELS = POD["metadata"]["labels"]


# ---- systemd ----


def test_systemd_unit_drops_all_privileges():
    unit = service_section()
    assert unit["CapabilityBoundingSet"] == ""
    assert unit["ProtectSystem"] == "strict"
    assert unit["SystemCallFilter"] == "@system-service"
    assert unit["SystemCallArchitectures"] == "native"
    enabled = {key for key, value in unit.items() if value == "yes"}
    assert enabled >= {
        "NoNewPrivileges",
        "PrivateDevices",
        "PrivateTmp",
        "ProtectHome",
        "ProtectKernelLogs",
        "RestrictRealtime",
    }


def test_systemd_unit_loads_temporal_config_as_credential():
    """
    systemd reads the file as root and exposes it only to this unit, which hides the API key from the user's other
    processes.
    """
    unit = service_section()
    name, path = unit["LoadCredential"].split(":")
    assert f"TEMPORAL_CONFIG_FILE=/run/credentials/%n/{name}" in unit["Environment"]
    assert Path(path).parent == Path("/etc/memberflow")


def test_systemd_unit_raises_open_file_limit():
    """The default of 1024 is exhausted at about 250 clusters."""
    assert int(service_section()["LimitNOFILE"]) >= 65536


# ---- Kubernetes ----


def test_disruption_budget_keeps_one_worker():
    """A drain can still evict pods that are not ready."""
    budget = KUBERNETES["PodDisruptionBudget"]["spec"]
    assert budget["selector"]["matchLabels"].items() <= LABELS.items()
    assert 1 <= budget["minAvailable"] < DEPLOYMENT["spec"]["replicas"]
    assert budget["unhealthyPodEvictionPolicy"] == "AlwaysAllow"


def test_workers_are_spread_across_nodes():
    (spread,) = POD["spec"]["topologySpreadConstraints"]
    assert spread["topologyKey"] == "kubernetes.io/hostname"
    assert spread["labelSelector"]["matchLabels"].items() <= LABELS.items()


def test_network_policy_allows_ingress_only_from_prometheus():
    policy = KUBERNETES["NetworkPolicy"]["spec"]
    assert policy["podSelector"]["matchLabels"].items() <= LABELS.items()
    assert set(policy["policyTypes"]) == {"Ingress", "Egress"}
    (rule,) = policy["ingress"]
    assert rule["from"] == [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}]
    (container,) = POD["spec"]["containers"]
    assert rule["ports"] == [{"port": container["ports"][0]["containerPort"], "protocol": "TCP"}]


def test_network_policy_allows_egress_only_to_etcd_temporal_and_dns():
    """The endpoints in the example clusters file must be within the allowed addresses and ports."""
    rules = KUBERNETES["NetworkPolicy"]["spec"]["egress"]
    ports = {port["port"] for rule in rules for port in rule["ports"]}
    assert ports == {53, 2379, 2380, 7233}
    clusters = tomllib.loads(KUBERNETES["ConfigMap"]["data"]["clusters.toml"])["clusters"]
    (block,) = [to["ipBlock"]["cidr"] for rule in rules for to in rule.get("to", []) if "ipBlock" in to]
    for url in (urlsplit(endpoint) for cluster in clusters.values() for endpoint in cluster["endpoints"]):
        assert ip_address(url.hostname) in ip_network(block)
        assert url.port in ports


def test_container_drops_all_privileges():
    (container,) = POD["spec"]["containers"]
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    assert POD["spec"]["securityContext"]["runAsNonRoot"] is True
    assert POD["spec"]["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert POD["spec"]["automountServiceAccountToken"] is False
    assert container["resources"]["limits"]["memory"]


# ---- Images ----


def test_every_image_has_version_or_digest():
    built = {"memberflow"}
    images = {service["image"] for service in COMPOSE["services"].values()} - built
    images |= {container["image"] for container in POD["spec"]["containers"]}
    images |= set(re.findall(r"^ARG BASE=(\S+)$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE))
    assert images
    for image in images:
        assert re.search(r"@sha256:[0-9a-f]{64}$|:v?\d+(\.\d+)+(rc\d+|-\w+)?$", image), image


# ---- Dependencies ----


def test_locked_dependencies_are_at_least_a_week_old():
    """A malicious release is usually discovered within a week. `uv lock` reads the rule from pyproject.toml."""
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["uv"]["exclude-newer"] == "7 days"
    assert LOCK["options"]["exclude-newer-span"] == "P7D"


def test_every_installed_package_has_hash():
    """This covers the locked dependencies and the install, build and packaging tools."""
    third_party = [package for package in LOCK["package"] if "registry" in package["source"]]
    assert third_party
    for package in third_party:
        files = [*package.get("wheels", []), *([package["sdist"]] if "sdist" in package else [])]
        assert files, package["name"]
        assert all(file["hash"].startswith("sha256:") for file in files), package["name"]
    for tool in TOOLS:
        lines = tool.read_text().replace("\\\n", " ").splitlines()
        pinned = [line for line in lines if line and not line.startswith("#")]
        assert pinned, tool
        assert all(re.match(r"[\w.-]+==\S+ .*--hash=sha256:[0-9a-f]{64}", line) for line in pinned), tool


def images():
    """Yield every image that a file in deploy/ refers to."""
    dockerfile = (DEPLOY / "Dockerfile").read_text()
    default = dict(re.findall(r"^ARG (\w+)=(\S+)", dockerfile, re.MULTILINE))
    for name in re.findall(r"^FROM (\S+)|--from=(\S+)", dockerfile, re.MULTILINE):
        image = "".join(name)
        yield re.sub(r"\$\{(\w+)\}", lambda match: default[match[1]], image)
    for path in DEPLOY.rglob("*.y*ml"):
        yield from re.findall(r"^\s*-?\s*image\s*:\s*\"?([^\s\"]+)", path.read_text(), re.MULTILINE)


def test_third_party_images_are_pinned_by_digest():
    """A tag can be moved at any time. Our own images have no digest until they are built."""
    our_own = re.compile(r"build|memberflow(-etcd)?(:[\d.]+(rc\d+)?)?")
    third_party = [image for image in images() if not our_own.fullmatch(image)]
    assert len(third_party) >= 3
    for image in third_party:
        assert re.fullmatch(r"[\w./-]+:[\w.-]+@sha256:[0-9a-f]{64}", image), image
