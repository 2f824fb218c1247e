"""Opens the key history in an etcd member's data directory, or in a copy of it.

The write-ahead log (WAL) is read last, so that it is at least as recent as the database. If either the database or the
WAL is unusable, it is skipped with a warning. The intact pages of a damaged database are used.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import EmptyDatabase, FileVersions, peek
from etcd_dr.boltdb.salvage import Salvage, open_salvage
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.keys.damage import DatabaseDamage, LostRevisions
from etcd_dr.domain.keys.wal_history import AdmissionState
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_position import is_wal_name
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchDirectories, ScratchSpace
from etcd_dr.workflows.external_backups.sources import BackupSource, MemberData
from etcd_dr.workflows.external_backups.unwrap import describe_database
from etcd_dr.workflows.history.databases import OpenDatabase, examine_pages, find_problem
from etcd_dr.workflows.keys.data_directory import (
    MemberDataPaths,
    database_at_rest,
    list_wal_files,
    modified_at,
    translate_os_errors,
)
from etcd_dr.workflows.keys.wal_history.damaged import combine_with_wal
from etcd_dr.workflows.keys.wal_history.versions import MemberWal, WalHistory, exempt_from_gc, open_wal

_TOO_BUSY = "the database kept changing while it was being copied (to read from a running member, use --from now)"
_MAY_BE_DENIED = (
    "that etcd may have denied, because authentication is enabled. To let etcd decide, convert the files with "
    "`etcd-dr snapshot download`, and read the result"
)
_USUAL_PAGE_BYTES = 4096


@dataclass(frozen=True, slots=True)
class _IntactDatabase:
    versions: FileVersions
    applied_index: int
    admission: AdmissionState
    is_auth_enabled: bool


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
        intact: _IntactDatabase | None = None
        salvage: Salvage | None = None
        damage: DatabaseDamage | None = None
        applied = 0
        taken_at = datetime.fromtimestamp(0, UTC)
        if paths.database is not None:
            with translate_os_errors(paths.path):
                taken_at = modified_at(paths.database)
                database = stack.enter_context(database_at_rest(paths.database, scratch=scratch, context=context))
            try:
                intact = _open_database(database.path, stack, context)
                applied = intact.applied_index
            except SnapshotDamaged as error:
                problem = error.message if database.is_consistent else _TOO_BUSY
                if database.is_consistent and not isinstance(error.__cause__, EmptyDatabase):
                    salvage = stack.enter_context(
                        open_salvage(database.path, problem=problem, stop=context.raise_if_cancelled)
                    )
                    page_count = -(-database.path.stat().st_size // _USUAL_PAGE_BYTES)
                    damage = DatabaseDamage(problem, page_count, (LostRevisions(1, None),))
        log = MemberWal()
        stack.callback(gc.unfreeze)
        with exempt_from_gc():
            if paths.wal is not None:
                with translate_os_errors(paths.path):
                    taken_at = max(taken_at, *map(modified_at, list_wal_files(paths.wal)))
                    log = stack.enter_context(open_wal(paths.wal, stop=context.raise_if_cancelled))
            if intact is None and salvage is None and not log.first:
                raise SnapshotDamaged(
                    f"{problem}, and there is no readable WAL",
                    subject=name,
                    next_step=hint(
                        "Choose a snapshot for --from:",
                        ShellCommand("etcd-dr snapshot list"),
                    ),
                )
            if salvage is not None:
                history, damage = combine_with_wal(salvage, log, on_undecided=warn_undecided)
                applied = salvage.applied_index
            elif intact is not None:
                if withheld := _withhold_deniable_writes(log, intact):
                    warn(f"{name}: skipped {format_count(withheld, 'WAL write')} {_MAY_BE_DENIED}")
                history = WalHistory(
                    log, intact.versions, applied=applied, admission=intact.admission, on_undecided=warn_undecided
                )
            else:
                history = WalHistory(log, None, on_undecided=warn_undecided)
                damage = damage and _before_wal(damage, log, history)
        if intact is None and log.first and (log.enables_authentication or (salvage and salvage.is_auth_enabled)):
            warn(f"{name}: the result can include WAL writes {_MAY_BE_DENIED}")
        has_database = intact is not None or salvage is not None
        for warning in _warnings(paths, log, history, problem="" if has_database else problem, applied=applied):
            warn(f"{name}: {warning}")
        yield OpenDatabase(history, name, taken_at, damage=damage)


@contextmanager
def open_member_history(
    source: BackupSource,
    member: MemberData,
    *,
    directories: ScratchDirectories,
    scratch: ScratchSpace,
    warn: Callable[[str], None],
    context: Context,
) -> Iterator[OpenDatabase]:
    """Open the key history of a member that a search has found. A WAL in an archive is extracted first."""
    database = source.path if member.has_database else None
    with ExitStack() as stack:
        wal_dir = member.local.wal_dir if member.local is not None else None
        if wal_dir is None and member.log.has_wal:
            wal_dir = stack.enter_context(directories.open(expected_bytes=0))
            for name in filter(is_wal_name, member.log.file_names):
                with (wal_dir / name).open("xb") as file:
                    file.writelines(context.track_chunks(member.log.read_wal(name)))
        paths = MemberDataPaths(Path(source.name), database, wal_dir)
        opened = stack.enter_context(open_data_directory(paths, scratch=scratch, warn=warn, context=context))
        if member.local is None:  # The extracted files are new.
            opened = replace(opened, taken_at=describe_database(source).name.taken_at or member.changed_at)
        yield opened


def _withhold_deniable_writes(log: MemberWal, database: _IntactDatabase) -> int:
    """End the WAL at the database if only etcd can tell which later writes it permitted. Return their number."""
    count = sum(index <= log.commit for index, _ in log.steps_after(database.applied_index))
    if not count or not (database.is_auth_enabled or log.enables_authentication):
        return 0
    log.commit = database.applied_index
    return count


def _before_wal(damage: DatabaseDamage, log: MemberWal, history: WalHistory) -> DatabaseDamage | None:
    """Limit the damage of a completely unreadable database to the revisions that are not in the WAL."""
    if log.is_complete:
        return None
    return replace(damage, lost=(LostRevisions(1, max(1, history.compact_revision)),)) if history.is_exact else damage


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


def _open_database(path: Path, stack: ExitStack, context: Context) -> _IntactDatabase:
    """Raises SnapshotDamaged if the database is corrupt."""
    try:
        with path.open("rb") as file:
            peeked = peek(lambda offset, size: os.pread(file.fileno(), size, offset))
    except EmptyDatabase as error:
        raise SnapshotDamaged("the database is empty") from error
    except PeekFailed as error:
        raise SnapshotDamaged(f"the database is damaged: {error}") from error
    examination = examine_pages(path, context)
    status = examination.status
    if (problem := find_problem(examination)) is not None or status is None:
        raise SnapshotDamaged(problem or examination.problem)
    # If the applied index is unknown, treat all entries as applied, so that no entry is replayed twice.
    applied = sys.maxsize if peeked.consistent_index is None and peeked.revision > 1 else peeked.consistent_index or 0
    leases = frozenset(int.from_bytes(key, signed=True) for key, _ in boltdb.iter_records(path, b"lease"))
    versions = stack.enter_context(boltdb.open_versions(path))
    return _IntactDatabase(versions, applied, AdmissionState(leases, status.alarms), status.auth_enabled)
