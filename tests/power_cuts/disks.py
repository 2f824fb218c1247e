"""Holds the files of a member in memory, and finds the records of a WAL without any code of etcd-dr."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from real.peers.local_cluster import EtcdProcess
from robustness.database import protobuf_fields

DATABASE = "snap/db"
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_ENTRY_RECORD = 2
_STATE_RECORD = 3


@dataclass(frozen=True)
class File:
    """`data` omits the zeros at the end, because etcd preallocates its files."""

    data: bytes = field(repr=False)
    size: int
    modified_at: float

    @classmethod
    def read(cls, path: Path) -> File:
        stat = path.stat()
        chunks = []
        with path.open("rb") as file:
            while (chunk := file.read(1 << 20)).count(0) < len(chunk):  # No test data has this many zeros in a row.
                chunks.append(chunk)
        return cls(b"".join(chunks).rstrip(b"\0"), stat.st_size, stat.st_mtime)

    def write(self, path: Path) -> None:
        path.write_bytes(self.data)
        os.truncate(path, self.size)
        os.utime(path, (self.modified_at, self.modified_at))

    def slice(self, start: int, end: int) -> bytes:
        return self.data[start:end].ljust(min(end, self.size) - start, b"\0")

    def page(self, number: int) -> bytes:
        return self.slice(number * PAGE_BYTES, (number + 1) * PAGE_BYTES).ljust(PAGE_BYTES, b"\0")

    def overwritten(self, offset: int, content: bytes) -> File:
        data = self.data[:offset].ljust(offset, b"\0") + content + self.data[offset + len(content) :]
        return replace(self, data=data[: self.size].rstrip(b"\0"))

    def truncated(self, size: int) -> File:
        return replace(self, data=self.data[:size], size=size)


Disk = dict[str, File]
"""The files of a member, by their default path in the `member` directory."""


def wal_directory(member: EtcdProcess) -> Path:
    flags = dict(flag.partition("=")[::2] for flag in member.settings.flags)
    return Path(flags.get("--wal-dir", member.data_dir / "member/wal"))


def _directories(member: EtcdProcess) -> dict[str, Path]:
    return {"snap": member.data_dir / "member/snap", "wal": wal_directory(member)}


def read_disk(member: EtcdProcess) -> Disk:
    disk = {}
    for prefix, directory in _directories(member).items():
        for path in sorted(directory.glob("*")):
            if path.name == "db" or path.suffix in (".snap", ".wal"):
                disk[f"{prefix}/{path.name}"] = File.read(path)
    return disk


def write_disk(disk: Disk, member: EtcdProcess) -> None:
    """Replace a member's files. The directories are kept, because etcd-dr uses their creation time."""
    directories = _directories(member)
    for directory in directories.values():
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in directory.iterdir():
            path.unlink()
    for name, file in disk.items():
        prefix, _, file_name = name.partition("/")
        file.write(directories[prefix] / file_name)


def without_preallocation(disk: Disk) -> Disk:
    """Remove most of the zeros at the end of the WAL, because reading them takes half the time of a round."""
    wal = {name: disk[name] for name in names_of(disk, ".wal")}
    return disk | {name: file.truncated(min(file.size, len(file.data) + (1 << 16))) for name, file in wal.items()}


def names_of(disk: Disk, suffix: str) -> list[str]:
    return sorted(name for name in disk if name.endswith(suffix))


def transaction_id(database: File, meta_page: int) -> int:
    return int.from_bytes(database.page(meta_page)[64:72], "little")


def newest_meta_page(database: File) -> int:
    return int(transaction_id(database, 1) > transaction_id(database, 0))


@dataclass(frozen=True)
class Frame:
    """A record of a WAL file. `term` and `index` are 0 unless it is an entry, and `commit` unless it is a hard state."""

    name: str
    start: int
    end: int
    term: int
    index: int
    commit: int


def iter_frames(disk: Disk) -> Iterator[Frame]:
    """Yield the complete records of an undamaged WAL (wal/encoder.go)."""
    for name in names_of(disk, ".wal"):
        file = disk[name]
        start = 0
        while start < len(file.data):
            [header] = struct.unpack("<Q", file.slice(start, start + 8))
            length = header & (1 << 56) - 1
            end = start + 8 + length + (header >> 56 & 7)
            record = dict(protobuf_fields(file.slice(start + 8, start + 8 + length)))
            entry = dict(protobuf_fields(record[3])) if record[1] == _ENTRY_RECORD else {}
            hard_state = dict(protobuf_fields(record[3])) if record[1] == _STATE_RECORD else {}
            yield Frame(name, start, end, entry.get(2, 0), entry.get(3, 0), hard_state.get(3, 0))
            start = end
