"""Finds the files in an etcd member's data directory, and reads its database while the member keeps running.

The directory is never modified or locked. A live database is copied between write transactions, because bbolt reuses
the pages of old transactions (freelist.go, release).
"""

from __future__ import annotations

import os
import re
import shlex
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from etcd_dr.errors import FileUnreadable, UnsupportedFormat
from etcd_dr.hints import ROOT_SHELL, ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace

_WAL_FILE_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_IDLE_THRESHOLD = timedelta(minutes=1)
"""The time without modifications after which a database is assumed not to be in use.

A running Kubernetes cluster writes to its database every few seconds.
"""
_MIN_COPY_ATTEMPTS = 2
_MAX_COPY_ATTEMPTS = 20
_MAX_COPIED_BYTES = 1 << 30
_CHUNK_BYTES = 8 << 20
_META_BYTES = 128 << 10


@dataclass(frozen=True, slots=True)
class MemberDataPaths:
    """The paths of a member's data. `database` and `wal` are None if they do not exist."""

    path: Path
    database: Path | None
    wal: Path | None


def find_data_directory(path: Path, *, wal: Path | None = None) -> MemberDataPaths | None:
    """Locate a member's database and WAL. Return None if `path` is a standalone file or does not exist.

    `path` can be the data directory, one of etcd's subdirectories or `snap/db`. `wal` is etcd's --wal-dir.
    """
    with translate_os_errors(path):
        is_directory = _is_directory(path)
        if is_directory:
            members = [path / "member", path]
            if path.name in ("snap", "wal"):
                members.append(path.parent)
        else:
            members = [path.parent.parent] if (path.parent.name, path.name) == ("snap", "db") else []
        for member in members:
            database = member / "snap" / "db"
            log = wal if wal is not None and _is_directory(member / "snap") else member / "wal"
            has_database = _is_directory(database.parent) and database in database.parent.iterdir()
            has_log = _is_directory(log) and bool(list_wal_files(log))
            if has_log or (has_database and is_directory):
                return MemberDataPaths(path, database if has_database else None, log if has_log else None)
    if not is_directory:
        return None
    raise UnsupportedFormat(
        "the directory is not an etcd data directory, because it contains neither member/snap/db nor member/wal",
        subject=str(path),
        next_step="Specify etcd's --data-dir, such as /var/lib/etcd, or a database file.",
    )


def is_data_directory(path: str) -> bool:
    """Return whether `path` is an etcd data directory.

    If the path is inaccessible, return True, so that the caller tries to open it and reports the underlying error.
    """
    try:
        return any(Path(path, part).is_dir() for part in ("member", "snap", "wal"))
    except OSError:
        return True


def list_wal_files(directory: Path) -> list[Path]:
    return sorted(path for path in directory.iterdir() if _WAL_FILE_NAME.fullmatch(path.name))


def _is_directory(path: Path) -> bool:
    """Return whether `path` is a directory. Unlike `Path.is_dir`, this never hides a PermissionError."""
    try:
        return stat.S_ISDIR(path.stat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return False


@dataclass(frozen=True, slots=True)
class DatabaseAtRest:
    """A database file with no active writer. `is_consistent` is false if it was copied during a write."""

    path: Path
    is_consistent: bool = True


@contextmanager
def database_at_rest(path: Path, *, scratch: ScratchSpace, context: Context) -> Iterator[DatabaseAtRest]:
    """Yield a database file that will not change while it is being read.

    If the database at `path` is idle, it is yielded directly. If it is in use, a temporary copy is made between
    transactions. If every attempt races with a write, the last copy is yielded anyway, so callers must check its
    integrity.
    """
    if context.clock.now() - modified_at(path) > _IDLE_THRESHOLD:
        yield DatabaseAtRest(path)
        return
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        tries = max(_MIN_COPY_ATTEMPTS, min(_MAX_COPY_ATTEMPTS, _MAX_COPIED_BYTES // max(size, 1)))
        for number in range(1, tries + 1):
            with scratch.create(expected_bytes=size) as copy:
                before = os.pread(file.fileno(), _META_BYTES, 0)
                for offset in range(0, size, _CHUNK_BYTES):
                    context.raise_if_cancelled()
                    copy.append(os.pread(file.fileno(), min(_CHUNK_BYTES, size - offset), offset))
                is_consistent = os.pread(file.fileno(), _META_BYTES, 0) == before
                if is_consistent or number == tries:
                    yield DatabaseAtRest(copy.path, is_consistent)
                    return


def modified_at(path: Path) -> datetime:
    return datetime.fromtimestamp(path.stat().st_mtime, UTC)


@contextmanager
def translate_os_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise FileUnreadable(
            "cannot read the path: permission denied",
            subject=str(path),
            next_step=hint(
                "The data directory is owned by the etcd user or by root. Run the same command in a root shell:",
                ROOT_SHELL,
            ),
        ) from error
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the path: {(error.strerror or str(error)).lower()}",
            subject=str(path),
            next_step=hint(
                "Check that the path exists and that you have permission to read it:",
                ShellCommand(f"ls -l {shlex.quote(str(path))}"),
            ),
        ) from error
