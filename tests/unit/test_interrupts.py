"""A Ctrl-C is never lost, and a burst of them counts as one."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from unittest.mock import AsyncMock, Mock

import pytest

from memberflow.cli.terminal import spinner
from memberflow.client import inspect, retire

PROGRAM = """
import asyncio, signal, sys, time
from memberflow.cli import main
from memberflow.cli.app import run

async def command():
    print("ready", flush=True)
    {body}

@main.app.command()
def up():
    run(command())

signal.signal(signal.SIGINT, signal.{handler})
sys.argv = ["memberflow", "up"]
main.run_command()
"""


@contextmanager
def running(body, handler="default_int_handler"):
    """Yield the process of a command that runs these statements, once its event loop has started."""
    program = PROGRAM.format(body=body, handler=handler)
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", program], stdout=pipe, stderr=pipe, text=True) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            yield process
        finally:
            process.kill()


def keep_interrupting(process, seconds, pause):
    deadline = time.monotonic() + seconds
    while process.poll() is None and time.monotonic() < deadline:
        process.send_signal(signal.SIGINT)
        time.sleep(pause)


@pytest.mark.parametrize("attempt", range(3))
def test_stream_of_interrupts_ends_a_command_like_a_single_one(attempt):
    """A pair of signals rarely hits the shutdown of the event loop, but a stream usually does."""
    with running("await asyncio.Event().wait()") as process:
        keep_interrupting(process, seconds=0.5, pause=0)
        _, stderr = process.communicate(timeout=20)
        assert stderr == "Error: interrupted\n"
        assert process.returncode == 130


def test_interrupt_after_a_second_ends_blocking_code():
    with running("time.sleep(60)") as process:
        started_at = time.monotonic()
        keep_interrupting(process, seconds=20, pause=0.1)
        assert process.returncode == 130
        assert time.monotonic() - started_at >= 1


def test_ignored_interrupt_stays_ignored():
    """A shell starts its background jobs this way."""
    with running("signal.raise_signal(signal.SIGINT); await asyncio.sleep(0); return 0", "SIG_IGN") as process:
        assert process.wait(20) == 0


async def test_interrupt_at_the_end_of_a_spinner_is_not_lost():
    async def command():
        async with spinner("Waiting for a worker"):
            task.cancel()

    task = asyncio.create_task(command())
    with pytest.raises(asyncio.CancelledError):
        await task


async def wait_for_inspection(handle):
    await inspect._wait_for_result(handle, Mock())


async def wait_for_removal(handle):
    retirement = retire.Retirement(Mock())
    retirement._removal = handle
    await retirement._finish_removal(Mock())


@pytest.mark.parametrize("wait", [wait_for_inspection, wait_for_removal])
async def test_interrupt_that_arrives_with_a_result_is_not_lost(monkeypatch, wait):
    """On Python 3.11, `asyncio.wait_for` would return the result instead."""
    monkeypatch.setattr(retire, "read_change_status", AsyncMock(side_effect=AssertionError("the command went on")))
    result = asyncio.Future()
    task = asyncio.create_task(wait(Mock(result=lambda: result)))
    await asyncio.sleep(0)  # the task starts to wait
    result.set_result(None)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
