"""Keeps disk space free for etcd, which exits if it cannot allocate its next WAL file.

A container cannot see who else uses a disk, so the reserve applies to every file system on which other data could
include a WAL file. A volume that has nothing else on it is used almost completely. Recoveries do not use the reserve,
because they have their own budget (`domain/recovery/checks/disk_budget.py`).
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from etcd_dr.domain.nodes.disk_space import WAL_BYTES
from etcd_dr.domain.text import format_size
from etcd_dr.ports.context import Clock

RESERVE_BYTES = 2 * WAL_BYTES
"""Room for etcd's next WAL file, and as much again for logs and a growing database."""
_STORE_FRACTION = 0.02
_MAX_STORE_RESERVE_BYTES = 1 << 30
_MEASURING_INTERVAL_BYTES = 4 << 20
_STORE_SIZE_MAX_AGE_SECONDS = 60


def reserve_bytes(directory: Path, size_bytes: int) -> int:
    """Return the space that must remain free after a new file has been written. Files under 4 MiB need none."""
    with suppress(OSError):  # The write reports why the directory is unusable.
        if _is_measurement_due(0, size_bytes):
            return _etcd_reserve_bytes(os.statvfs(directory), own_bytes=0)
    return 0


def require_reserve(descriptor: int, size_bytes: int) -> None:
    """Raise OSError (ENOSPC) if appending `size_bytes` to a file would use the reserve.

    The disk is measured after every 4 MiB, so smaller files are always written.
    """
    written_bytes = os.lseek(descriptor, 0, os.SEEK_CUR)
    if _is_measurement_due(written_bytes, size_bytes):
        disk = os.fstatvfs(descriptor)
        _raise_if_short(disk, size_bytes, _etcd_reserve_bytes(disk, own_bytes=written_bytes))


class StoreReserve:
    """The reserve of a directory store, whose files are in `folders`.

    A store can stay full for a long time, so its reserve is larger by 2% of its size, up to 1 GiB. On a dedicated
    volume, this leaves room for the records of a prune or a recovery.
    """

    def __init__(self, folders: Sequence[Path], clock: Clock) -> None:
        self._folders = folders
        self._clock = clock
        self._other_bytes = 0
        self._measured_at: float | None = None

    def require(self, descriptor: int, size_bytes: int) -> None:
        """Raise OSError (ENOSPC) if appending `size_bytes` to a file in the store would use the reserve."""
        written_bytes = os.lseek(descriptor, 0, os.SEEK_CUR)
        if written_bytes and not _is_measurement_due(written_bytes, size_bytes):
            return
        disk = os.fstatvfs(descriptor)
        if _free_bytes(disk) - size_bytes < RESERVE_BYTES + _MAX_STORE_RESERVE_BYTES:
            _raise_if_short(disk, size_bytes, self._reserve_bytes(disk))

    def usable_bytes(self, descriptor: int) -> int | None:
        """Return the free space beyond the reserve, or None if the file system reports no size."""
        disk = os.fstatvfs(descriptor)
        return max(0, _free_bytes(disk) - self._reserve_bytes(disk)) if disk.f_blocks else None

    def _reserve_bytes(self, disk: os.statvfs_result) -> int:
        # The size of the other data is cached instead of the store's size, because uploads and deletions do not change it.
        now = self._clock.monotonic()
        if self._measured_at is None or now - self._measured_at > _STORE_SIZE_MAX_AGE_SECONDS:
            self._other_bytes = _used_bytes(disk) - sum(map(_allocated_bytes, self._folders))
            self._measured_at = now
        store_bytes = max(0, _used_bytes(disk) - self._other_bytes)
        store_share = min(int(store_bytes * _STORE_FRACTION), _MAX_STORE_RESERVE_BYTES)
        return _etcd_reserve_bytes(disk, own_bytes=store_bytes) + store_share


def _etcd_reserve_bytes(disk: os.statvfs_result, *, own_bytes: int) -> int:
    may_have_etcd = disk.f_blocks * disk.f_frsize > RESERVE_BYTES and _used_bytes(disk) - own_bytes >= WAL_BYTES
    return RESERVE_BYTES if may_have_etcd else 0


def _is_measurement_due(written_bytes: int, size_bytes: int) -> bool:
    return written_bytes % _MEASURING_INTERVAL_BYTES + size_bytes >= _MEASURING_INTERVAL_BYTES


def _raise_if_short(disk: os.statvfs_result, size_bytes: int, reserved_bytes: int) -> None:
    # Some network file systems report a size of zero.
    if disk.f_blocks and reserved_bytes and _free_bytes(disk) - size_bytes < reserved_bytes:
        raise OSError(
            errno.ENOSPC,
            f"{format_size(_free_bytes(disk))} free, and {format_size(reserved_bytes)} must remain free "
            "for etcd and for recoveries",
        )


def _free_bytes(disk: os.statvfs_result) -> int:
    return disk.f_bavail * disk.f_frsize


def _used_bytes(disk: os.statvfs_result) -> int:
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize


def _allocated_bytes(folder: Path) -> int:
    """Return the space that the readable files under a directory occupy."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):
                status = Path(parent, name).lstat()
                if stat.S_ISREG(status.st_mode):
                    total += 512 * status.st_blocks  # The unit does not depend on the file system (inode(7)).
    return total
