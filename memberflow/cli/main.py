"""Load every command, run the one on the command line, and report its errors."""

from __future__ import annotations

import sys
from importlib import import_module
from io import StringIO
from typing import Any, cast

import typer
from typer.exceptions import TyperException

from memberflow.cli.app import COMMANDS, app
from memberflow.cli.terminal import error_to_json, output_mode, print_failure, print_json, requested_format
from memberflow.client.error_conversion import to_command_error
from memberflow.client.errors import DONE, FAILED, INTERRUPTED, USAGE, CommandError, exit_immediately

for command in COMMANDS:
    import_module(f"memberflow.cli.{command.replace('-', '_')}")


def run_command() -> None:
    """Run the command, and exit with its exit code, bypassing interpreter shutdown (see `exit_immediately`)."""
    # A stream is None if the caller closed it.
    sys.stdout = sys.stdout or StringIO()
    sys.stderr = sys.stderr or StringIO()
    output_mode.format = requested_format(sys.argv[1:])
    try:
        code = app(standalone_mode=False) or DONE
    except CommandError as error:
        code = print_failure(error)
    except typer.Abort:
        code = print_failure(CommandError(INTERRUPTED))
    except TyperException as error:
        code = _print_usage_error(error)
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else FAILED
        if isinstance(error.__context__, BrokenPipeError):  # Typer catches this error, and exits with 1
            code = INTERRUPTED
    except Exception as error:  # noqa: BLE001  (a crash during interpreter shutdown would mask the exit code)
        code = print_failure(to_command_error(error))
    exit_immediately(code)


def _print_usage_error(error: TyperException) -> int:
    """Print a usage error, and return its exit code."""
    error.message = error.message.replace("Value error, ", "")  # Pydantic's prefix
    cast("Any", error).show()
    if output_mode.is_json:
        print_json(error_to_json(CommandError(USAGE, error.format_message(), "run the command with --help")))
    return USAGE
