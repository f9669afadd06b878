"""The command line's own parts: what it prints, what it keeps to itself, and how long it waits."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from status_builders import voter
from temporalio.api.workflowservice.v1 import DescribeTaskQueueResponse

from memberflow.cli import terminal
from memberflow.cli.status import print_endpoints
from memberflow.cli.terminal import (
    format_table,
    print_findings,
    print_stderr,
    print_stdout,
    requested_format,
    spinner,
    wrap_line,
)
from memberflow.client.connect import describe_connect_error, recent_pollers
from memberflow.membership.errors import InvalidConfiguration
from memberflow.settings import read_settings


@pytest.mark.parametrize(
    "show", [print_stderr, print_stdout, lambda text: print_stdout(format_table(["A"], [[text]])[1])]
)
def test_no_text_of_others_commands_the_terminal(capsys, show):
    """Escape sequences are shown, and never obeyed."""
    show("etcd-1\x1b[2J")
    printed = "".join(capsys.readouterr())
    assert "\x1b" not in printed
    assert "etcd-1\\x1b[2J" in printed


def test_a_sentence_breaks_between_words():
    """A command stays whole, so that it can be pasted. One that is too long goes on as a shell reads it."""
    command = "`memberflow replace prod etcd-3 NAME --peer-url URL`"
    assert wrap_line(f"Next: start it again, or {command} now", 60) == f"Next: start it again, or\n{command} now"
    assert wrap_line(f"Next: {command}", 40).split("\n", 1)[1] == (
        "`memberflow replace prod etcd-3 NAME \\\n--peer-url URL`"
    )
    assert wrap_line("words " * 40, 0) == "words " * 40


def test_a_table_that_is_too_wide_becomes_blocks():
    """A cell is never cut."""
    rows = [["etcd-in-berlin", "https://10.0.0.11:2380"], ["etcd-in-rome", "https://10.0.0.12:2380"]]
    assert format_table(["MEMBER", "PEER URLS"], rows, 80)[1] == "etcd-in-berlin  https://10.0.0.11:2380"
    assert format_table(["MEMBER", "URLS"], rows, 30)[:2] == ["etcd-in-berlin", "  urls  https://10.0.0.11:2380"]


def test_only_what_is_unusual_is_listed(capsys):
    """`--verbose` lists the rest."""
    findings = [("fine", "leader: etcd-1", ""), ("warning", "alarms: NOSPACE", "defragment"), ("fine", "links", "")]
    print_findings(findings, verbose=False)
    assert capsys.readouterr().out == "  warning  alarms: NOSPACE: defragment\n  2 checks are fine\n"
    print_findings(findings, verbose=True)
    assert capsys.readouterr().out.count("\n") == 3


def test_clients_get_no_urls_that_lead_to_themselves(capsys):
    """Where a member has no other, the one who asks is told. A cluster on one machine has nothing else."""
    urls = (("http://127.0.0.1:2379", "http://10.0.0.1:2379"), ("http://0.0.0.0:2379",), ("http://10.0.0.3:2379",))
    voters = [replace(voter(number), client_urls=own) for number, own in enumerate(urls, 1)]
    print_endpoints(voters)
    printed = capsys.readouterr()
    assert printed.out == "http://10.0.0.1:2379,http://10.0.0.3:2379\n"
    assert printed.err.startswith("etcd-2 advertises http://0.0.0.0:2379: other machines can't reach it.")
    print_endpoints([replace(voter(1), client_urls=("http://localhost:1", "http://localhost:2"))])
    assert capsys.readouterr().out == "http://localhost:1,http://localhost:2\n"


async def test_workers_that_are_gone_are_not_told():
    """Temporal remembers each for five minutes. One that lives polls every minute, so it is later than they are."""
    polls = {"restarted": 1000, "polls": 1071, "new": 1100}
    answer = DescribeTaskQueueResponse()
    for identity, at in polls.items():
        version = {"build_id": f"build of {identity}"}
        answer.pollers.add(identity=identity, last_access_time={"seconds": at}, worker_version_capabilities=version)

    async def describe_task_queue(_, **__):
        return answer

    client = SimpleNamespace(
        namespace="default", workflow_service=SimpleNamespace(describe_task_queue=describe_task_queue)
    )
    assert await recent_pollers(client, "memberflow") == {"polls": "build of polls", "new": "build of new"}


def test_a_server_that_is_not_there_is_told_in_plain_words():
    """Not as a dump of the SDK's own types."""
    dump = 'ConnectError("tcp connect error", 127.0.0.1:1, Os { code: 111, kind: X, message: "Connection refused" })'
    assert describe_connect_error(f"Failed client connect: {dump}") == "Connection refused"
    assert describe_connect_error('dns error: Custom { error: "nodename nor servname" }') == "nodename nor servname"
    assert "wants TLS" in describe_connect_error("h2 protocol error: http2 error")
    traced = "ConnectError(client error (Connect)\n\nCaused by:\n    No such file (os error 2)\n\nStack backtrace:"
    assert describe_connect_error(traced) == "No such file (os error 2)"
    assert "speaks no TLS" in describe_connect_error("InvalidMessage(InvalidContentType)")


@pytest.mark.parametrize(
    ("args", "format_of_errors"),
    [
        (("status", "prod", "--json"), "json"),
        (("status", "prod", "-o", "json"), "json"),
        (("-ojson",), "json"),
        (("--output=json",), "json"),
        (("--output", "json"), "json"),
        (("-o", "wide"), ""),
        (("-o",), ""),
        ((), ""),
        (("status", "json"), ""),
    ],
)
def test_an_error_of_the_usage_is_printed_in_the_format_asked_for(args, format_of_errors):
    """The arguments alone tell, before they are understood."""
    assert requested_format(args) == format_of_errors


@pytest.mark.parametrize("line", ["api_key = sekret", "api_key = 73577357", 'api_key = "sekret', 'tls = "sekret"'])
def test_a_wrong_line_of_temporal_s_file_is_not_shown(tmp_path, monkeypatch, line):
    """It may hold the API key; where it is, is said."""
    file = tmp_path / "temporal.toml"
    file.write_text(f'[profile.default]\naddress = "localhost:7233"\n{line}\n')
    monkeypatch.setenv("TEMPORAL_CONFIG_FILE", str(file))
    with pytest.raises(InvalidConfiguration) as wrong:
        read_settings()
    told = str(wrong.value)
    assert "line 3" in told
    assert not [part for part in ("sekret", "7357") if part in told]
    assert wrong.value.__cause__ is None


async def test_a_command_that_waits_says_for_what(capsys, monkeypatch):
    """After a moment; one that need not wait says nothing."""
    monkeypatch.setattr(terminal, "_SPINNER_DELAY", 0.0)
    async with spinner("asking a worker"):
        await asyncio.sleep(0.05)
    assert capsys.readouterr().err == "asking a worker …\n"
    monkeypatch.setattr(terminal, "_SPINNER_DELAY", 60.0)
    async with spinner("asking a worker"):
        pass
    assert capsys.readouterr().err == ""
