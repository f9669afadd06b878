"""Runs a worker as a subprocess."""

from __future__ import annotations

import sys
from pathlib import Path

from memberflow.local.processes import ChildProcess, clean_environment, free_port

# Runs `memberflow` with `Policy.abort_timeout`, which is not configurable, set to its first argument in seconds.
_MAIN_WITH_END_TIMEOUT = """
import sys
from datetime import timedelta
from memberflow.__main__ import main
from memberflow.membership.config.policy import Policy
Policy.abort_timeout = timedelta(seconds=float(sys.argv.pop(1)))
main()
"""


class WorkerProcess:
    """A `memberflow worker` process. If given, `abort_timeout` overrides `Policy.abort_timeout`, in seconds."""

    def __init__(
        self,
        folder: Path,
        address: str,
        clusters_file: Path,
        env: dict[str, str] | None = None,
        *args: str,
        abort_timeout: float | None = None,
    ) -> None:
        program = ["-m", "memberflow"] if abort_timeout is None else ["-c", _MAIN_WITH_END_TIMEOUT, str(abort_timeout)]
        self._command = [sys.executable, *program, "worker", *args]
        self._log = folder / f"worker-{free_port()}.log"
        self._env = {
            **clean_environment(),
            "TEMPORAL_ADDRESS": address,
            "MEMBERFLOW_CLUSTERS": str(clusters_file),
            **(env or {}),
        }
        self.process: ChildProcess | None = None

    def start(self) -> None:
        self.process = ChildProcess(self._command, self._log, self._env)

    def log_text(self) -> str:
        return self._log.read_text(errors="replace")

    def fatal_error(self) -> str:
        """Return the error with which the worker has exited. The SDK's threads may log more lines after it."""
        errors = [line for line in self.log_text().splitlines() if line.startswith("Error: ")]
        assert len(errors) == 1, self.log_text()
        return errors[0]

    def stop(self) -> None:
        if self.process:
            self.process.terminate(timeout=30)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
