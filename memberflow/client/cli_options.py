"""The options of the command that started a change, which `watch` and `status` need for their advice."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Literal

from pydantic import ValidationError
from temporalio.client import Client

from memberflow.client.runs import Run
from memberflow.payloads.compatibility import read_payload

#: The memo key.
CLI_OPTIONS = "cli_options"
_PLAIN_PATH = re.compile(r"[\w./-]{1,100}")


@dataclass(frozen=True)
class CliOptions:
    """The options that are not part of the request. Any client can set them, so they are shown, but never acted on."""

    until: Literal["added"] | None = None
    env_file: str | None = None


async def read_cli_options(client: Client, run: Run) -> CliOptions:
    """Return the options in the run's memo. They are empty if they are missing, or unsafe to show in a command."""
    if CLI_OPTIONS not in run.info.memo.fields:
        return CliOptions()
    try:
        [decoded] = await client.data_converter.decode([run.info.memo.fields[CLI_OPTIONS]])
        options = read_payload(CliOptions, decoded)
    except ValidationError:
        return CliOptions()
    is_safe_to_show = options.env_file is None or _PLAIN_PATH.fullmatch(options.env_file)
    return options if is_safe_to_show else CliOptions()
