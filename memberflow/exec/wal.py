"""
Read a member's identity and role from etcd's write-ahead log (server/storage/wal, the same in 3.5 to 3.7).

Every restart imports this module, so it must not import anything slow.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from memberflow.exec.disk import Identity

# The field numbers of walpb.Record.
_TYPE = 1
_CRC = 2
_DATA = 3
# The types of WAL records.
_METADATA_RECORD = 1
_ENTRY_RECORD = 2
_CRC_RECORD = 4
_SNAPSHOT_RECORD = 5
# The values of raftpb.EntryType.
_NORMAL_ENTRY = 0
_CONF_CHANGE_ENTRY = 1
# A value of raftpb.ConfChangeType. etcd promotes a learner with ConfChangeAddNode.
_ADD_NODE = 0
# The protobuf wire type of a byte string or a nested message.
_LENGTH_DELIMITED = 2
_HEADER_BYTES = 256
_CASTAGNOLI = 0x82F63B78


def read_identity(wal_dir: Path) -> Identity | None:
    """Return the IDs in the newest WAL segment, or None if they are unreadable or fail their checksum."""
    try:
        with max(wal_dir.glob("*.wal")).open("rb") as segment:
            first, rest = _read_record(segment.read(_HEADER_BYTES))
        second, _ = _read_record(rest)
        # Every segment starts with a record that carries the running checksum, followed by the metadata record.
        if first[_TYPE] != _CRC_RECORD or second[_TYPE] != _METADATA_RECORD:
            return None
        if _crc32c(first.get(_CRC, 0), second[_DATA]) != second[_CRC]:
            return None
        # etcdserverpb.Metadata is {1: member ID, 2: cluster ID}.
        metadata = _parse_message(second[_DATA])
        return Identity(cluster_id=f"{metadata[2]:x}", member_id=f"{metadata[1]:x}")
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
    if record[_TYPE] == _SNAPSHOT_RECORD:
        return _voters_in_snapshot(_parse_message(record.get(_DATA, b"")))
    if record[_TYPE] == _ENTRY_RECORD:
        return _voters_added_by(_parse_message(record[_DATA]))
    return []


def _voters_in_snapshot(snapshot: dict[int, Any]) -> list[int]:
    # walpb.Snapshot is {1: index, 2: term, 3: ConfState}, and raftpb.ConfState is {1: voter ID, repeated}.
    index = snapshot.get(1)
    if not index:
        return []
    conf_state = snapshot[3]
    voters = [value for number, value in _parse_fields(conf_state) if number == 1]
    if not all(isinstance(voter, int) for voter in voters):
        raise ValueError("packed voter IDs")
    return voters


def _voters_added_by(entry: dict[int, Any]) -> list[int]:
    # raftpb.Entry is {1: type, 4: data}, and raftpb.ConfChange is {2: type, 3: member ID}.
    entry_type = entry.get(1, _NORMAL_ENTRY)
    if entry_type == _NORMAL_ENTRY:
        return []
    if entry_type != _CONF_CHANGE_ENTRY:
        raise ValueError("unknown entry type")
    change = _parse_message(entry[4])
    change_type = change.get(2, _ADD_NODE)
    member_id = change.get(3, 0)
    return [member_id] if change_type == _ADD_NODE else []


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
    padding = buffer[7] & 0x7
    return _parse_message(buffer[8:end]), buffer[end + padding :]


def _parse_message(buffer: bytes) -> dict[int, Any]:
    return dict(_parse_fields(buffer))


def _parse_fields(buffer: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the number and the value of each field of a protobuf message that consists of varints and byte strings."""
    while buffer:
        tag, buffer = _read_varint(buffer)
        number = tag >> 3
        wire_type = tag & 0x7
        if wire_type == _LENGTH_DELIMITED:
            length, buffer = _read_varint(buffer)
            yield number, buffer[:length]
            buffer = buffer[length:]
        else:
            value, buffer = _read_varint(buffer)
            yield number, value


def _read_varint(buffer: bytes) -> tuple[int, bytes]:
    value = 0
    for index, byte in enumerate(buffer):
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value, buffer[index + 1 :]
    raise ValueError("truncated varint")


def _crc32c(crc: int, data: bytes) -> int:
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (_CASTAGNOLI if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF
