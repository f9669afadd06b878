"""Suggested commands: they can be pasted, and keep the options that the user gave."""

from __future__ import annotations

import shlex

import pytest
import typer

from memberflow.cli import command_line, terminal
from memberflow.cli.command_line import command_line_text, keep_options
from memberflow.cli.main import app
from memberflow.cli.terminal import error_to_json, print_hint
from memberflow.client.errors import USAGE, CommandError
from memberflow.membership.reasons.commands import expand_options, format_command, use_options

URL = "https://10.0.0.14:2380"


@pytest.fixture
def typed(monkeypatch):
    """Return a function that parses a command line as the CLI does, without running the command."""
    monkeypatch.setattr(command_line, "_current", command_line._Current())

    def parse(line):
        name, *args = shlex.split(line)
        group = typer.main.get_command(app)
        root = group.make_context("memberflow", [name])
        group.get_command(root, name).make_context(name, args, parent=root)

    return parse


def test_format_command_quotes_words_and_omits_unset_options():
    command = format_command("join", "a b", "", peer_url=["http://[::1]:1", URL], force=True, until=None, json=False)
    assert command == f"memberflow join 'a b' --peer-url 'http://[::1]:1' --peer-url {URL} --force"


@pytest.mark.parametrize("options", ["--force", "--order remove-first --force", "--clients-updated"])
def test_suggested_options_expand_to_a_whole_command(options):
    hint = expand_options(f"wait, or {use_options(options)} to continue", "run", "memberflow replace p a b")
    assert hint == f"wait, or run `memberflow replace p a b {options}` to continue"


def test_command_line_can_be_repeated_with_another_argument(typed):
    typed(f"replace --peer-url={URL} prod etcd3 -ojson etcd-5 --env-file 'my file' --timeout 90s")
    assert command_line_text(old="etcd-3") == (
        f"memberflow replace prod etcd-3 etcd-5 --peer-url {URL} --output json --env-file 'my file' --timeout 90s"
    )


@pytest.mark.parametrize(
    ("given", "suggested", "added"),
    [
        (f"replace p m m --peer-url {URL} --until added --env-file f", f"replace p a1 m --peer-url {URL}", None),
        (f"join p m --peer-url {URL} --dry-run --hold-before promote", f"replace p a1 m --peer-url {URL}", None),
        (f"replace p a m --peer-url {URL} --force --no-wait", f"join p m --peer-url {URL}", "--no-wait"),
        ("remove p m --force --dry-run", "remove p a1", "--dry-run"),
        ("join p m --env-file f", "join p NAME --peer-url URL", ""),
        ("join p m --env-file f", "join other m", ""),
        ("join p m --timeout 1m", "remove p a1", ""),
        ("remove p m --force", "replace p a1 NAME --peer-url URL", ""),
        ("watch p m --timeout 1m", f"join p m --peer-url {URL}", ""),
        ("status p --json", "remove p a1", ""),
    ],
)
def test_only_a_substitute_for_the_users_command_keeps_its_options(typed, given, suggested, added):
    typed(given)
    added = given.partition(f"{URL} ")[2] if added is None else added
    expected = f"memberflow {suggested} {added}".rstrip()
    assert keep_options(f"run `memberflow {suggested}` now") == f"run `{expected}` now"


def test_force_is_not_carried_over_to_another_old_member(typed):
    typed(f"replace p etcd-3 m --peer-url {URL} --force")
    other, same = (f"`memberflow replace p {old} m --peer-url {URL}`" for old in ("2", "etcd-3"))
    assert "--force" not in keep_options(other)
    assert "--force" in keep_options(same)


def test_text_and_json_hints_keep_options_and_fill_in_the_peer_url(typed, capsys):
    typed(f"join p m --peer-url {URL} --until added")
    hint, command = "run: `memberflow join p m --peer-url URL`", f"memberflow join p m --peer-url {URL} --until added"
    print_hint(hint)
    assert capsys.readouterr().err == f"Next: run:\n  {command}\n"
    assert error_to_json(CommandError(USAGE, "no", hint))["hint"] == f"run: `{command}`"


@pytest.mark.parametrize("credentials", ["--user root:secret", "--user=root --password=secret"])
def test_passwords_are_dropped(typed, credentials):
    typed(f"setup prod --endpoints https://root:secret@a:1 {credentials}")
    assert command_line_text() == "memberflow setup prod --endpoints https://a:1 --user root"


def test_wrapped_command_keeps_its_words(monkeypatch, capsys):
    command = format_command("join", "p", "m", env_file="a file with a long name", peer_url=["http://[::1]:2380"])
    for width in range(20, 80):
        monkeypatch.setattr(terminal, "terminal_width", lambda _, width=width: width)
        print_hint(f"run: `{command}`")
        printed = capsys.readouterr().err.removeprefix("Next: run:")
        assert shlex.split(printed.replace("\\\n", "")) == shlex.split(command)
