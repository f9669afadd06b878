"""The conversion of any exception to a `CommandError`. The Temporal SDK is slow to import, so it is loaded on use."""

from __future__ import annotations

from memberflow.client.errors import FAILED, INTERRUPTED, USAGE, CommandError
from memberflow.membership.reasons.errors import MemberflowError


def to_command_error(error: Exception) -> CommandError:
    """Convert any exception to a CommandError. For an unexpected exception, print its traceback first."""
    from temporalio.service import RPCError

    match error:
        case CommandError():
            return error
        case MemberflowError():
            return CommandError(USAGE, str(error), error.hint, reason_code=error.name)
        case RPCError():
            from memberflow.client.temporal_errors import diagnose
            from memberflow.settings import read_settings

            return diagnose(error, read_settings())
        case BrokenPipeError():  # the reader has closed the output, as `head` does. A change continues regardless.
            return CommandError(INTERRUPTED)
        case OSError():
            return CommandError(FAILED, str(error))
    import traceback

    traceback.print_exception(error)
    hint = "report this as a bug in memberflow, and include the traceback"
    return CommandError(FAILED, f"unexpected {type(error).__name__}: {error}", hint)
