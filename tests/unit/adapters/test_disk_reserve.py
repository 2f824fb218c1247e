"""Tests that local writes leave disk space for etcd, and that nothing else is refused."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import pytest

from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.disk_reserve import RESERVE_BYTES
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.errors import LocalStorageFull, StoreFull

MIB = 1 << 20
DATA = "v1/prod/snapshots/a/data"
SEGMENT = "v1/prod/changes/a/1-2"


@dataclass
class Disk:
    """A file system with the named files in `directory`, and `other_bytes` of other data."""

    directory: Path
    other_bytes: int = 1000 * MIB
    room_bytes: int = RESERVE_BYTES - MIB

    def statvfs(self, _: object) -> os.statvfs_result:
        free = self.room_bytes - sum(path.stat().st_size for path in self.directory.rglob("*") if path.is_file())
        return os.statvfs_result((1, 1, self.other_bytes + self.room_bytes, free, free, 0, 0, 0, 0, 255))

    def store(self, *, keeps_reserve: bool = True) -> DirectoryObjectStore:
        return DirectoryObjectStore(
            self.directory, clock=SystemClock(), tokens=SystemTokens(), keeps_reserve=keeps_reserve
        )


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk(tmp_path)
    monkeypatch.setattr(os, "statvfs", disk.statvfs)
    monkeypatch.setattr(os, "fstatvfs", disk.statvfs)
    return disk


@pytest.mark.parametrize("key", [DATA, SEGMENT, f"some/prefix/{SEGMENT}"])
def test_backups_do_not_use_the_reserve(disk: Disk, key: str) -> None:
    with pytest.raises(StoreFull, match="must remain free"):
        disk.store().put(key, b"x", if_absent=True)

    assert not list(disk.directory.iterdir())


def test_upload_stops_when_it_reaches_the_reserve(disk: Disk) -> None:
    disk.room_bytes = RESERVE_BYTES + 10 * MIB
    upload = disk.store().begin_upload(DATA)
    for _ in range(11):
        upload.write(bytes(MIB))

    with pytest.raises(StoreFull):
        upload.write(bytes(MIB))
    upload.abort()


@pytest.mark.parametrize("name", ["removed/a.json", "recoveries/lock.json", "snapshots/a/pin.json", "undo/a/data"])
def test_records_can_use_the_reserve(disk: Disk, name: str) -> None:
    store = disk.store()

    store.put(f"v1/prod/{name}", b"{}", if_absent=True)
    store.delete(f"v1/prod/{name}")


def test_recovery_can_use_the_reserve(disk: Disk) -> None:
    disk.store(keeps_reserve=False).put(DATA, bytes(5 * MIB), if_absent=True)
    with DirectoryScratch(disk.directory, keeps_reserve=False).create(expected_bytes=5 * MIB) as file:
        file.append(bytes(5 * MIB))
    writer = AtomicFileSink(keeps_reserve=False).begin_file(disk.directory / "a", overwrite=False, expected_bytes=MIB)
    writer.write(bytes(5 * MIB))
    writer.abort()


def test_dedicated_volume_is_used_almost_completely(disk: Disk) -> None:
    disk.other_bytes = 0
    disk.room_bytes = 200 * MIB
    disk.store().put(SEGMENT, bytes(100 * MIB), if_absent=True)

    assert disk.store().usable_bytes() == pytest.approx(98 * MIB, rel=0.001)
    disk.store().put(DATA, b"x", if_absent=True)


def test_volume_that_is_too_small_for_etcd_has_no_reserve(disk: Disk) -> None:
    disk.other_bytes = 80 * MIB
    disk.room_bytes = 20 * MIB

    disk.store().put(DATA, bytes(5 * MIB), if_absent=True)


def test_file_system_without_a_size_has_no_reserve(disk: Disk) -> None:
    disk.other_bytes = disk.room_bytes = 0

    disk.store().put(DATA, b"x", if_absent=True)

    assert disk.store().usable_bytes() is None


@pytest.mark.parametrize("expected_bytes", [0, 5 * MIB])
def test_scratch_files_do_not_use_the_reserve(disk: Disk, expected_bytes: int) -> None:
    with (
        pytest.raises(LocalStorageFull),
        DirectoryScratch(disk.directory).create(expected_bytes=expected_bytes) as file,
    ):
        file.append(bytes(5 * MIB))


def test_downloads_do_not_use_the_reserve_but_small_files_do(disk: Disk) -> None:
    with pytest.raises(LocalStorageFull):
        AtomicFileSink().begin_file(disk.directory / "a", overwrite=False, expected_bytes=5 * MIB)

    writer = AtomicFileSink().begin_file(disk.directory / "a", overwrite=False)
    writer.write(bytes(MIB))
    with pytest.raises(LocalStorageFull):
        writer.write(bytes(4 * MIB))
    writer.abort()
