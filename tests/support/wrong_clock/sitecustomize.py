"""Imported at startup by processes that run with `skewed_clock_env`."""

import threading
import time


def sleep(seconds: float) -> None:
    """Replace `time.sleep`, which fails under libfaketime 0.9.10 (EINVAL from clock_nanosleep)."""
    threading.Event().wait(seconds)


time.sleep = sleep
