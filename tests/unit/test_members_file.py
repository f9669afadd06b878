"""Tests for the member list that `memberflow apply` reads."""

from __future__ import annotations

import pytest

from memberflow.cli.apply import read_members
from memberflow.client.errors import USAGE, CommandError


@pytest.fixture
def file(tmp_path):
    return tmp_path / "members.txt"


def usage_error(path) -> str:
    """Return the message of the usage error that reading this file raises."""
    with pytest.raises(CommandError) as caught:
        read_members(path)
    assert caught.value.exit_code == USAGE
    return caught.value.message


def test_members_are_read_in_file_order(file):
    file.write_text("etcd-2 https://b:2380\netcd-1\thttp://a:2380,http://a:12380\n")
    assert read_members(file) == [("etcd-2", ["https://b:2380"]), ("etcd-1", ["http://a:2380", "http://a:12380"])]


@pytest.mark.parametrize(
    "line",
    [
        "etcd-1=http://a:2380,http://a:12380",
        "etcd-1 = http://a:2380 http://a:12380",
        "etcd-1 http://a:2380 http://a:12380",
        "etcd-1 http://a:2380, http://a:12380",
    ],
)
def test_alternative_separators_are_accepted(file, line):
    """These include the syntax of ETCD_INITIAL_CLUSTER."""
    file.write_text(line)
    assert read_members(file) == [("etcd-1", ["http://a:2380", "http://a:12380"])]


def test_comments_and_blank_lines_are_ignored(file):
    file.write_text("# rack 1\n\n  etcd-1   http://a:2380   # the old machine\n   \n#etcd-2 http://b:2380\n")
    assert read_members(file) == [("etcd-1", ["http://a:2380"])]


def test_byte_order_mark_crlf_and_missing_final_newline_are_accepted(file):
    file.write_bytes(b"\xef\xbb\xbfetcd-1 http://a:2380\r\netcd-2 http://b:2380")
    assert [name for name, _ in read_members(file)] == ["etcd-1", "etcd-2"]


FORMAT_ERROR = "expected a name and its peer URLs, e.g. `etcd-4 https://h:2380`"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("etcd-2", FORMAT_ERROR),
        ("http://b:2380", FORMAT_ERROR),
        ("etcd-2=", FORMAT_ERROR),
        ("etcd-2 http://b:2380,", FORMAT_ERROR),
        ("etcd-2 http://b:2380 voter", "'voter' has the scheme '' instead of http or https"),
        ("etcd/2 http://b:2380", "'etcd/2' is not a valid name"),
    ],
)
def test_invalid_line_error_gives_file_and_line_number(file, line, expected):
    file.write_text(f"etcd-1 http://a:2380\n\n{line}\n")
    assert usage_error(file).startswith(f"{file}:3: {expected}")


@pytest.mark.parametrize("content", ["", "\n\n", "# nobody yet\n"])
def test_empty_list_is_rejected(file, content):
    file.write_text(content)
    assert usage_error(file) == f"{file} lists no members"


def test_unreadable_file_reports_os_error(file, tmp_path):
    assert usage_error(file) == f"cannot read {file}: No such file or directory"
    assert usage_error(tmp_path) == f"cannot read {tmp_path}: Is a directory"
