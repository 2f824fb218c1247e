"""Calculate the disk space that a restore needs on a node."""

from __future__ import annotations

WAL_BYTES = 64 << 20
"""The size of a WAL file, which etcd preallocates (server/storage/wal, SegmentSizeBytes)."""
_OVERHEAD_FACTOR = 1.05
"""A size multiplier that accounts for the Raft snapshot file, directories and file system overhead."""


def format_filesystem_id(boot_id: str, device_number: str) -> str:
    """Return the value of `DiskSpace.filesystem_id`."""
    return f"{boot_id}:{device_number}" if boot_id and device_number else ""


def uploaded_size_bytes(source_bytes: int) -> int:
    return int(source_bytes * _OVERHEAD_FACTOR)


def restored_size_bytes(source_bytes: int) -> int:
    return int((source_bytes + WAL_BYTES) * _OVERHEAD_FACTOR)
