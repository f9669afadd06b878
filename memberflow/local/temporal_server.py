"""The command line and the database files of the local Temporal dev server."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

from memberflow.local.files import write_atomically
from memberflow.local.programs import TEMPORAL, Program, check_version, format_version

#: Enables task queue fairness, so that a burst of changes to one cluster does not delay other clusters.
FAIRNESS = ("--dynamic-config-value", "matching.enableFairness=true")

#: The name of the database file, and the prefix of its auxiliary files.
DATABASE = "temporal.db"
# Contains the newest minor version of the server that has opened the database, such as "1.32".
_VERSION_FILE = f"{DATABASE}-version"
#: SQLITE_CORRUPT and SQLITE_NOTADB, as they appear in error messages (https://sqlite.org/rescode.html).
SQLITE_CORRUPTION_CODES = ("(11)", "(26)")

#: Marks Temporal's lines in the log that it shares with the worker.
LOG_PREFIX = "[temporal] "


def required_temporal(directory: Path) -> Program:
    """
    Return the requirements for a Temporal CLI that is to open the database in `directory`.

    The dev server does not check which version wrote its database. An older one could drop state that it does not
    know, so the newest minor version that has opened the database becomes the minimum.
    """
    database = directory / DATABASE
    version_file = directory / _VERSION_FILE
    if not database.exists() or not version_file.exists():
        return TEMPORAL
    version = tuple(map(int, re.findall(rb"\d+", version_file.read_bytes())))
    if version <= TEMPORAL.min_version:
        return TEMPORAL
    hint = (
        f"put a Temporal CLI with server {format_version(version)} or later on PATH, "
        "because an older one could damage the database"
    )
    return replace(TEMPORAL, min_version=version, min_version_note=f", the version that wrote {database}", hint=hint)


def server_command(cli: str, port: int, ui_port: int, *extra_args: str) -> list[str]:
    """Return the `temporal server start-dev` command that serves Temporal and its UI on loopback ports."""
    return [
        *(cli, "server", "start-dev", "--ip", "127.0.0.1", "--port", str(port)),
        *("--ui-port", str(ui_port), "--ui-ip", "127.0.0.1"),
        *("--log-level", "error"),
        *extra_args,
    ]


def database_args(directory: Path) -> tuple[str, ...]:
    """Return the arguments that make the server persist its data in `directory`, so that it survives restarts."""
    # With a write-ahead log, a commit costs half as much and is just as safe.
    return ("--db-filename", str(directory / DATABASE), "--sqlite-pragma", "journal_mode=wal")


def prepare_database(directory: Path, cli: str) -> Path:
    """
    Record that the server in the Temporal CLI at `cli` is about to open the database.

    A database is deleted if the server was killed while creating it, because the server could not open it again.
    Returns the path of the marker file that flags an incomplete database. The caller deletes it once the server is up.
    Raises CommandError (UNAVAILABLE), and changes nothing, if a newer server wrote the database.
    """
    version = check_version(required_temporal(directory), Path(cli))
    write_atomically(directory / _VERSION_FILE, f"{format_version(version[:2])}\n".encode(), 0o600)
    marker = directory / f"{DATABASE}-unfinished"
    if marker.exists() or not (directory / DATABASE).exists():
        marker.touch()
        for suffix in ("", "-wal", "-shm", "-journal"):
            (directory / f"{DATABASE}{suffix}").unlink(missing_ok=True)
    return marker


def quarantine_database(directory: Path) -> Path:
    """Move a corrupt database into a subdirectory, and return that subdirectory."""
    quarantine = directory / "damaged"
    quarantine.mkdir(exist_ok=True)
    for file in directory.glob(f"{DATABASE}*"):
        file.replace(quarantine / file.name)
    return quarantine
