"""Atomic writes, for files that other processes may be reading."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile


def write_atomically(path: Path, content: bytes, mode: int) -> None:
    """
    Write a file atomically, so that a reader never sees partial content.

    `mode` applies to a new file. An existing file keeps its permissions and, if the system allows it, its owner.
    Raises OSError, also if `path` is a device or a pipe, and leaves the file unchanged in that case.
    """
    path = path.resolve()  # replace a symlink's target, not the symlink
    if path.exists() and not path.is_file():
        raise FileExistsError(errno.EEXIST, "not a regular file", str(path))
    with NamedTemporaryFile(dir=path.parent, delete=False) as file:
        try:
            file.write(content)
            file.flush()
            with suppress(FileNotFoundError):
                existing = path.stat()
                mode = existing.st_mode & 0o777
                with suppress(PermissionError):
                    os.fchown(file.fileno(), existing.st_uid, existing.st_gid)
            os.fchmod(file.fileno(), mode)
            os.fsync(file.fileno())  # otherwise a power failure could leave an empty file
            os.replace(file.name, path)
        except OSError:
            Path(file.name).unlink()
            raise
