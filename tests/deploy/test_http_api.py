"""docs/reference.md: a program without the command line starts a change over HTTP."""

from __future__ import annotations

import json
import re

from provisioning import ROOT

from support.harness.command import eventually

PAGE = (ROOT / "docs" / "reference.md").read_text()
# Each answer on a line of its own.
LINES = 'curl() { command curl --silent "$@"; echo; }\n'


def test_the_lines_of_the_reference_make_a_voter(host, harness):
    """They start the join, read the values for the new member, and tell how it ended."""
    cluster = harness.cluster()
    new = cluster.new_member()
    [block] = [block for block in re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL) if "curl" in block]
    for told, real in {"prod": cluster.name, "etcd-4": new.name, "https://10.0.0.14:2380": new.peer_url}.items():
        block = block.replace(told, real)
    address, start = block.split("\n", 1)
    start, member_env, end = start.split("\n# ")

    def shell(lines):
        return host.run("sh", "-ec", f"{LINES}{address}\n{lines}", cwd=host.directory)

    def ask(lines):
        ran = shell(lines)
        assert ran.code == 0, ran
        return [json.loads(line) for line in ran.stdout.splitlines()]

    assert ask(start)[0]["runId"] == ask(start)[0]["runId"], "the second one attaches"
    eventually(lambda: shell(f"# {member_env}").code == 0, "the values for the first start")
    host.start_member(new, host.directory / "join.env")
    eventually(lambda: new.name in host.voters(cluster), "the new member to vote")
    is_over = "WORKFLOW_EXECUTION_STATUS_COMPLETED"
    eventually(lambda: ask(f"# {end}")[0]["workflowExecutionInfo"]["status"] == is_over, "the end")
    [event] = ask(f"# {end}")[1]["history"]["events"]
    assert event["workflowExecutionCompletedEventAttributes"]["result"][0]["outcome"] == "promoted", event
