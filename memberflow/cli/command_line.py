"""The user's own command line, and the suggested commands that are derived from it."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from typer.exceptions import TyperException

from memberflow.membership.reasons.commands import format_command

_SUGGESTED_CHANGE = re.compile(r"`memberflow (join|replace|remove) ([^`]+)`")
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
        arguments, options = {}, {}
        for param in params:
            value = values[param.name]
            if param.param_type_name == "argument":
                arguments[param.name] = value if isinstance(value, str) else ""
            elif (option := max(param.opts, key=len).lstrip("-")) != "password":
                options[option] = _without_password(option, value)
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
    _current.ctx, _current.line = ctx, CommandLine.parse(ctx, ctx.command, args)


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
    ctx, given = _current.ctx, _current.line
    if given.command not in ("join", "replace", "remove"):
        return match[0]
    command = ctx.find_root().command.get_command(ctx, match[1])
    try:
        suggested = CommandLine.parse(ctx, command, shlex.split(match[2]))
    except (ValueError, TyperException):
        return match[0]
    if any(suggested.arguments.get(key) != given.arguments.get(key) for key in ("cluster", "name")):
        return match[0]
    accepted = {flag.lstrip("-") for param in command.params for flag in param.opts}
    if suggested.command == "remove" or suggested.arguments.get("old") != given.arguments.get("old"):
        accepted.discard("force")  # it may remove another member, for which the user has waived nothing
    kept = {name: value for name, value in given.options.items() if name in accepted - suggested.options.keys()}
    if suggested.options.get("peer-url") == ["URL"] and "peer-url" in given.options:
        kept["peer-url"] = given.options["peer-url"]
    return f"`{replace(suggested, options=suggested.options | kept)}`"
