"""Files that others read while they are written."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile


def write_atomically(path: Path, content: bytes, mode: int) -> None:
    """
    Writes a file in one step: no reader ever finds half of it.

    `mode`: the rights of a new file. An existing one keeps its own, and its owner where the system allows it.
    Raises OSError, also for a device or a pipe. The file is as before then.
    """
    path = path.resolve()  # a link stays one
    if path.exists() and not path.is_file():
        raise FileExistsError(errno.EEXIST, "it is no regular file", str(path))
    with NamedTemporaryFile(dir=path.parent, delete=False) as file:
        try:
            file.write(content)
            file.flush()
            with suppress(FileNotFoundError):
                known = path.stat()
                mode = known.st_mode & 0o777
                with suppress(PermissionError):
                    os.fchown(file.fileno(), known.st_uid, known.st_gid)
            os.fchmod(file.fileno(), mode)
            os.fsync(file.fileno())  # else a power cut could leave an empty file
            os.replace(file.name, path)
        except OSError:
            Path(file.name).unlink()
            raise
