"""The user's own command line, and the suggested commands that are derived from it."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from typer.exceptions import TyperException

from memberflow.membership.reasons.commands import format_command

_SUGGESTED_CHANGE = re.compile(r"`memberflow (?P<command>join|replace|remove) (?P<args>[^`]+)`")
_URL_CREDENTIALS = re.compile(r"(?<=//)[^/]*@")


@dataclass(frozen=True)
class CommandLine:
    """A parsed command line. It contains no passwords."""

    command: str = ""
    #: The positional arguments, by the name of their parameter.
    arguments: dict[str, str] = field(default_factory=dict)
    #: The options in the order given, by their long name without dashes. The value of a flag is True.
    options: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def parse(cls, ctx: Any, command: Any, args: list[str]) -> CommandLine:
        """Parse the arguments of a Typer command, without converting their values. Raises TyperException."""
        values, _, params = command.make_parser(ctx).parse_args(list(args))
        arguments = {}
        options = {}
        for param in params:
            value = values[param.name]
            if param.param_type_name == "argument":
                arguments[param.name] = value if isinstance(value, str) else ""
                continue
            long_name = max(param.opts, key=len).lstrip("-")
            if long_name != "password":
                options[long_name] = _without_password(long_name, value)
        return cls(command.name, arguments, options)

    def __str__(self) -> str:
        return format_command(self.command, *self.arguments.values(), **self.options)


def _without_password(option: str, value: Any) -> Any:
    if isinstance(value, list):
        return [_without_password(option, item) for item in value]
    if not isinstance(value, str):
        return value
    return value.partition(":")[0] if option == "user" else _URL_CREDENTIALS.sub("", value)


@dataclass
class _Current:
    ctx: Any = None
    line: CommandLine = field(default_factory=CommandLine)


_current = _Current()


def remember_command_line(ctx: Any, args: list[str]) -> None:
    """Record the command that this process runs. Raises TyperException if `args` cannot be parsed."""
    _current.line = CommandLine.parse(ctx, ctx.command, args)
    _current.ctx = ctx


def command_line_text(**arguments: str) -> str:
    """Return this process's command line, quoted for a shell, with the given positional arguments replaced."""
    return str(replace(_current.line, arguments=_current.line.arguments | arguments))


def piped_command_line_text(lines: Iterable[str], option: str) -> str:
    """Return this process's command line as a pipeline, in which `option` reads these lines from standard input."""
    command = replace(_current.line, options=_current.line.options | {option: "-"})
    printf = shlex.join(["printf", r"%s\n", *lines])
    return f"{printf} | {command}"


def keep_options(hint: str) -> str:
    """
    Add the user's options to each command in `hint` that would take the place of the user's command.

    A worker knows the request, but not options such as --dry-run, --until and --env-file. Its `join` or `replace` takes
    the place of the user's if it adds the same member, and its `remove` takes the place of a `remove`.
    """
    return _SUGGESTED_CHANGE.sub(_with_options, hint)


def _with_options(match: re.Match[str]) -> str:
    """Return a suggested command with the user's options, or unchanged if it does not take the place of theirs."""
    ctx = _current.ctx
    given = _current.line
    if given.command not in ("join", "replace", "remove"):
        return match[0]
    command = ctx.find_root().command.get_command(ctx, match["command"])
    try:
        suggested = CommandLine.parse(ctx, command, shlex.split(match["args"]))
    except (ValueError, TyperException):
        return match[0]
    if not _has_same_subject(suggested, given):
        return match[0]
    accepted = {flag.lstrip("-") for param in command.params for flag in param.opts}
    kept = _options_to_keep(suggested, given, accepted)
    return f"`{replace(suggested, options=suggested.options | kept)}`"


def _has_same_subject(suggested: CommandLine, given: CommandLine) -> bool:
    """Return whether both commands add the same member to the same cluster, or both are removals from it."""
    return all(suggested.arguments.get(key) == given.arguments.get(key) for key in ("cluster", "name"))


def _options_to_keep(suggested: CommandLine, given: CommandLine, accepted: set[str]) -> dict[str, Any]:
    """Return the user's options that carry over to the suggested command, which has the `accepted` options."""
    kept = {name: value for name, value in given.options.items() if name in accepted and name not in suggested.options}
    if suggested.command == "remove" or suggested.arguments.get("old") != given.arguments.get("old"):
        kept.pop("force", None)  # it may remove another member, for which the user has waived nothing
    has_placeholder_url = suggested.options.get("peer-url") == ["URL"]
    if has_placeholder_url and "peer-url" in given.options:
        kept["peer-url"] = given.options["peer-url"]
    return kept
