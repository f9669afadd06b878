"""Tests for atomic file writes."""

from __future__ import annotations

import os
import stat

import pytest

from memberflow.local.files import write_atomically


def test_pipe_or_device_is_never_replaced(tmp_path):
    """As root, replacing /dev/null with a regular file would break the whole machine."""
    pipe = tmp_path / "null"
    os.mkfifo(pipe)
    with pytest.raises(FileExistsError, match="not a regular file"):
        write_atomically(pipe, b"values", 0o644)
    assert stat.S_ISFIFO(pipe.stat().st_mode)
    assert list(tmp_path.iterdir()) == [pipe]
