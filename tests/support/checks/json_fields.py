"""The fields of the `--json` output, as `docs/reference.md` documents them and as a command prints them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from support.repository import ROOT

REFERENCE = ROOT / "docs" / "reference.md"
_JSON_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", dict: "object", type(None): "null"}


def documented_fields() -> dict[str, dict[str, str]]:
    """Return the type of each field, such as "string or null", by the heading of its table and by its path."""
    section = REFERENCE.read_text().partition("\n## JSON output\n")[2].partition("\n## ")[0]
    tables = {}
    for heading, table in re.findall(r"^### (.+?)\n(.*?)(?=^### |\Z)", section, re.MULTILINE | re.DOTALL):
        rows = re.findall(r"^\| (`.+?`) \| (.+?) \|", table, re.MULTILINE)
        tables[heading.strip("`")] = {path.strip("`"): kind for paths, kind in rows for path in paths.split(", ")}
    return tables


def printed_fields(value: Any, documented: dict[str, str], path: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and the type of each value in a command's output. A documented "object" is not looked into."""
    if isinstance(value, list):
        for element in value:
            yield from printed_fields(element, documented, f"{path}[]")
        return
    if path in documented or not isinstance(value, dict):
        yield path, _JSON_TYPES[type(value)]
    if isinstance(value, dict) and documented.get(path) != "object":
        for key, field in value.items():
            yield from printed_fields(field, documented, f"{path}.{key}" if path else key)
