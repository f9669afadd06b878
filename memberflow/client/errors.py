"""The exit codes of all commands, and the error that ends a command: any error becomes one."""

from __future__ import annotations

import atexit
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from memberflow.membership.errors import MemberflowError

if TYPE_CHECKING:
    from temporalio.service import RPCError

    from memberflow.settings import Settings

DONE = 0
FAILED = 1
USAGE = 2
UNAVAILABLE = 3
STILL_RUNNING = 4
REFUSED = 5
INTERRUPTED = 130

# Temporal's status codes. CANCELLED: the SDK's own deadline has passed.
_AWAY = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "RESOURCE_EXHAUSTED")
# What is away behind a Temporal that answers, by a part of its text (server 1.32).
_BEHIND = {
    "operation failed": "its database",
    "shard status unknown": "its database",
    "no usable database connection": "its database",
    "driver: bad connection": "its database",
    "Error while dialing": "one of its servers",
    "Not enough hosts": "one of its servers",
}
_NOT_ALLOWED = ("PERMISSION_DENIED", "UNAUTHENTICATED")
# The SDK's connect reports these only in words.
_NOT_ALLOWED_WORDS = ("PermissionDenied", "Unauthenticated")

_CHECK_ACCESS = "check TEMPORAL_API_KEY, TEMPORAL_TLS and the client certificate, and their rights in this namespace"


class CommandError(Exception):
    """Ends a command with an exit code, after a message and the next step on stderr."""

    def __init__(self, code: int, message: str = "", hint: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.hint = hint


def end_process(code: int) -> NoReturn:
    """
    Ends the process at once with this exit code, without the interpreter's shutdown.

    A short-lived process that used Temporal's SDK can crash while the interpreter shuts down (sdk-python#300).
    Skipping the shutdown keeps the exit code right. Functions of `atexit` run: a plugin may send its last data
    there.
    """
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except BrokenPipeError:
            pass  # its reader has heard enough
        except OSError as error:
            code = code or FAILED
            os.write(2, f"memberflow: the answer can't be written: {error.strerror}\n".encode())
    atexit._run_exitfuncs()  # noqa: SLF001  (as `multiprocessing` does, which also ends by `os._exit`)
    os._exit(code)


def command_error(error: Exception) -> CommandError:
    """The CommandError for any error. An unexpected error is printed with its traceback first."""
    from temporalio.service import RPCError

    match error:
        case CommandError():
            return error
        case MemberflowError():
            return CommandError(USAGE, str(error), error.hint)
        case RPCError():
            return _temporal_error(error)
        case BrokenPipeError():
            return CommandError(FAILED)
        case OSError():
            return CommandError(FAILED, str(error))
    import traceback

    traceback.print_exception(error)
    return CommandError(
        FAILED, f"unexpected error: {type(error).__name__}: {error}", "this is a bug of memberflow: please report it"
    )


def is_no_namespace(error: RPCError) -> bool:
    """Whether the namespace is missing. NOT_FOUND alone can also mean a workflow or a task queue."""
    from temporalio.api.errordetails.v1 import NamespaceNotFoundFailure

    details = error.grpc_status.details if error.status.name == "NOT_FOUND" else ()
    return any(detail.Is(NamespaceNotFoundFailure.DESCRIPTOR) for detail in details)


def is_not_allowed(error: Exception) -> bool:
    """Whether Temporal refuses the caller: unknown, or without the rights."""
    status = getattr(error, "status", None)
    return status.name in _NOT_ALLOWED if status else any(word in str(error) for word in _NOT_ALLOWED_WORDS)


def not_allowed(error: Exception) -> CommandError:
    from memberflow.settings import read_settings

    return CommandError(USAGE, f"Temporal at {read_settings().address} refuses this caller: {error}", _CHECK_ACCESS)


def unavailable_hint(settings: Settings) -> str:
    """The next step where Temporal does not answer."""
    if settings.is_local_temporal:
        log = Path(settings.address.removeprefix("unix:")).with_name("up.log")
        return f"read its log: {log}" if log.exists() else "it has ended: `unset TEMPORAL_ADDRESS`"
    return "check TEMPORAL_ADDRESS. Where none is set, memberflow starts a Temporal of its own"


def describe_outage(error: RPCError) -> str:
    """What does not answer, after the word Temporal."""
    behind = next((what for text, what in _BEHIND.items() if text in error.message), "")
    return f"answers, but {behind} does not: {error}" if behind else f"is out of reach: {error}"


def summarize_rpc_error(error: RPCError) -> str:
    """An error of an optional question, in a few words: the status and Temporal's text."""
    return f"{error.message} ({error.status.name})"


def _temporal_error(error: RPCError) -> CommandError:
    from memberflow.settings import read_settings

    settings = read_settings()
    if is_no_namespace(error):
        return CommandError(
            USAGE,
            f"Temporal at {settings.address} has no namespace {settings.namespace!r}",
            "set TEMPORAL_NAMESPACE to an existing one. Temporal's UI lists them",
        )
    if is_not_allowed(error):
        return not_allowed(error)
    if error.status.name in _AWAY:
        # The connection was made, so the address is right.
        hint = unavailable_hint(settings) if settings.is_local_temporal else "ask who runs Temporal"
        return CommandError(UNAVAILABLE, f"Temporal at {settings.address} {describe_outage(error)}", hint)
    return CommandError(FAILED, f"Temporal at {settings.address} refused: {error} ({error.status.name})")
