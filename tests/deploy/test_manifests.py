"""Validates the manifests in deploy/ with the tools and schemas that will read them."""

from __future__ import annotations

from copy import deepcopy

import pytest
from kubernetes_server import ApiServer, kubernetes_program
from provisioning import run
from statefulset import MANIFESTS, NAMESPACE, STATEFUL_SET, WORKERS, block_with

from support.repository import ROOT

DEPLOY = ROOT / "deploy"
# The highest acceptable score from `systemd-analyze security`, out of 100. An unprotected service scores 96.
MAX_EXPOSURE = 20


@pytest.fixture(scope="module")
def api_server(shared_harness, tmp_path_factory):
    """Yield a kube-apiserver with the namespace of docs/kubernetes.md, which enforces Pod Security "restricted"."""
    with ApiServer(tmp_path_factory.mktemp("kubernetes")) as server:
        server.start([member.client_url for member in shared_harness.cluster(1).members])
        commands = [line for line in block_with("create namespace").splitlines() if "create secret" not in line]
        # No controller runs that would create the service account.
        for command in (*commands, "kubectl create serviceaccount default"):
            result = kubectl(server, *command.split()[1:])
            assert result.code == 0, result
        yield server
    shared_harness.clean_up()


def kubectl(server, *args):
    env = {"KUBECONFIG": str(server.kubeconfig), "HOME": str(server.directory)}
    return run(kubernetes_program("kubectl"), *args, env=env)


def test_kubernetes_accepts_manifests(api_server):
    """Validation is strict, so unknown fields are rejected, and so is any warning."""
    files = [f"--filename={path}" for path in MANIFESTS]
    result = kubectl(api_server, "apply", "--validate=strict", "--warnings-as-errors", *files)
    assert result.code == 0, result


@pytest.mark.parametrize(("name", "workload"), [("etcd-0", STATEFUL_SET), ("worker", WORKERS)])
def test_pod_is_admitted_under_restricted_pod_security(api_server, name, workload):
    """Pod Security is enforced on pods, not on their templates, so the test creates the pod as a controller would."""
    spec = deepcopy(workload["template"]["spec"])
    for claim in (template["metadata"]["name"] for template in workload.get("volumeClaimTemplates", ())):
        spec["volumes"].append({"name": claim, "persistentVolumeClaim": {"claimName": f"{claim}-{name}"}})
    pods = f"/api/v1/namespaces/{NAMESPACE}/pods"
    status, response = api_server.request("POST", pods, {"metadata": {"name": name}, "spec": spec})
    assert status == 201, response

    del spec["securityContext"]["seccompProfile"]  # which the "baseline" level would allow
    status, response = api_server.request("POST", pods, {"metadata": {"name": f"{name}-control"}, "spec": spec})
    assert status == 403, response
    assert 'violates PodSecurity "restricted' in response.get("message", ""), response


def test_second_run_of_certificate_commands_keeps_the_ca(tmp_path):
    def read_after_run():
        result = run("sh", "-c", block_with("openssl"), env={"PATH": "/usr/bin:/bin"}, cwd=tmp_path)
        assert result.code == 0, result
        return {file.name: file.read_text() for file in (tmp_path / "tls").iterdir()}

    first = read_after_run()
    second = read_after_run()
    assert {name for name in first if first[name] == second[name]} == {"ca.crt", "ca.key"}


def test_compose_file_matches_schema(tools):
    check_jsonschema = tools.install("check-jsonschema", "check-jsonschema==0.37.*") / "check-jsonschema"
    result = run(check_jsonschema, "--builtin-schema", "vendor.compose-spec", DEPLOY / "compose.yaml", env={})
    assert result.code == 0, result


def test_systemd_unit_is_hardened(systemd_analyze):
    command = (systemd_analyze, "security", "--offline=true", f"--threshold={MAX_EXPOSURE}", "--no-pager")
    result = run(*command, DEPLOY / "memberflow.service", env={"PATH": "/usr/bin:/bin"})
    assert result.code == 0, result
