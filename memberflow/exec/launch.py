"""
The local half of `memberflow exec`: a member's directories, and replacing this process with etcd.

Every restart imports this module, so it must not import anything slow. Nothing here writes through a symbolic link
below the data directory, which etcd's user could have planted.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NoReturn

from memberflow.client.errors import DONE, USAGE, CommandError
from memberflow.exec.disk import Disk, FreeSpace, RunRef
from memberflow.exec.etcd_command import EtcdCommand, read_etcd_command
from memberflow.exec.wal import read_identity
from memberflow.membership.hex_ids import normalize_hex_id
from memberflow.membership.reasons.escaping import escape_control_chars

# etcd 3.5 to 3.7 replaces the whole WAL directory when it creates its WAL, so a marker in there works only once.
_MARKER = "bootstrap"
# Names the change that added the member, from its first start until a restart finds that the change has ended.
_JOIN_RECORD = "memberflow-join"
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def restart_if_possible(arguments: Sequence[str]) -> None:
    """
    Become etcd if the member has data, given the arguments after `exec`.

    Otherwise return, also after an error or for an unusual command line: the full command deals with those.
    """
    match arguments:
        case [cluster, "--", *argv]:
            cluster_id = None
        case [cluster, "--cluster-id", cluster_id, "--", *argv] | ["--cluster-id", cluster_id, cluster, "--", *argv]:
            pass
        case [cluster, option, "--", *argv] if option.startswith("--cluster-id="):
            cluster_id = option.partition("=")[2]
        case _:
            return
    if not argv or cluster.startswith("-"):
        return
    exit_on_signals()
    with suppress(CommandError):
        command = read_etcd_command(argv)
        if read_disk(command).has_data and not read_join_record(command):
            restart(command, parse_cluster_id(cluster_id))


def parse_cluster_id(value: str | None) -> str:
    """Return --cluster-id as etcd logs it, or "" if it is not set. Raises CommandError with USAGE if it is invalid."""
    if value is None:
        return ""
    digits = normalize_hex_id(value)
    if not 0 < len(digits) <= 16 or digits.strip("0123456789abcdef"):
        hint = "use the hex ID that `memberflow status CLUSTER --json` shows"
        raise CommandError(USAGE, f"--cluster-id: {value!r} is not a cluster ID", hint)
    return digits


def exit_on_signals() -> None:
    """Exit successfully on SIGTERM and SIGINT. As PID 1, a process ignores every signal that it has no handler for."""

    def stop(*_: object) -> None:
        with suppress(OSError):
            os.write(2, b"memberflow: stopped before starting etcd; any open change continues\n")
        os._exit(DONE)

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, stop)


def log(message: str) -> None:
    """Write one line to stderr, which etcd's log follows."""
    with suppress(OSError):
        os.write(2, f"memberflow: {escape_control_chars(message)}\n".encode(errors="replace"))


def marker_path(command: EtcdCommand) -> Path:
    return command.wal_dir / _MARKER


def read_disk(command: EtcdCommand) -> Disk:
    """Return what the member has on disk. Raises CommandError with USAGE if it is unreadable, which is not lost."""
    wal_files = _list_directory(command.wal_dir)
    has_db = "db" in _list_directory(command.data_dir / "member" / "snap")
    has_wal = any(name.endswith(".wal") for name in wal_files)
    return Disk(has_wal=has_wal, has_db=has_db, has_marker=_MARKER in wal_files)


def read_free_space(command: EtcdCommand) -> FreeSpace | None:
    """Return the space that is available in the member's directories, or None if a file system does not report it."""
    try:
        data = os.statvfs(command.data_dir)
        wal = os.statvfs(command.wal_dir)
        is_shared = command.data_dir.stat().st_dev == command.wal_dir.stat().st_dev
    except OSError:
        return None
    if not data.f_blocks or not wal.f_blocks:
        return None
    return FreeSpace(data=data.f_bavail * data.f_frsize, wal=None if is_shared else wal.f_bavail * wal.f_frsize)


