"""
Read a member's identity and role from etcd's write-ahead log (server/storage/wal, the same in 3.5 to 3.7).

Every restart imports this module, so it must not import anything slow.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from memberflow.exec.disk import Identity

# Every segment starts with a record that carries the running checksum, followed by the metadata record.
_CRC_RECORD = 4
_METADATA_RECORD = 1
_ENTRY_RECORD = 2
_SNAPSHOT_RECORD = 5
# The values of raftpb.EntryType and raftpb.ConfChangeType. etcd promotes a learner with ConfChangeAddNode.
_NORMAL_ENTRY = 0
_CONF_CHANGE_ENTRY = 1
_ADD_NODE = 0
_HEADER_BYTES = 256
_CASTAGNOLI = 0x82F63B78


def read_identity(wal_dir: Path) -> Identity | None:
    """Return the IDs in the newest WAL segment, or None if they are unreadable or fail their checksum."""
    try:
        with max(wal_dir.glob("*.wal")).open("rb") as segment:
            first, rest = _read_record(segment.read(_HEADER_BYTES))
        second, _ = _read_record(rest)
        # walpb.Record is {1: type, 2: crc, 3: data}, and etcdserverpb.Metadata is {1: member ID, 2: cluster ID}.
        data, previous_crc = second[3], first.get(2, 0)
        if (first[1], second[1]) != (_CRC_RECORD, _METADATA_RECORD) or _crc32c(previous_crc, data) != second[2]:
            return None
        metadata = _parse_message(data)
        return Identity(f"{metadata[2]:x}", f"{metadata[1]:x}")
    except (OSError, LookupError, TypeError, ValueError):
        return None


def may_have_been_voter(wal_dir: Path, member_id: str) -> bool:
    """
    Return whether the WAL ever makes this member a voter, or cannot be read to its end. This reads every segment.

    A member writes its promotion to its WAL before it acknowledges that entry or any later one. etcd purges that
    segment only after a snapshot, whose record lists the voters.
    """
    try:
        segments = list(wal_dir.glob("*.wal"))
        node_id = int(member_id, 16)
        return not segments or any(node_id in _voters(record) for path in segments for record in _read_records(path))
    except (OSError, LookupError, TypeError, ValueError):
        return True


def _voters(record: dict[int, Any]) -> list[int]:
    """Return the IDs that a record lists as voters or makes voters. Raises ValueError for an unknown format."""
    if record[1] == _SNAPSHOT_RECORD:
        # walpb.Snapshot is {1: index, 2: term, 3: ConfState}, and raftpb.ConfState is {1: voter ID, repeated}.
        snapshot = _parse_message(record.get(3, b""))
        voters = [value for number, value in _parse_fields(snapshot[3]) if number == 1] if snapshot.get(1) else []
        if not all(isinstance(voter, int) for voter in voters):
            raise ValueError("packed voter IDs")
        return voters
    # raftpb.Entry is {1: type, 4: data}, and raftpb.ConfChange is {2: type, 3: member ID}.
    entry = _parse_message(record[3]) if record[1] == _ENTRY_RECORD else {}
    if entry.get(1, _NORMAL_ENTRY) == _NORMAL_ENTRY:
        return []
    if entry[1] != _CONF_CHANGE_ENTRY:
        raise ValueError("unknown entry type")
    change = _parse_message(entry[4])
    return [change.get(3, 0)] if change.get(2, _ADD_NODE) == _ADD_NODE else []


def _read_records(path: Path) -> Iterator[dict[int, Any]]:
    """Yield the records of a segment. The preallocated rest of it consists of zeros."""
    buffer: Any = memoryview(path.read_bytes())  # slicing it copies nothing
    while any(buffer[:8]):
        record, buffer = _read_record(buffer)
        yield record


def _read_record(buffer: bytes) -> tuple[dict[int, Any], bytes]:
    """Return the first record and what follows it. A frame starts with 7 bytes of length, and 1 for the padding."""
    end = 8 + int.from_bytes(buffer[:7], "little")
    if end > len(buffer):
        raise ValueError("truncated record")
    return _parse_message(buffer[8:end]), buffer[end + (buffer[7] & 0x7) :]


def _parse_message(buffer: bytes) -> dict[int, Any]:
    return dict(_parse_fields(buffer))


def _parse_fields(buffer: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the number and the value of each field of a protobuf message that consists of varints and byte strings."""
    while buffer:
        tag, buffer = _read_varint(buffer)
        value, buffer = _read_varint(buffer)
        field, buffer = (buffer[:value], buffer[value:]) if tag & 0x7 == 2 else (value, buffer)
        yield tag >> 3, field


def _read_varint(buffer: bytes) -> tuple[int, bytes]:
    value = 0
    for index, byte in enumerate(buffer):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, buffer[index + 1 :]
    raise ValueError("truncated varint")


def _crc32c(crc: int, data: bytes) -> int:
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (_CASTAGNOLI if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF
