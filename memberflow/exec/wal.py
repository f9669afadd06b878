"""
Read the cluster and member IDs from etcd's write-ahead log (server/storage/wal, the same in 3.5 to 3.7).

Every restart imports this module, so it must not import anything slow.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from memberflow.exec.disk import Identity

# Every segment starts with a record that carries the running checksum, followed by the metadata record.
_CRC_RECORD, _METADATA_RECORD = 4, 1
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


def _read_record(buffer: bytes) -> tuple[dict[int, Any], bytes]:
    """Return the first record and what follows it. A frame starts with 7 bytes of length, and 1 for the padding."""
    end = 8 + int.from_bytes(buffer[:7], "little")
    return _parse_message(buffer[8:end]), buffer[end + (buffer[7] & 0x7) :]


def _parse_message(buffer: bytes) -> dict[int, Any]:
    """Return the fields of a protobuf message that consists of varints and byte strings, by field number."""
    fields: dict[int, Any] = {}
    while buffer:
        tag, buffer = _read_varint(buffer)
        value, buffer = _read_varint(buffer)
        fields[tag >> 3], buffer = (buffer[:value], buffer[value:]) if tag & 0x7 == 2 else (value, buffer)
    return fields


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