def write_join_record(command: EtcdCommand, workflow_id: str, run_id: str) -> None:
    """Record which change has added the member. Without the record, the member merely does not rejoin by itself."""
    path = join_record_path(command)
    try:
        with _open_directory(command, path.parent, create=True) as directory:
            with suppress(FileNotFoundError):
                os.unlink(path.name, dir_fd=directory)
            descriptor = os.open(path.name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
            with os.fdopen(descriptor, "wb", buffering=0) as file:
                file.write(f"{workflow_id} {run_id}\n".encode())
                os.fsync(file.fileno())
    except OSError as error:
        log(f"warning: cannot write {path}: {error.strerror}")


def read_join_record(command: EtcdCommand) -> RunRef | None:
    """Return the change that added the member, or None if there is no valid record."""
    path = join_record_path(command)
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK  # a pipe would block
    with (
        suppress(OSError, ValueError),
        _open_directory(command, path.parent) as directory,
        os.fdopen(os.open(path.name, flags, dir_fd=directory), "rb") as file,
    ):
        workflow_id, run_id = (file.read() or b"").decode().split()
        return RunRef(workflow_id, run_id)
    return None


def remove_join_record(command: EtcdCommand) -> None:
    with suppress(OSError):
        _unlink(command, join_record_path(command))


def join_record_path(command: EtcdCommand) -> Path:
    return command.data_dir / "member" / _JOIN_RECORD


def wait_for_quiet_data(command: EtcdCommand, period: float) -> bool:
    """Block until none of the member's files has changed for `period` seconds. Return whether it then has data."""
    previous = None
    while (files := _snapshot_files(command)) != previous:
        previous = files
        time.sleep(period)
    return read_disk(command).has_data


def _snapshot_files(command: EtcdCommand) -> dict[Path, tuple[int, int]]:
    """Return the size and change time of each of the member's files."""
    files = {}
    for path in (*(command.data_dir / "member").rglob("*"), *command.wal_dir.rglob("*")):
        with suppress(FileNotFoundError):
            stat = path.stat()
            files[path] = stat.st_size, stat.st_ctime_ns
    return files


def _list_directory(directory: Path) -> list[str]:
    try:
        return [path.name for path in directory.iterdir()]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise CommandError(
            USAGE, f"cannot read {directory}: {error.strerror}", "check --data-dir and --wal-dir"
        ) from None


def prepare_first_start(command: EtcdCommand) -> None:
    """
    Check that etcd could start without data, and create its directories, so that they belong to etcd's user.

    Raises CommandError with USAGE otherwise, so that no member is removed for a successor that could never start.
    """
    import shutil

    command.check_first_start()
    if not shutil.which(command.argv[0]):
        raise CommandError(USAGE, f"cannot run {command.argv[0]}: not found, or not executable")
    for path in (command.data_dir / "member", command.wal_dir, *command.wal_dir.parents):
        if command.data_dir in path.parents and path.is_symlink():
            hint = "remove it, and use --data-dir or --wal-dir to keep the data elsewhere"
            raise CommandError(USAGE, f"{path} is a symbolic link, which a first start does not follow", hint)
    for directory in (command.data_dir, command.wal_dir):
        try:
            with _open_directory(command, directory, create=True):
                pass
        except OSError as error:
            message = f"cannot create {directory}: {error.strerror}"
            raise CommandError(USAGE, message, "check --data-dir and --wal-dir") from None
    for directory in (command.data_dir, command.wal_dir, command.wal_dir.parent):
        if not os.access(directory, os.W_OK):
            raise CommandError(USAGE, f"cannot write to {directory}", "make etcd's user the owner of this directory")
    if command.wal_dir.is_mount():
        message = f"{command.wal_dir} is a mount point, but etcd has to replace its WAL directory"
        raise CommandError(USAGE, message, "set --wal-dir to a subdirectory of it")


def lock_data_directory(command: EtcdCommand) -> str:
    """
    Keep any other first start out of the data directory, and return an ID for that directory on this machine.

    etcd inherits the lock, because its own locks protect nothing until it has created its files. The ID is the same
    for a restarted process, but differs on a copy of the disk. Raises CommandError with USAGE if the lock is held.
    """
    import fcntl

    descriptor = os.open(command.data_dir, os.O_RDONLY)
    os.set_inheritable(descriptor, True)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        message = f"another `memberflow exec`, or the etcd that it started, is using {command.data_dir}"
        raise CommandError(USAGE, message, "stop it, or give this member its own --data-dir") from None
    except OSError as error:  # NFS cannot lock a directory
        log(f"warning: cannot lock {command.data_dir}: {error.strerror}")
    machine = _BOOT_ID.read_text().strip() if _BOOT_ID.exists() else os.uname().nodename
    stat = os.fstat(descriptor)
    return f"{machine}/{stat.st_dev}/{stat.st_ino}"


@contextmanager
def _open_directory(command: EtcdCommand, directory: Path, *, create: bool = False) -> Iterator[int]:
    """
    Yield a descriptor of the directory. Raises OSError if a part of its path below the data directory is a symlink.

    The data directory, and a WAL directory outside it, are the operator's choice, and are opened as they are given.
    """
    base = command.data_dir if directory.is_relative_to(command.data_dir) else directory
    if create:
        _create_private_directory(base)
    descriptors = [os.open(base, os.O_RDONLY | os.O_DIRECTORY)]
    try:
        for name in directory.relative_to(base).parts:
            if create:
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=descriptors[-1])
            descriptors.append(os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptors[-1]))
        yield descriptors[-1]
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def _unlink(command: EtcdCommand, path: Path) -> None:
    with _open_directory(command, path.parent) as directory:
        os.unlink(path.name, dir_fd=directory)


