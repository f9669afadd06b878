"""
List the public interface that CHANGELOG.md defines, with one guarantee per line, for `docs/public-interface.txt`.

An addition adds a line. A removal, a rename or a change of type makes a line disappear, which a unit test reports.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Literal, get_args, get_origin
from unittest.mock import Mock

from pydantic import TypeAdapter
from temporalio import activity, workflow
from typer.main import get_command

from memberflow.cli.main import app
from memberflow.cli.status import MemberState
from memberflow.client import errors
from memberflow.clusters import ClusterTable
from memberflow.membership.model.member_env import MemberEnv
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.etcd_errors import Kind
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.apply import ApplyRequest
from memberflow.payloads.ids import APPLY
from memberflow.payloads.outcomes import INTERNAL_FIELDS, Outcome
from memberflow.payloads.requests import REQUESTS
from memberflow.payloads.views import Stage
from support.checks.json_fields import documented_fields
from support.repository import ROOT
from worker import WORKFLOWS, _make_activities

INTERFACE = ROOT / "docs" / "public-interface.txt"
HEADER = """\
# The public interface of memberflow, as CHANGELOG.md defines it. `make reference` generates this file.
# Once the changelog has a release, regenerating never drops a line. Deleting one by hand is a breaking change.
"""


def recorded() -> set[str]:
    """Return the lines of the generated file, without its header."""
    return {line for line in INTERFACE.read_text().splitlines() if not line.startswith("#")}


def current() -> set[str]:
    """Return the lines that describe this version."""
    return {*_command_line(), *_json_output(), *_temporal_names(), *_payloads(), *_codes()}


def render(changelog: str) -> str:
    """Return the generated file. If the changelog has a release, the lines that no longer hold are kept."""
    is_released = re.search(r"^## \[?\d", changelog, re.MULTILINE)
    lines = current() | recorded() if is_released else current()
    return HEADER + "".join(f"{line}\n" for line in sorted(lines))


def activity_definitions() -> dict[str, Any]:
    """Return the SDK's definition of each activity that a worker registers, by name."""
    definitions = map(activity._Definition.must_from_callable, _make_activities(Mock(), Mock()))
    return {definition.name: definition for definition in definitions}


def _command_line() -> Iterator[str]:
    root: Any = get_command(app)
    yield from (f"option {spelling}" for param in root.params for spelling in param.opts)
    for name, command in root.commands.items():
        yield f"command {name}"
        if "(experimental)" in command.help:  # its options may change
            continue
        arguments = [param for param in command.params if param.param_type_name == "argument"]
        names = {p: [f"argument {arguments.index(p) + 1}"] if p in arguments else p.opts for p in command.params}
        yield f"command {name} requires: {', '.join(names[p][0] for p in names if p.required) or 'nothing'}"
        for param, spellings in names.items():
            annotation = param.type_descriptor.annotation
            choices = get_args(annotation) if get_origin(annotation) is Literal else ()
            kind = "choice" if choices else repr(annotation) if get_origin(annotation) else annotation.__name__
            for spelling in (*spellings, *param.secondary_opts):
                yield f"command {name} {spelling}: {kind}"
                yield from (f"command {name} {spelling} = {choice}" for choice in choices)


def _json_output() -> Iterator[str]:
    """List the documented fields. `tests/cli/test_json_output.py` compares them with what the commands print."""
    for table, fields in documented_fields().items():
        yield from (f"json ({table}) {path}: {kind}" for path, kind in fields.items())
    yield from (f"member state {state}" for state in MemberState)
    yield from (f"stage {stage}" for stage in get_args(Stage))


def _temporal_names() -> Iterator[str]:
    for definition in map(workflow._Definition.must_from_class, WORKFLOWS):
        yield f"workflow {definition.name}"
        yield from (f"workflow {definition.name} signal {name}" for name in definition.signals)
        yield from (f"workflow {definition.name} query {name}" for name in definition.queries)
    yield from (f"activity {name}" for name in activity_definitions())


def _payloads() -> Iterator[str]:
    for operation, request in {**REQUESTS, APPLY: ApplyRequest}.items():
        yield from _fields(f"request {operation}", request.model_json_schema(), is_input=True)
    yield from _fields("clusters file", ClusterTable.model_json_schema(), is_input=True)
    yield from _fields("member env", TypeAdapter(MemberEnv).json_schema())
    outcome = Outcome.model_json_schema()
    outcome["properties"] = {k: v for k, v in outcome["properties"].items() if k not in INTERNAL_FIELDS}
    yield from _fields("outcome", outcome)


def _fields(subject: str, root: dict[str, Any], *, is_input: bool = False) -> Iterator[str]:
    """List the type and the values of each field in a JSON Schema. For an input, also list the required fields."""

    def walk(path: str, schema: dict[str, Any]) -> Iterator[str]:
        options = [
            root["$defs"][option["$ref"].rpartition("/")[2]] if "$ref" in option else option
            for option in schema.get("anyOf", [schema])
        ]
        if path:
            yield f"{subject} {path}: {' or '.join(option['type'] for option in options)}"
        for option in options:
            values = [option["const"]] if "const" in option else option.get("enum", ())
            yield from (f"{subject} {path} = {value}" for value in values)
            if is_input and "properties" in option:
                required = ", ".join(sorted(option.get("required", ()))) or "nothing"
                yield f"{subject} {path}".strip() + f" requires: {required}"
            for name, field in option.get("properties", {}).items():
                yield from walk(f"{path}.{name}" if path else name, field)
            for keyword, suffix in (("items", "[]"), ("additionalProperties", ".*")):
                if isinstance(option.get(keyword), dict):
                    yield from walk(path + suffix, option[keyword])

    return walk("", root)


def _codes() -> Iterator[str]:
    yield from (f"failure code {code}" for code in Failure)
    yield from (f"reason code {code}" for code in Code)
    yield from (f"error code {code}" for code in _runbook_errors())
    for name, value in vars(errors).items():
        if re.fullmatch(r"[A-Z][A-Z_]+", name) and type(value) is int:
            yield f"exit code {value}: {name}"


def _runbook_errors() -> set[str]:
    """Return the codes that the runbook lists under "Other errors", as far as the product still defines them."""

    def subclasses(error: type) -> Iterator[str]:
        for subclass in error.__subclasses__():
            yield from (subclass.__name__, *subclasses(subclass))

    section = (ROOT / "docs" / "runbook.md").read_text().partition("\n## Other errors\n")[2].partition("\n## ")[0]
    source = "".join(file.read_text() for file in (ROOT / "memberflow").rglob("*.py"))
    defined = {*subclasses(MemberflowError), *Kind.__members__, *re.findall(r'reason_code="(\w+)"', source)}
    return defined & set(re.findall(r"`(\w+)`", section))
