"""
Make untrusted text harmless.

What a member reports passes through a `sanitize_*` function once, where it is read, so that any message can contain it.
The `escape_*` functions protect an output from text of other origins too, such as the reason for a cancellation.
"""

from __future__ import annotations

import re

# Characters that can start a link, an image, HTML, emphasis or a code span, or end a table cell.
_MARKDOWN_SPECIAL = re.compile(r"([\\`*\[\]<>|~])")
# The Temporal UI renders "--" as a single dash, except inside a code span.
_COMMAND_LINE_FLAG = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
# A command in backticks. One that touches other text is escaped, since its backticks could pair up with others.
_CODE_SPAN = re.compile(r"(?<![^ (])(`[^`]+`)(?![^ .,;:)])")
# Characters that a shell, a terminal or a comma-separated list could interpret. A leading "-" would start an option.
_UNSAFE_IN_WORD = re.compile(r"^[^A-Za-z0-9]|[^A-Za-z0-9._@:+-]")
_UNSAFE_IN_URL = re.compile(r"^[^A-Za-z0-9]|[^A-Za-z0-9._@:/%\[\]-]")
# More than any valid name or URL has, so that a truncated one is never valid.
_MAX_LENGTH = 500


def sanitize_word(text: str) -> str:
    """
    Percent-encode the unsafe characters of a name or a version: `m3;rm` becomes `m3%3Brm`.

    A valid name is unchanged, and an invalid one stays invalid.
    """
    return _UNSAFE_IN_WORD.sub(_percent_encode, _truncate(text))


def sanitize_url(url: str) -> str:
    """Percent-encode the unsafe characters of a URL. A valid URL is unchanged, and an invalid one stays invalid."""
    return _UNSAFE_IN_URL.sub(_percent_encode, _truncate(url))


def sanitize_prose(text: str) -> str:
    """Reduce an error message or a certificate's name to one printable line that cannot pass for a command."""
    return escape_control_chars(_truncate(text)).replace("`", "'")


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
    # Prose and code spans alternate, starting with prose.
    parts[::2] = [_escape_prose(prose) for prose in parts[::2]]
    return "".join(parts)


def _escape_prose(prose: str) -> str:
    escaped = _MARKDOWN_SPECIAL.sub(r"\\\1", prose)
    return _COMMAND_LINE_FLAG.sub(r"`\g<0>`", escaped)


def _escape_char(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def _percent_encode(match: re.Match[str]) -> str:
    return "".join(f"%{byte:02X}" for byte in match[0].encode(errors="surrogatepass"))


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_LENGTH else f"{text[:_MAX_LENGTH]}..."
