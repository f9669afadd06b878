"""The etcdctl commands in the documentation and in hints work in a shell that has the ETCDCTL_* variables set."""

from __future__ import annotations

import ast
import re
import subprocess

import pytest

from memberflow.membership.diagnosis.wording import save_snapshot_command
from support.harness.etcd_tools import etcdctl_shell
from support.harness.secure_cluster import PASSWORD, SecureCluster
from support.repository import ROOT

# A command in a code span, at the start of a line or in `$(...)`. One that `kubectl exec` runs has the pod's variables.
COMMAND = re.compile(r"(?:`|^ *|\$\()((?:ETCDCTL_\w+=\S+ )*etcdctl [-a-z][^`|\n]*)", re.MULTILINE)
# These only name a subcommand, and are not meant to be run.
MENTIONS = {"etcdctl member add", "etcdctl member update", "etcdctl move-leader", "etcdctl make-mirror"}
# These do not apply to the test's cluster. etcd's refusal shows that etcdctl has sent the request.
REFUSED_BY_ETCD = ("member add", "member promote", "member remove", "downgrade enable")


def strings(path):
    """Yield the strings of a Python module, except for docstrings. Fields in f-strings are kept, in braces."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
    skipped |= {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    return (ast.unparse(n) for n in nodes if isinstance(n, ast.Constant | ast.JoinedStr) and n not in skipped)


def printed_commands():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "deploy").rglob("*")]
    texts = [path.read_text(errors="ignore") for path in pages if path.is_file()]
    for package in ("memberflow", "activities", "workflows"):
        texts += [text for path in (ROOT / package).rglob("*.py") for text in strings(path)]
    texts.append(save_snapshot_command((), "FILE"))
    return sorted({command.strip() for text in texts for command in COMMAND.findall(text)} - MENTIONS)


@pytest.fixture(scope="module")
def cluster(etcd_binary, tmp_path_factory):
    cluster = SecureCluster(tmp_path_factory.mktemp("etcdctl"), etcd_binary)
    cluster.start()
    yield cluster
    cluster.stop()


def test_commands_are_found_in_blocks_sentences_and_hints():
    assert {"etcdctl defrag", "etcdctl member promote ID", "etcdctl downgrade cancel"} <= {*printed_commands()}


@pytest.mark.parametrize("command", printed_commands())
def test_command_works_with_etcdctl_variables(cluster, tmp_path, command):
    """A flag is fatal if its variable is set, and `snapshot save` refuses more than one endpoint."""
    access, member, status = cluster.access, cluster.members[0], cluster.check_status()
    files = {"cacert": access.ca, "cert": access.cert, "key": access.key}
    options = {"user": "root", "password": PASSWORD, "write_out": "simple", "dial_timeout": "30s"}
    shell = etcdctl_shell(tmp_path, endpoints=",".join(access.endpoints), command_timeout="30s", **files, **options)
    member_id = next(listed.id for listed in status.members if listed.name == member.name)
    substitutions = {
        r"\bID\b|\{\w+\.id\}|\b[0-9a-f]{15,16}\b": "1" if "remove" in command else member_id,
        r"(?<=--peer-urls=)\S+": member.peer_url,
        r"\bURL\b|https://10\.0\.0\.\d+:2379": member.client_url,
        r"\$revision": "1",
    }
    for pattern, value in substitutions.items():
        command = re.sub(pattern, value, command)
    result = subprocess.run(["sh", "-c", command], env=shell, cwd=tmp_path, capture_output=True, text=True, check=False)
    if any(f"etcdctl {words}" in command for words in REFUSED_BY_ETCD):
        assert "\nError: etcdserver: " in f"\n{result.stderr}", result
    else:
        assert result.returncode == 0, result
