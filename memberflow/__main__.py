"""memberflow: the command line. It speaks to Temporal only, never to etcd."""

from __future__ import annotations

import sys
from importlib import import_module
from io import StringIO
from typing import Any, cast

try:
    import typer
    from typer.exceptions import TyperException

    from memberflow.cli.app import COMMANDS, app
    from memberflow.cli.terminal import output_mode, print_failure, print_object, requested_format
    from memberflow.client.errors import DONE, FAILED, INTERRUPTED, USAGE, CommandError, end_process

    for command in COMMANDS:
        import_module(f"memberflow.cli.{command}")
except KeyboardInterrupt:
    sys.exit(130)  # INTERRUPTED, which may not be loaded yet


def main() -> None:
    """The entry of the command line. Ends with the command's exit code, without the interpreter's shutdown."""
    sys.stdout, sys.stderr = sys.stdout or StringIO(), sys.stderr or StringIO()  # a caller may have closed them
    output_mode.format = requested_format(sys.argv[1:])
    try:
        code = app(standalone_mode=False) or DONE
    except CommandError as error:
        code = print_failure(error)
    except typer.Abort:
        code = print_failure(CommandError(INTERRUPTED))
    except TyperException as error:
        code = _print_usage(error)
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else FAILED
    except Exception as error:  # noqa: BLE001  (a crash of the interpreter's shutdown would hide the exit code)
        from memberflow.client.errors import command_error

        code = print_failure(command_error(error))
    end_process(code)


def _print_usage(error: TyperException) -> int:
    """Prints the usage and the mistake in the given arguments."""
    error.message = error.message.replace("Value error, ", "")  # Pydantic's word
    cast("Any", error).show()
    if output_mode.is_object:
        print_object({"error": error.format_message(), "hint": "--help shows the usage", "code": USAGE})
    return USAGE


if __name__ == "__main__":
    main()
