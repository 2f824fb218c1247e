"""Gives a replay access to a member's files on this machine."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

from etcd_dr.domain.wal_position import is_wal_name
from etcd_dr.errors import FileUnreadable
from etcd_dr.hints import ShellCommand, hint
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
    files: Mapping[Path, _FileVersion]

    @property
    def log(self) -> MemberLog:
        paths = {path.name: path for path in self.files if path != self.database}
        return MemberLog(list(paths), lambda name: _read_chunks(paths[name]))

    def modified_at(self, *, only_database: bool = False) -> datetime:
        paths = (path for path in self.files if path == self.database or not only_database)
        newest_ns = max(self.files[path].modified_at_ns for path in paths)
        return datetime.fromtimestamp(newest_ns / 1e9, UTC)

    def has_changed(self) -> bool:
        try:
            return any(_read_version(path) != version for path, version in self.files.items())
        except OSError:
            return True


def find_local_member(path: Path, *, wal_dir: Path | None = None) -> LocalMember | None:
    """Find the files of a data directory, of one of its subdirectories, or of a `snap/db` that has a WAL.

    `wal_dir` is used if the directory does not contain a WAL. Raises FileUnreadable.
    """
    try:
        for member in _member_directories(path):
            snap_files = _list_files(member / "snap")
            database = next((file for file in snap_files if file.name == "db"), None)
            wal_files = _list_wal_files(member / "wal")
            if not wal_files and wal_dir is not None and (member / "snap").is_dir():
                wal_files = _list_wal_files(wal_dir)
            if wal_files or (database is not None and path.is_dir()):
                files = [*(file for file in snap_files if file == database or file.suffix == ".snap"), *wal_files]
                return LocalMember(database, {file: _read_version(file) for file in files})
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the path: {(error.strerror or str(error)).lower()}",
            subject=str(error.filename or path),
            next_step=hint(
                "Check the permissions. A data directory is usually readable only by root or the etcd user:",
                ShellCommand(f"ls -ld {shlex.quote(str(error.filename or path))}"),
            ),
        ) from error
    return None


def with_local_wal(log: MemberLog, wal_dir: Path | None) -> MemberLog:
    """Add the files in etcd's --wal-dir to the log of an archive that has no WAL. Raises FileUnreadable."""
    if log.has_wal or wal_dir is None:
        return log
    with _translate_read_errors(wal_dir):
        paths = {path.name: path for path in _list_wal_files(wal_dir)}
    return MemberLog([*log.file_names, *paths], lambda name: _read_chunks(paths[name]))


def _member_directories(path: Path) -> list[Path]:
    if path.is_dir():
        directory = path.resolve()
        return [path / "member", path, *([directory.parent] if directory.name in ("snap", "wal") else [])]
    if path.name == "db" and path.is_file() and (directory := path.parent.resolve()).name == "snap":
        return [directory.parent]
    return []


def _list_files(directory: Path) -> list[Path]:
    return [path for path in directory.iterdir() if path.is_file()] if directory.is_dir() else []


def _list_wal_files(directory: Path) -> list[Path]:
    return [path for path in _list_files(directory) if is_wal_name(path.name)]


def _read_version(path: Path) -> _FileVersion:
    file_stat = path.stat()
    return _FileVersion(file_stat.st_mtime_ns, file_stat.st_size)


def _read_chunks(path: Path) -> Iterator[bytes]:
    with _translate_read_errors(path), path.open("rb") as file:
        yield from iter(partial(file.read, _CHUNK_BYTES), b"")


def copy_database(source: Path, context: Context, destination: Path) -> None:
    with context.phase("copying the database", total_bytes=source.stat().st_size), destination.open("xb") as copy:
        copy.writelines(context.track_chunks(_read_chunks(source)))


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
