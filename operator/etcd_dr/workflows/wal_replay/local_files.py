"""Gives a replay access to a member's files on this machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

from etcd_dr.domain.wal_position import is_wal_name
from etcd_dr.errors import FileUnreadable
from etcd_dr.ports.context import Context
from etcd_dr.workflows.wal_replay.member_log import MemberLog

_CHUNK_BYTES = 1 << 20


class _FileVersion(NamedTuple):
    modified_at_ns: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class LocalMember:
    """A member's files on this machine. `files` has the version of each file at the time when it was found."""

    database: Path | None
    wal_dir: Path | None
    files: Mapping[Path, _FileVersion]

    @classmethod
    def record(cls, database: Path | None, wal_dir: Path | None) -> LocalMember:
        """Raises FileUnreadable."""
        paths = [*([database] if database is not None else []), *(list_wal_files(wal_dir) if wal_dir else [])]
        files = {}
        for path in paths:
            with _translate_read_errors(path):
                files[path] = _read_version(path)
        return cls(database, wal_dir, files)

    @property
    def modified_at(self) -> datetime:
        return datetime.fromtimestamp(max(version.modified_at_ns for version in self.files.values()) / 1e9, UTC)

    def has_changed(self) -> bool:
        try:
            return any(_read_version(path) != version for path, version in self.files.items())
        except OSError:
            return True


def read_local_log(wal_dir: Path) -> MemberLog:
    return MemberLog([path.name for path in list_wal_files(wal_dir)], lambda name: read_chunks(wal_dir / name))


def list_wal_files(directory: Path) -> list[Path]:
    """Return no files if the directory does not exist. Raises FileUnreadable."""
    with _translate_read_errors(directory):
        return [path for path in directory.iterdir() if is_wal_name(path.name)] if directory.is_dir() else []


def _read_version(path: Path) -> _FileVersion:
    file_stat = path.stat()
    return _FileVersion(file_stat.st_mtime_ns, file_stat.st_size)


def read_chunks(path: Path) -> Iterator[bytes]:
    with _translate_read_errors(path), path.open("rb") as file:
        yield from iter(partial(file.read, _CHUNK_BYTES), b"")


def copy_database(source: Path, context: Context, destination: Path) -> None:
    with context.phase("copying the database", total_bytes=source.stat().st_size), destination.open("xb") as copy:
        copy.writelines(context.track_chunks(read_chunks(source)))


@contextmanager
def _translate_read_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the file: {(error.strerror or str(error)).lower()}",
            subject=str(path),
            next_step="Check the file's permissions, and the kernel log for I/O errors.",
        ) from error
