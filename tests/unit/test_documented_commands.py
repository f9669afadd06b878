"""Every command, configuration key, environment variable and anchor in the documentation exists."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import tomllib
from itertools import takewhile

import pytest
from typer.main import get_command

from memberflow.cli.main import app
from memberflow.clusters import parse_clusters_file
from support.repository import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md"))]
INLINE_COMMAND = re.compile(r"`(memberflow [^`]+)`")
# This completes the examples that show only a sub-table of a cluster.
BASE_CLUSTER_TABLE = '[clusters.prod]\nendpoints = ["https://10.0.0.11:2379"]\nca = "ca.crt"\n'


def shell_commands(text):
    """Yield each command in the page's shell blocks, including blocks that are indented in a list."""
    for block in re.findall(r"^ *```sh\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL):
        for line in block.replace("\\\n", " ").splitlines():
            yield from re.split(r"&&|\|\||;|(?<!<)\|", line)


def memberflow_arguments(text):
    """Yield the arguments of each memberflow command on the page."""
    in_blocks = [line for line in shell_commands(text) if re.match(r"\s*(?:until |while |if |! )*memberflow ", line)]
    for command in in_blocks + INLINE_COMMAND.findall(text):
        yield re.sub(r"[<>&].*$|\$\(.*$", "", command.partition("memberflow ")[2])


def documented_commands():
    return [(page.name, command) for page in PAGES for command in memberflow_arguments(page.read_text())]


@pytest.mark.parametrize(("page", "command"), documented_commands())
def test_documented_command_and_options_exist(page, command):
    words = shlex.split(command, comments=True)
    cli_command = get_command(app)
    while words and hasattr(cli_command, "commands"):
        name = words.pop(0)
        if name.startswith("-"):
            return
        assert {*name.split("|")} <= {*cli_command.commands}, f"{page}: no such command: {name}"
        cli_command = cli_command.commands[name.partition("|")[0]]
    known = {flag for param in cli_command.params for flag in (*param.opts, *param.secondary_opts)} | {"--help"}
    own_words = takewhile(lambda word: word != "--", words)  # the rest is the command that `exec` runs
    used = {word.partition("=")[0] for word in own_words if word.startswith("--")}
    assert used <= known, f"{page}: `memberflow {command}` has unknown options"


def shell_block(page, text):
    """Return the page's only shell block that contains `text`."""
    blocks = re.findall(r"^ *```sh\n(.*?)^ *```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)
    [block] = [block for block in blocks if text in block]
    return block


@pytest.mark.parametrize(
    ("page", "failing"),
    [
        ("exec.md", "remove prod etcd-1"),
        ("kubernetes.md", "remove prod etcd-4"),
        ("kubernetes.md", "remove prod etcd-3"),
        ("kubernetes.md", "snapshot save"),
        ("kubernetes.md", "ok-to-stop"),
        ("maintenance.md", "ok-to-stop prod $host"),
    ],
)
def test_pasted_block_stops_no_member_after_its_safeguard_fails(page, failing):
    """An interactive shell has no `set -e`. The programs are stubs that print their arguments."""
    stub = f'() {{ echo "$*"; case "$*" in *"{failing}"*) echo failed; return 5;; esac; }}\n'
    stubs = "".join(program + stub for program in ("memberflow", "kubectl", "ssh", "systemctl"))
    result = subprocess.run(["sh", "-c", stubs + shell_block(page, failing)], capture_output=True, check=False)
    assert result.stdout.decode().splitlines()[-1] == "failed"


#: A command that moves, copies or deletes data, or that makes a member found a cluster.
DATA_COMMAND = re.compile(r"\b(?:rm|mv|cp|scp|delete) |--volumes|(?<!-- )touch \S+/bootstrap|FORCE_NEW_CLUSTER")


def blocks_that_touch_data():
    for page in (*PAGES, *sorted((ROOT / "deploy").rglob("*.md"))):
        for block in re.findall(r"^ *```sh\n(.*?)^ *```", page.read_text(), re.MULTILINE | re.DOTALL):
            # The worker's secrets must also be deleted if its installation was never completed.
            if DATA_COMMAND.search(block) and "userdel memberflow" not in block:
                yield pytest.param(block, id=f"{page.name}: {' '.join(block.split()[:4])}")


@pytest.mark.parametrize("block", list(blocks_that_touch_data()))
def test_pasted_block_touches_no_data_after_a_failure(block, tmp_path):
    """Each command fails in turn, in a shell without `set -e`. All programs are stubs that print their arguments."""
    stubs = """
        PATH=/nonexistent
        command_not_found_handle() { echo "$*" >&2; [ "$*" != "$FAILING" ] && echo output; }
        grep() { read -r; }
        .() { command_not_found_handle . "$@"; }
        mktemp() { echo directory; }
        """
    # Redirections must not reach this machine's files.
    script = stubs + block.replace(">/etc/etcd/", ">")

    def run(failing):
        command = ["bash", "-c", script]
        env = {"PATH": os.defpath, "FAILING": failing}
        return subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True, check=False)

    commands = run("").stderr.splitlines()
    assert any(map(DATA_COMMAND.search, commands)), commands
    for failing in commands:
        executed = run(failing).stderr.splitlines()
        later = executed[executed.index(failing) + 1 :]
        assert list(filter(DATA_COMMAND.search, later)) == [], f"after the failure of `{failing}`"


@pytest.mark.parametrize("step", ["ETCD_FORCE_NEW_CLUSTER=true", "ETCD_FORCE_NEW_CLUSTER-"])
@pytest.mark.parametrize("exit_code", [0, 1])
def test_statefulset_recovery_stops_unless_its_first_command_shows_the_need(step, exit_code):
    """After the recovery, a second run would make a separate cluster of each pod, or delete all of them at once."""
    script = f'kubectl() {{ echo "$*" >&2; return {exit_code}; }}\n' + shell_block("kubernetes.md", step)
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    [command] = result.stderr.splitlines()
    assert command.endswith(("status prod --json", "--list"))


def clusters_file_examples():
    for page in PAGES:
        text = page.read_text()
        blocks = re.findall(r"^```toml\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
        blocks += re.findall(r"<<'TOML'\n(.*?)^TOML", text, re.MULTILINE | re.DOTALL)
        yield from ((page.name, block) for block in blocks if re.search(r"^\[clusters\.", block, re.MULTILINE))


@pytest.mark.parametrize(("page", "example"), list(clusters_file_examples()))
def test_clusters_file_example_is_valid(page, example):
    is_complete = re.search(r"^(endpoints|image|discovery_srv) = ", example, re.MULTILINE)
    parsed = parse_clusters_file(example if is_complete else BASE_CLUSTER_TABLE + example)
    assert parsed.errors == {}, page
    assert {*tomllib.loads(example)} == {"clusters"}


def environment_variables(text):
    return {*re.findall(r"\bMEMBERFLOW_[A-Z_]+\b", text)}


def test_documented_environment_variables_match_the_code():
    """No page mentions a variable that the code does not read, and the reference lists all those that it does."""
    documented = set().union(*(environment_variables(page.read_text()) for page in PAGES))
    packages = [init.parent for init in ROOT.glob("*/__init__.py")]
    modules = [*ROOT.glob("*.py"), *(path for package in packages for path in package.rglob("*.py"))]
    in_code = set().union(*(environment_variables(path.read_text()) for path in modules))
    assert documented <= in_code
    assert environment_variables((ROOT / "docs" / "reference.md").read_text()) == in_code


def slug(heading):
    """Return the anchor that GitHub generates for a heading."""
    plain = re.sub(r"[^\w\- ]", "", re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading).lower())
    return plain.strip().replace(" ", "-")


def anchors(path):
    return {slug(heading) for heading in re.findall(r"^#+ (.+)$", path.read_text(), re.MULTILINE)}


def test_link_anchors_exist():
    """A link to a renamed section would silently open the top of the page."""
    broken = []
    for page in (*PAGES, ROOT / "CONTRIBUTING.md", *(ROOT / "docs" / "decisions").glob("*.md")):
        for target, anchor in re.findall(r"\]\(([^)\s#:]*)#([^)\s]+)\)", page.read_text()):
            path = page.parent / target if target else page
            if path.suffix == ".md" and anchor not in anchors(path):
                broken.append(f"{page.name}: {target}#{anchor}")
    assert broken == []


def test_commands_are_found_in_blocks_lists_and_sentences():
    page = (
        "Run `memberflow a --b`.\n```sh\nmemberflow c > x && memberflow d\nuntil memberflow e; do\n```\nmemberflow no\n"
        "1. Run:\n   ```sh\n   memberflow f\n   ```\n"
    )
    assert [arguments.strip() for arguments in memberflow_arguments(page)] == ["c", "d", "e", "f", "a --b"]
    assert slug("`[clusters.NAME.policy]` and *more*") == "clustersnamepolicy-and-more"
