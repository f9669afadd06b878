"""Runs the curl commands in docs/reference.md, which start a change through Temporal's HTTP API."""

from __future__ import annotations

import json
import re

from support.harness.command import eventually
from support.repository import ROOT

PAGE = (ROOT / "docs" / "reference.md").read_text()
# Print each response on its own line.
CURL_WRAPPER = 'curl() { command curl --silent "$@"; echo; }\n'


def test_documented_curl_commands_add_a_voter(host, harness):
    """The commands start the join, fetch the member env, and read the outcome."""
    cluster = harness.cluster()
    new = cluster.new_member()
    [block] = [block for block in re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL) if "curl" in block]
    for example, actual in {"prod": cluster.name, "etcd-4": new.name, "https://10.0.0.14:2380": new.peer_url}.items():
        block = block.replace(example, actual)
    set_url, commands = block.split("\n", 1)
    start_join, fetch_member_env, read_outcome = commands.split("\n# ")

    def shell(script):
        return host.run("sh", "-ec", f"{CURL_WRAPPER}{set_url}\n{script}", cwd=host.directory)

    def responses(script):
        result = shell(script)
        assert result.code == 0, result
        return [json.loads(line) for line in result.stdout.splitlines()]

    assert responses(start_join)[0]["runId"] == responses(start_join)[0]["runId"], (
        "the second request must attach to the running change"
    )
    eventually(lambda: shell(f"# {fetch_member_env}").code == 0, "the member env")
    host.start_member(new, host.directory / "join.env")
    eventually(lambda: new.name in host.voters(cluster), "the new member to be promoted")
    completed = "WORKFLOW_EXECUTION_STATUS_COMPLETED"
    eventually(
        lambda: responses(f"# {read_outcome}")[0]["workflowExecutionInfo"]["status"] == completed,
        "the workflow to complete",
    )
    [event] = responses(f"# {read_outcome}")[1]["history"]["events"]
    assert event["workflowExecutionCompletedEventAttributes"]["result"][0]["outcome"] == "promoted", event
