"""Files that are written in one step, and what is left alone."""

from __future__ import annotations

import os
import stat

import pytest

from memberflow.local.files import write_atomically


def test_a_pipe_or_a_device_stays_one(tmp_path):
    """As root, a file in the place of /dev/null would break the whole machine."""
    pipe = tmp_path / "null"
    os.mkfifo(pipe)
    with pytest.raises(FileExistsError, match="no regular file"):
        write_atomically(pipe, b"values", 0o644)
    assert stat.S_ISFIFO(pipe.stat().st_mode)
    assert list(tmp_path.iterdir()) == [pipe]
