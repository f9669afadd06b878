"""Escape untrusted text, such as member names and cancellation reasons, before it is displayed."""

from __future__ import annotations

import re

# Characters that can start a link, an image, HTML, emphasis or a code span, or end a table cell.
_MARKDOWN_SPECIAL = re.compile(r"([\\`*\[\]<>|~])")
# The Temporal UI renders "--" as a single dash, except inside a code span.
_COMMAND_LINE_FLAG = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
# A command in backticks. One that touches other text is escaped, since its backticks could pair up with others.
_CODE_SPAN = re.compile(r"(?<![^ (])(`[^`]+`)(?![^ .,;:)])")


def escape_control_chars(text: str, *, lines: bool = False) -> str:
    r"""
    Replace control characters and invisible characters with escape sequences such as `\x1b` and `\u202e`.

    If `lines` is true, newlines are preserved.
    """
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or (lines and c == "\n") else _escape_char(c) for c in text)


def escape_markdown(text: str) -> str:
    """
    Escape control characters and Markdown, so that `text` cannot inject links, images or HTML.

    Commands in backticks remain code spans, whose content Markdown does not interpret, and flags become code spans.
    """
    parts = _CODE_SPAN.split(escape_control_chars(text))
    parts[::2] = (_COMMAND_LINE_FLAG.sub(r"`\g<0>`", _MARKDOWN_SPECIAL.sub(r"\\\1", prose)) for prose in parts[::2])
    return "".join(parts)


def _escape_char(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")
