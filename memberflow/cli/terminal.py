"""Prints the output of a command: the answer on stdout, everything else on stderr."""

from __future__ import annotations

import json
import re
import shutil
import sys
import textwrap
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import TYPE_CHECKING, Any, TextIO

from memberflow.client.errors import CommandError
from memberflow.membership.escaping import escape_control_chars

if TYPE_CHECKING:
    from rich.console import Console

# Seconds after which a command names the thing that it waits for.
_SOON = 0.7
# A command between these marks can be pasted, so it is never broken as a sentence is.
_COMMAND = re.compile(r"`[^`]+`")
_SIZES = {"GB": 1e9, "MB": 1e6, "kB": 1e3}
_GAP = "\N{NO-BREAK SPACE}"


@dataclass
class OutputMode:
    """The format of stdout."""

    #: json, name or wide. Empty: text for a person.
    format: str = ""
    #: Whether the JSON object has been printed.
    given: bool = False

    @property
    def is_object(self) -> bool:
        return self.format == "json"


output_mode = OutputMode()


def requested_format(args: Sequence[str]) -> str:
    """json, if the arguments ask for it, or otherwise empty. Usage errors are printed in that format too."""
    split = any(option in ("-o", "--output") and value == "json" for option, value in pairwise(args))
    return "json" if split or {"--json", "-ojson", "--output=json"} & set(args) else ""


def print_structured(value: Any, names: Iterable[str] = ()) -> bool:
    """Prints the answer as JSON or names. Prints nothing and returns false when the format is for a person."""
    if output_mode.format == "name":
        for name in names:
            print(escape_control_chars(name))
        return True
    if output_mode.is_object:
        print_object(value)
    return output_mode.is_object


def print_object(value: Any) -> None:
    """Prints one JSON object on stdout."""
    output_mode.given = True
    print(json.dumps(value, default=str), flush=True)


def print_failure(error: CommandError) -> int:
    """Prints why the command ends, and the next step. For JSON also an object on stdout. Returns the exit code."""
    with suppress(BrokenPipeError):
        if error.message:
            print_stderr(f"memberflow: {error.message}")
        if error.hint:
            print_stderr(f"Next: {error.hint}")
        if output_mode.is_object and not output_mode.given:
            print_object({"error": error.message, "hint": error.hint, "code": error.code})
    return error.code


def print_stderr(text: str, indent: int = 0) -> None:
    """Prints a paragraph for a person on stderr. A drawn progress display moves below it."""
    _print(text, sys.stderr, indent)


def print_stdout(text: str, indent: int = 0) -> None:
    """Prints a paragraph of the answer on stdout. `indent`: of its second and further lines."""
    _print(text, sys.stdout, indent)


def _print(text: str, stream: TextIO, indent: int) -> None:
    for line in escape_control_chars(text, lines=True).split("\n"):
        print(wrap_line(line, terminal_width(stream), indent), file=stream, flush=True)


def terminal_width(stream: TextIO) -> int:
    """The columns of a terminal. 0: it is none, and lines are as long as they are."""
    return shutil.get_terminal_size().columns if stream.isatty() else 0


def wrap_line(line: str, width: int, indent: int = 0) -> str:
    """Wraps a line to `width` columns. It splits no word, and a command only after a backslash, as shells read it."""
    if len(line) <= width or not width:
        return line
    whole = _COMMAND.sub(lambda found: found[0].replace(" ", _GAP), line)
    lines = textwrap.wrap(
        whole,
        width,
        subsequent_indent=" " * indent,
        break_long_words=False,
        break_on_hyphens=False,
        drop_whitespace=True,
    )
    return "\n".join(_continued(each, width) for each in lines).replace(_GAP, " ")


def _continued(line: str, width: int) -> str:
    """A line with a command that is longer than the terminal goes on behind a backslash, as a shell reads it."""
    if len(line) <= width or _GAP not in line:
        return line
    return " \\\n".join(
        textwrap.wrap(line.replace(_GAP, " "), width - 2, break_long_words=False, break_on_hyphens=False)
    )


def format_bytes(number: int) -> str:
    """Bytes for a person."""
    unit = next((unit for unit, size in _SIZES.items() if number >= size), "kB")
    return f"{number / _SIZES[unit]:.1f} {unit}"


def print_findings(findings: Iterable[tuple[str, str, str]], *, verbose: bool) -> None:
    """
    Prints the checks that are not `fine`, and how many others there are. With `verbose` it prints all.

    A finding is a word for its verdict, the evidence and a hint.
    """
    fine = 0
    for word, evidence, hint in findings:
        if word == "fine" and not verbose:
            fine += 1
        else:
            print_stdout(f"  {word:8} {evidence}{f': {hint}' if hint and word != 'fine' else ''}", 11)
    if fine:
        print_stdout(f"  {fine} {'check is' if fine == 1 else 'checks are'} fine")


def table(columns: Sequence[str], rows: Iterable[Sequence[str]], width: int = 0) -> list[str]:
    """
    The lines of a table without borders, or of a block for each row where the table is wider than the terminal.

    `width`: that of the terminal, 0 for none.
    """
    cells = [[escape_control_chars(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(columns, *cells, strict=True)]
    lines = [_row(row, widths) for row in (columns, *cells)]
    if not width or max(map(len, lines)) <= width:
        return lines
    others = columns[1:]
    label = max(map(len, others)) + 4
    blocks = []
    for name, *values in cells:
        blocks.append(name)
        pairs = zip(others, values, strict=True)
        blocks += [wrap_line(f"  {key.lower():{label - 2}}{value}", width, label) for key, value in pairs if value]
    return "\n".join(blocks).split("\n")


def _row(cells: Sequence[str], widths: Sequence[int]) -> str:
    return "  ".join(f"{cell:{width}}" for cell, width in zip(cells, widths, strict=True)).rstrip()


@cache
def stderr_console() -> Console:
    """The console that draws progress. Names from outside are neither markup nor emoji."""
    from rich.console import Console

    return Console(stderr=True, soft_wrap=True, highlight=False, markup=False, emoji=False)


@asynccontextmanager
async def spinner(text: str) -> AsyncIterator[None]:
    """Shows within a second why the command waits: a spinner on a terminal, elsewhere a line."""
    import asyncio

    telling = asyncio.create_task(_tell_soon(text))
    try:
        yield
    finally:
        telling.cancel()
        with suppress(asyncio.CancelledError):
            await telling


async def _tell_soon(text: str) -> None:
    import asyncio

    await asyncio.sleep(_SOON)
    if not sys.stderr.isatty():
        print_stderr(f"{text} …")
        return
    with stderr_console().status(escape_control_chars(text)):
        await asyncio.Event().wait()
