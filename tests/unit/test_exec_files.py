"""`memberflow exec` follows no symlink below the data directory when it writes, removes or renames a file."""

from __future__ import annotations

import os
from contextlib import suppress

import pytest

from memberflow.client.errors import CommandError
from memberflow.exec import launch
from memberflow.exec.etcd_command import read_etcd_command

OPERATIONS = {
    "prepare": launch.prepare_first_start,
    "write the record": lambda etcd: launch.write_join_record(etcd, "workflow", "run"),
    "remove the record": launch.remove_join_record,
    "remove the marker": lambda etcd: launch.remove_marker(etcd, "of a test"),
    "rename": launch.rename_leftovers,
}


def etcd_in(data_dir):
    flags = f"--name a --initial-advertise-peer-urls http://a:2380 --data-dir {data_dir}"
    return read_etcd_command(["true", *flags.split()], {})


def link(path, target):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)


def contents(directory):
    return {path: path.is_file() and path.read_text() for path in directory.rglob("*")}


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize(
    ("name", "target"),
    [
        ("member", "."),
        ("member", "empty"),
        ("member/wal", "wal"),
        ("member/wal/bootstrap", "wal/bootstrap"),
        ("member/memberflow-join", "memberflow-join"),
        ("member/memberflow-join", "missing"),
    ],
)
def test_nothing_changes_behind_a_symlink(tmp_path, operation, name, target):
    outside = tmp_path / "outside"
    for directory in ("wal", "empty"):
        (outside / directory).mkdir(parents=True)
    for file in ("wal/bootstrap", "memberflow-join"):
        (outside / file).write_text("precious data")
    link(tmp_path / "data" / name, outside / target)
    before = contents(outside)
    with suppress(CommandError):
        OPERATIONS[operation](etcd_in(tmp_path / "data"))
    assert contents(outside) == before


@pytest.mark.parametrize("name", ["member", "member/wal"])
def test_a_first_start_names_the_symlink_that_it_refuses(tmp_path, name):
    link(tmp_path / "data" / name, tmp_path)
    with pytest.raises(CommandError, match=f"data/{name} is a symbolic link"):
        launch.prepare_first_start(etcd_in(tmp_path / "data"))


def test_only_a_regular_file_is_a_join_record(tmp_path):
    etcd, record = etcd_in(tmp_path), tmp_path / "member/memberflow-join"
    (tmp_path / "secret").write_text("user password")
    link(record, tmp_path / "secret")
    assert launch.read_join_record(etcd) is None
    record.unlink()
    os.mkfifo(record)
    assert launch.read_join_record(etcd) is None


def test_the_data_directory_itself_may_be_a_symlink(tmp_path):
    (tmp_path / "volume").mkdir()
    link(tmp_path / "data", tmp_path / "volume")
    etcd = etcd_in(tmp_path / "data")
    launch.prepare_first_start(etcd)
    launch.write_join_record(etcd, "workflow", "run")
    assert launch.read_join_record(etcd) == ("workflow", "run")
    assert (tmp_path / "volume/member/memberflow-join").stat().st_mode & 0o777 == 0o600
