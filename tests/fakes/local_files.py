"""Scratch space that can simulate a full disk and report leftover files.

The data is stored in real files in the test's directory, because the database reader requires a path.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.errors import LocalStorageFull


class FakeScratchFile:
    def __init__(self, path: Path, capacity_bytes: int | None) -> None:
        self.path = path
        self._capacity_bytes = capacity_bytes
        self._file = path.open("w+b", buffering=0)
        self._size_bytes = 0

    def append(self, data: bytes | bytearray | memoryview) -> None:
        """Append the data. Like a real disk, write the part that fits before raising an error."""
        free_bytes = len(data) if self._capacity_bytes is None else max(self._capacity_bytes - self._size_bytes, 0)
        self._file.seek(0, 2)
        self._size_bytes += self._file.write(data[:free_bytes])
        if free_bytes < len(data):
            raise LocalStorageFull("not enough disk space", subject=str(self.path.parent), next_step="Free disk space.")

    def clear(self) -> None:
        self._file.truncate(0)
        self._size_bytes = 0

    def read_at(self, offset: int, count_bytes: int) -> bytes:
        with self.path.open("rb") as file:
            file.seek(offset)
            return file.read(count_bytes)

    def close(self) -> None:
        self._file.close()
        self.path.unlink()


class FakeScratch:
    """Implements ports.files.ScratchSpace. `capacity_bytes` is enforced during writes, not by `create`."""

    def __init__(self, directory: Path, *, capacity_bytes: int | None = None) -> None:
        self.capacity_bytes = capacity_bytes
        self.requested_sizes: list[int] = []
        self.disk: DiskSpace | None = None
        self._directory = directory
        self._numbers = count(1)

    @property
    def location(self) -> str:
        return str(self._directory)

    @property
    def leftover_files(self) -> list[str]:
        return sorted(path.name for path in self._directory.iterdir())

    def disk_space(self) -> DiskSpace | None:
        return self.disk

    @contextmanager
    def create(self, *, expected_bytes: int) -> Iterator[FakeScratchFile]:
        self.requested_sizes.append(expected_bytes)
        scratch = FakeScratchFile(self._directory / f"scratch-{next(self._numbers)}", self.capacity_bytes)
        try:
            yield scratch
        finally:
            scratch.close()
