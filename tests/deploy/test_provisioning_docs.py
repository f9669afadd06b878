"""The commands in docs/provisioning.md work. test_install.py and the examples' tests cover those not run here."""

from __future__ import annotations

import re

from provisioning import EXAMPLES, PAGE

BLOCKS = re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)


def block_with(text):
    (block,) = [block for block in BLOCKS if text in block]
    return block


def run_block(block, host, cluster, member):
    """Run a shell block with this test's cluster, member and directory, and stop at the first failure."""
    env_file = host.directory / "join.env"
    substitutions = {
        "prod": cluster.name,
        "etcd-4": member.name,
        "https://10.0.0.14:2380": member.peer_url,
        "/etc/etcd/join.env": str(env_file),
        "systemctl start etcd": str(host.start_script(member, env_file)),
    }
    cluster.cleanups.append(lambda: host.kill_pid_in(host.directory / f"{member.name}.pid"))
    script = re.sub("|".join(map(re.escape, substitutions)), lambda match: substitutions[match[0]], block)
    return host.run("sh", "-ec", script)


def test_join_script_adds_a_voter(host, harness):
    cluster = harness.cluster()
    new = cluster.new_member()
    result = run_block(block_with("--until added"), host, cluster, new)
    assert result.code == 0, result
    assert new.name in host.voters(cluster)


def test_apply_commands_are_no_ops_for_current_members(host, harness):
    cluster = harness.cluster()
    members = "".join(f"{member.name} {member.peer_url}\n" for member in cluster.members)
    (host.directory / "members.txt").write_text(members)
    substitutions = {" prod ": f" {cluster.name} ", "etcd-5": cluster.members[0].name, "/etc/etcd": str(host.directory)}
    script = re.sub("|".join(substitutions), lambda match: substitutions[match[0]], block_with("memberflow apply"))
    before = len(cluster.changes())
    result = host.run("sh", "-ec", script, cwd=host.directory)
    assert (result.code, result.stdout.count(" already")) == (0, 3), result
    assert len(cluster.changes()) == before


def test_documented_shell_snippet_loads_env_file(host):
    """A quoted value that contains a space is read as one value."""
    (line,) = re.findall(r"`(set -a; [^`]+)`", PAGE)
    file = host.directory / "join.env"
    file.write_text("ETCD_NAME='a b'\n")
    result = host.run("sh", "-ec", line.replace("/etc/etcd/join.env", str(file)) + "; sh -c 'echo \"$ETCD_NAME\"'")
    assert result.stdout == "a b\n"


def test_page_links_to_every_example():
    for example in EXAMPLES.iterdir():
        assert f"deploy/provisioning/{example.name}" in PAGE, example.name
