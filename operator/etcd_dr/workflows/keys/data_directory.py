"""Read key history from an etcd member's data directory, or from a copy of it.

The directory is never modified or locked, so the member can keep running. A live database is first copied between write
transactions, because bbolt reuses the pages of old transactions (freelist.go, release). The write-ahead log (WAL) is
read last, so that it is at least as recent as the database.

If either the database or the WAL is unusable, it is skipped with a warning.
"""

from __future__ import annotations

import gc
import os
import shlex
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import EmptyDatabase, FileVersions, peek
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.text import format_count
from etcd_dr.errors import FileUnreadable, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.keys.databases import OpenDatabase
from etcd_dr.workflows.keys.wal_history import MemberWal, WalHistory, exempt_from_gc, list_wal_files, open_wal

_IDLE_THRESHOLD = timedelta(minutes=1)
"""The time without modifications after which a database is assumed not to be in use.

A running Kubernetes cluster writes to its database every few seconds.
"""
_MIN_COPY_ATTEMPTS = 2
_MAX_COPY_ATTEMPTS = 20
_MAX_COPIED_BYTES = 1 << 30
_TOO_BUSY = "the database kept changing while it was being copied (to read from a running member, use --from now)"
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
    with _translate_os_errors(path):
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


def _is_directory(path: Path) -> bool:
    """Return whether `path` is a directory. Unlike `Path.is_dir`, this never hides a PermissionError."""
    try:
        return stat.S_ISDIR(path.stat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return False


@contextmanager
def open_data_directory(
    paths: MemberDataPaths, *, scratch: ScratchSpace, warn: Callable[[str], None], context: Context
) -> Iterator[OpenDatabase]:
    """Open a member's key history. Raises SnapshotDamaged if neither the database nor the WAL is usable."""
    name = str(paths.path)

    def warn_undecided(number: int) -> None:
        warn(f"{name}: skipped {format_count(number, 'WAL write')} that etcd may have rejected")

    with ExitStack() as stack:
        problem = "the database is missing"
        versions: FileVersions | None = None
        applied = 0
        taken_at = datetime.fromtimestamp(0, UTC)
        if paths.database is not None:
            with _translate_os_errors(paths.path):
                taken_at = _modified_at(paths.database)
                database = stack.enter_context(database_at_rest(paths.database, scratch=scratch, context=context))
            try:
                versions, applied = _open_database(database.path, stack, context)
            except SnapshotDamaged as error:
                problem = error.message if database.is_consistent else _TOO_BUSY
        log = MemberWal()
        stack.callback(gc.unfreeze)
        with exempt_from_gc():
            if paths.wal is not None:
                with _translate_os_errors(paths.path):
                    taken_at = max(taken_at, *map(_modified_at, list_wal_files(paths.wal)))
                    log = stack.enter_context(open_wal(paths.wal, stop=context.raise_if_cancelled))
            if versions is None and not log.first:
                raise SnapshotDamaged(
                    f"{problem}, and there is no readable WAL",
                    subject=name,
                    next_step=hint(
                        "Use another member's data directory, or choose a snapshot:",
                        ShellCommand("etcd-dr snapshot list"),
                    ),
                )
            history = WalHistory(log, versions, applied=applied, on_undecided=warn_undecided)
        for warning in _warnings(paths, log, history, problem="" if versions is not None else problem, applied=applied):
            warn(f"{name}: {warning}")
        yield OpenDatabase(history, name, taken_at)


def _warnings(
    paths: MemberDataPaths, log: MemberWal, history: WalHistory, *, problem: str, applied: int
) -> Iterator[str]:
    if problem:
        yield f"{problem}; showing only the data in the WAL"
        if not history.is_exact:
            yield ("revision numbers are in the correct order, but differ from the original etcd revisions")
    elif paths.wal is None:
        yield "no WAL found; if etcd uses a separate --wal-dir, set ETCD_WAL_DIR to that directory"
    elif log.first - 1 > applied > 0:
        yield "entries are missing between the end of the database and the start of the WAL"
    if log.problems:
        yield f"the WAL is damaged, so only the entries after the damage are used: {'; '.join(log.problems)}"


def _open_database(path: Path, stack: ExitStack, context: Context) -> tuple[FileVersions, int]:
    """Return a database's key versions and last applied Raft index. Raises SnapshotDamaged if it is corrupt."""
    try:
        with path.open("rb") as file:
            peeked = peek(lambda offset, size: os.pread(file.fileno(), size, offset))
    except EmptyDatabase as error:
        raise SnapshotDamaged("the database is empty") from error
    except PeekFailed as error:
        raise SnapshotDamaged(f"the database is damaged: {error}") from error
    examination = boltdb.examine(path, live_keys=False, stop=context.raise_if_cancelled)
    if not examination.is_intact:
        first = next(iter(examination.errors), None)
        raise SnapshotDamaged(
            f"the database is damaged: {first.code} at {first.location}" if first else "the database is damaged"
        )
    # If the applied index is unknown, treat all entries as applied, so that no entry is replayed twice.
    applied = sys.maxsize if peeked.consistent_index is None and peeked.revision > 1 else peeked.consistent_index or 0
    return stack.enter_context(boltdb.open_versions(path)), applied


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
    if context.clock.now() - _modified_at(path) > _IDLE_THRESHOLD:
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


def _modified_at(path: Path) -> datetime:
    return datetime.fromtimestamp(path.stat().st_mtime, UTC)


@contextmanager
def _translate_os_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise FileUnreadable(
            "cannot read the path: permission denied",
            subject=str(path),
            next_step="The data directory is owned by the etcd user or by root. Run the same command with sudo.",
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
