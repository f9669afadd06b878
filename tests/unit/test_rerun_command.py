"""Tests for the command that the error of a timeout suggests."""

from __future__ import annotations

import shlex
from types import SimpleNamespace

import pytest
from temporalio.api.common.v1 import Memo
from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.converter import DataConverter
from typer.main import get_command

from memberflow.cli.main import app
from memberflow.client.cli_options import CLI_OPTIONS, CliOptions, read_cli_options
from memberflow.client.runs import Run
from memberflow.payloads.requests import REQUESTS, RemoveRequest, ReplaceRequest


def test_command_has_the_fields_that_differ_from_their_defaults():
    urls = ("https://[::1]:2380", "https://b:2380")
    request = ReplaceRequest(
        cluster="prod", old="a", name="b", peer_urls=urls, order="add-first", force=True, from_exec=True
    )
    options = ["--peer-url", urls[0], "--peer-url", urls[1], "--force", "--order", "add-first"]
    assert shlex.split(request.command) == ["memberflow", "replace", "prod", "a", "b", *options]
    assert RemoveRequest(cluster="prod", member="a", requested_by="ann").command == "memberflow remove prod a"


@pytest.mark.parametrize("operation", REQUESTS)
def test_every_field_of_a_request_is_a_parameter_of_its_command(operation):
    parameters = {param.name for param in get_command(app).commands[operation].params}
    assert REQUESTS[operation].model_fields.keys() - {"peer_urls", "from_exec", "retiring", "min_voters"} <= parameters


def test_command_of_a_retirement_is_retire():
    request = RemoveRequest(cluster="prod", member="a", retiring=True, ignore_missing=True, min_voters=5)
    assert request.command == "memberflow retire prod a --min-voters 5"


@pytest.mark.parametrize("memo", [{"env_file": "x`; reboot; `"}, {"env_file": 1}, {"until": "$(reboot)"}, "text"])
async def test_forged_options_are_ignored(memo):
    [payload] = await DataConverter.default.encode([memo])
    run = Run(WorkflowExecutionInfo(memo=Memo(fields={CLI_OPTIONS: payload})))
    assert await read_cli_options(SimpleNamespace(data_converter=DataConverter.default), run) == CliOptions()
