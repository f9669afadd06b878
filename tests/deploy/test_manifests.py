"""Validates the manifests in deploy/ with the tools and schemas that will read them."""

from __future__ import annotations

from provisioning import ROOT, run

DEPLOY = ROOT / "deploy"
# The highest acceptable score from `systemd-analyze security`, out of 100. An unprotected service scores 96.
MAX_EXPOSURE = 20


def test_kubernetes_manifest_matches_schema(tools):
    """Validation is strict, so unknown fields are rejected."""
    validate = tools.install("kubernetes-validate", "kubernetes-validate==1.34.*") / "kubernetes-validate"
    result = run(validate, "--strict", "--kubernetes-version", "1.34", DEPLOY / "kubernetes.yaml", env={})
    assert result.code == 0, result


def test_compose_file_matches_schema(tools):
    check_jsonschema = tools.install("check-jsonschema", "check-jsonschema==0.37.*") / "check-jsonschema"
    result = run(check_jsonschema, "--builtin-schema", "vendor.compose-spec", DEPLOY / "compose.yaml", env={})
    assert result.code == 0, result


def test_systemd_unit_is_hardened(systemd_analyze):
    command = (systemd_analyze, "security", "--offline=true", f"--threshold={MAX_EXPOSURE}", "--no-pager")
    result = run(*command, DEPLOY / "memberflow.service", env={"PATH": "/usr/bin:/bin"})
    assert result.code == 0, result
