"""Measures the file systems of this machine in the same way as those of the nodes (`nodes/data_directory.py`)."""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path

from etcd_dr.domain.nodes.disk_space import format_filesystem_id
from etcd_dr.domain.nodes.report import DiskSpace


def read_disk_space(directory: Path) -> DiskSpace | None:
    """Return the space of the file system that contains or would contain a directory, or None if it is unknown."""
    try:
        existing = next(path for path in (directory, *directory.absolute().parents) if path.exists())
        stats = os.statvfs(existing)
        device_number = existing.stat().st_dev
    except OSError:
        return None
    if not stats.f_blocks:  # Some network file systems report a size of zero.
        return None
    return DiskSpace(
        free_bytes=stats.f_bavail * stats.f_frsize,
        total_bytes=stats.f_blocks * stats.f_frsize,
        filesystem_id=format_filesystem_id(_read_boot_id(), str(device_number)),
    )


@cache
def _read_boot_id() -> str:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""