def _create_private_directory(directory: Path) -> None:
    if not directory.is_dir():
        _create_private_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)


def remove_marker(command: EtcdCommand, why: str) -> None:
    """Remove the bootstrap marker if there is one, so that it cannot bootstrap a cluster later."""
    with suppress(OSError):
        _unlink(command, marker_path(command))
        log(f"removed the bootstrap marker {marker_path(command)}, because {why}")


def rename_leftovers(command: EtcdCommand) -> None:
    """Move aside the remains of an earlier member. etcd would load them, or delete them with its WAL directory."""
    suffix = time.strftime("leftover-%Y%m%dT%H%M%SZ", time.gmtime())
    for directory in (command.data_dir / "member", command.wal_dir):
        has_leftovers = any(not path.is_dir() and path.name != _JOIN_RECORD for path in directory.rglob("*"))
        if has_leftovers:
            target = directory.with_name(f"{directory.name}.{suffix}-{os.urandom(2).hex()}")
            with _open_directory(command, directory.parent) as parent:
                os.rename(directory.name, target.name, src_dir_fd=parent, dst_dir_fd=parent)
            log(f"renamed {directory} to {target}; delete it once you no longer need it")


def check_cluster_id(command: EtcdCommand, cluster_id: str) -> None:
    """Raise CommandError with USAGE if the member's data belongs to another cluster. An empty ID matches any."""
    identity = read_identity(command.wal_dir)
    if identity and cluster_id not in ("", identity.cluster_id):
        message = f"{command.data_dir} holds data of cluster {identity.cluster_id}, but --cluster-id is {cluster_id}"
        hint = (
            "check --data-dir, or move that data aside so that this machine joins. "
            f"Use --cluster-id {identity.cluster_id} only if you have just restored a snapshot on this machine: "
            "with data from before a restore, that could revive the old cluster"
        )
        raise CommandError(USAGE, message, hint, reason_code="WrongCluster")


def restart(command: EtcdCommand, cluster_id: str) -> NoReturn:
    """
    Become etcd with the user's own settings. etcd ignores the initial-cluster settings once it has a WAL.

    Raises CommandError with USAGE, and changes nothing, if the data belongs to a cluster other than `cluster_id`.
    """
    check_cluster_id(command, cluster_id)
    remove_marker(command, "this machine already has data")
    if identity := read_identity(command.wal_dir):
        log(f"starting etcd with the data of member {identity.member_id} of cluster {identity.cluster_id}")
    else:
        log(f"warning: cannot read the cluster and member IDs from the WAL in {command.wal_dir}; starting etcd anyway")
    become_etcd(command, {})


def become_etcd(command: EtcdCommand, overrides: Mapping[str, str]) -> NoReturn:
    """Replace this process with etcd. Raises CommandError with USAGE if it cannot be run."""
    argv, env = command.with_overrides(overrides)
    if sys.stderr:
        sys.stderr.flush()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and etcd would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(argv[0], argv, env)  # noqa: S606  (running the user's command is the purpose)
    except OSError as error:
        raise CommandError(USAGE, f"cannot run {argv[0]}: {error.strerror}") from None
