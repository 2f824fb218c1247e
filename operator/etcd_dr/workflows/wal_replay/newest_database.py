"""Provides a member's newest data as one database file, to be stored or written as a snapshot.

If the WAL adds nothing to an intact database, the result is that file itself, so that its digest stays the same. The
same is true if there is no space for a replay. The result then reports the writes that it lacks.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.transactions import list_transactions
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import LocalStorageFull
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchDirectories, ScratchSpace
from etcd_dr.workflows.wal_replay.local_files import copy_database
from etcd_dr.workflows.wal_replay.member_log import MemberLog
from etcd_dr.workflows.wal_replay.member_state import (
    MemberFileAccess,
    OtherEvidence,
    ReplayDependencies,
    build_member_state,
)

_UNVERSIONED_BUCKETS = (b"lease", b"auth", b"authUsers", b"authRoles")
"""The buckets whose data a request can change without adding a revision."""
_MIN_PAGE_BYTES = 4096
_SCRATCH_IN_MEMORY = hint("a replay requires scratch space on a disk", "Set `scratch: true` to use a directory.")


class NewestDatabaseDependencies(ReplayDependencies, Protocol):
    @property
    def scratch(self) -> ScratchSpace: ...

    @property
    def directories(self) -> ScratchDirectories: ...


@dataclass(frozen=True, slots=True)
class NewestDatabase:
    """`path` is None if no complete state can be built. If `is_rebuilt` is false, it is the member's own database."""

    replay: WalReplay
    path: Path | None = None
    is_rebuilt: bool = False


@contextmanager
def open_newest_database(
    database: Path | None, log: MemberLog, evidence: OtherEvidence, *, dependencies: NewestDatabaseDependencies
) -> Iterator[NewestDatabase]:
    """Combine a database with its WAL. A rebuilt file is deleted when the context exits."""
    context = dependencies.context
    if dependencies.scratch.disk_space() is None:
        yield _without_replay(database, log, obstacle=_SCRATCH_IN_MEMORY, context=context)
        return
    size_bytes = database.stat().st_size if database is not None else 0
    with ExitStack() as stack:
        try:
            with ExitStack() as attempt:
                directory = attempt.enter_context(dependencies.directories.open(expected_bytes=2 * size_bytes))
                newest = _build(database, log, evidence, directory, dependencies)
                if newest.is_rebuilt:
                    stack.push(attempt.pop_all())
        except LocalStorageFull as error:
            obstacle = hint(f"cannot replay the WAL: {error.message}", error.next_step)
            newest = _without_replay(database, log, obstacle=obstacle, context=context)
        yield newest


def describe_replay(replay: WalReplay) -> Iterator[str]:
    """Yield a warning for each kind of damage or doubt, and for the writes that the result lacks."""
    if replay.damage:
        yield f"{replay.damage}. The data was rebuilt from {replay.origin}"
    yield from replay.warnings
    if replay.remaining_writes:
        writes = format_count(replay.remaining_writes, "write")
        yield f"the result lacks up to {writes} from the WAL: {replay.obstacle}"
    if replay.wal.problem:
        yield hint(
            f"the number of missing writes is unknown, because the WAL is damaged or incomplete: {replay.wal.problem}",
            "If etcd ran with --wal-dir, set ETCD_WAL_DIR to that directory.",
        )


def _build(
    database: Path | None, log: MemberLog, evidence: OtherEvidence, directory: Path, dependencies: ReplayDependencies
) -> NewestDatabase:
    copy = partial(copy_database, database, dependencies.context) if database is not None else None
    work = directory / "work"
    work.mkdir()
    source = MemberFileAccess(copy, log.file_names, log.read_wal)
    state = build_member_state(source, evidence, directory=work, dependencies=dependencies)
    if state.path is None:
        return NewestDatabase(state.replay)
    is_unchanged = state.replay.is_database_alone and not state.replay.damage
    if database is not None and is_unchanged and _is_equivalent(database, state.path):
        return NewestDatabase(state.replay, database)
    path = state.path.rename(directory / "db")
    shutil.rmtree(work)
    return NewestDatabase(state.replay, path, is_rebuilt=True)


def _is_equivalent(original: Path, result: Path) -> bool:
    """Return whether a member's database can stand in for a result that has the same keys."""
    if len(list_transactions(original)) < 2 or original.stat().st_size % _MIN_PAGE_BYTES:
        return False
    return all(
        dict(boltdb.iter_records(original, bucket)) == dict(boltdb.iter_records(result, bucket))
        for bucket in _UNVERSIONED_BUCKETS
    )


def _without_replay(database: Path | None, log: MemberLog, *, obstacle: str, context: Context) -> NewestDatabase:
    damage = "the database is missing"
    if database is not None:
        examination = boltdb.examine(database, live_keys=False, workers=1, stop=context.raise_if_cancelled)
        if (status := examination.intact_status) is not None:
            wal = log.position(applied_index=status.consistent_index or 0)
            return NewestDatabase(WalReplay(wal, status, obstacle=obstacle, can_be_retried=True), database)
        damage = f"the database is damaged: {examination.problem}"
    return NewestDatabase(
        WalReplay(log.position(applied_index=0), damage=damage, obstacle=obstacle, can_be_retried=True)
    )
