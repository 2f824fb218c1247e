"""Opens a backup that may be a member's data directory, and applies the WAL to the database.

The member's files are only read. If they change meanwhile, the result is discarded: a running etcd reuses the pages of
its database, so a copy can mix two transactions and still look intact.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.external_backups.file_kind import FileFormat, FileKind
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.result import BaseState, WalReplay
from etcd_dr.errors import FileUnreadable, SnapshotDamaged, ToolFailed
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.ports.context import Context
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, UnwrappedFile, describe_database
from etcd_dr.workflows.wal_replay.member_state import OtherEvidence, StoredBase
from etcd_dr.workflows.wal_replay.newest_database import NewestDatabaseDependencies, open_newest_database

_DATABASE = FileKind(FileFormat.DATABASE, "an etcd database without a checksum")


class BackupDependencies(UnwrapDependencies, NewestDatabaseDependencies, Protocol):
    pass


@dataclass(frozen=True, slots=True)
class OpenBackup:
    """A backup's database. `replay` is set for a member's data. `is_rebuilt` is set if `plain` is a new file."""

    plain: UnwrappedFile
    replay: WalReplay | None = None
    is_rebuilt: bool = False


@contextmanager
def open_backup(
    source: BackupSource,
    *,
    dependencies: BackupDependencies,
    bases: Sequence[StoredBase] = (),
    peers: Mapping[int, WalPosition] | None = None,
) -> Iterator[OpenBackup]:
    """Yield the newest data of a database file or a member.

    `bases` are the snapshots that the WAL may continue, and `peers` are the WALs of the other members by their IDs.
    Raises SnapshotDamaged if a member's files have no complete state, and UnsupportedFormat if a file is not a database.
    """
    plain = describe_database(source)
    if (member := source.member) is None:
        yield OpenBackup(plain)
        return
    database = plain.path if member.has_database else None
    evidence = OtherEvidence(peers=peers or {}, snapshots=bases)
    with ExitStack() as stack:
        try:
            newest = stack.enter_context(
                open_newest_database(database, member.log, evidence, dependencies=dependencies)
            )
        except FileUnreadable:
            raise_if_changed(source)
            raise
        raise_if_changed(source)
        if newest.path is None:
            raise _no_complete_state(newest.replay, source.name)
        if newest.is_rebuilt:
            size_bytes = newest.path.stat().st_size
            plain = replace(
                plain, path=newest.path, size_bytes=size_bytes, kind=_DATABASE, changed_at=member.changed_at
            )
        replay = newest.replay
        if member.may_have_leftover_wal and replay.base in (BaseState.EMPTY, BaseState.SNAPSHOT):
            replay = _doubt_wal(replay, database, member.changed_at)
        yield OpenBackup(plain, replay, newest.is_rebuilt)


def _doubt_wal(replay: WalReplay, database: Path | None, written_at: datetime) -> WalReplay:
    """Only a database shows how far the member got. If it is readable, the replay has compared it with the WAL."""
    if replay.wal.problem or (database is not None and boltdb.peek_file(database) is not None):
        return replay
    doubt = hint(
        "the loss is unknown if etcd ran with --wal-dir, because member/wal can then be a leftover (last modified "
        f"{format_timestamp(written_at)})",
        "Set ETCD_WAL_DIR to the WAL directory that etcd used last.",
    )
    return replace(replay, doubts=(*replay.doubts, doubt))


@contextmanager
def open_without_wal(source: BackupSource) -> Iterator[OpenBackup]:
    """Yield the database as it is, for a command that never starts etcd."""
    yield OpenBackup(describe_database(source))


def verify_backup(backup: OpenBackup, name: str, context: Context, *, live_keys: bool = False) -> DatabaseStatus:
    """Check the checksum and every page, and return the database's status. Raises SnapshotDamaged."""
    plain = backup.plain
    status = backup.replay.status if backup.replay is not None else None
    if status is not None and (status.live_key_count is not None or not live_keys):
        return status
    if plain.kind.format is FileFormat.TRUNCATED_DATABASE:
        raise SnapshotDamaged(f"the file is {plain.kind.description}", subject=name, next_step=plain.kind.advice)
    examination = boltdb.examine(plain.path, live_keys=live_keys, check_trailer=True, stop=context.raise_if_cancelled)
    if (status := examination.intact_status) is not None:
        return status
    raise SnapshotDamaged(
        f"the database is damaged: {examination.problem}",
        subject=name,
        next_step=hint(
            "Specify the member's complete data directory, including its WAL, or another backup. To read the keys in "
            "the intact pages, run:",
            ShellCommand(f"etcd-dr keys list --all --from {'FILE' if '://' in name else shlex.quote(name)}"),
        ),
    )


def reject_avoidable_loss(replay: WalReplay | None, name: str) -> None:
    """Raise ToolFailed if the WAL has writes that another attempt could apply, for example with etcd installed."""
    if replay is not None and replay.can_be_retried and replay.remaining_writes:
        raise ToolFailed(
            f"the database lacks up to {format_count(replay.remaining_writes, 'write')} from the WAL, and "
            f"{problem_summary(replay.obstacle)}",
            subject=name,
            next_step=hint(
                problem_advice(replay.obstacle),
                "To do without these writes, copy member/snap/db to another directory, and specify the copy.",
            ),
        )


def raise_if_changed(source: BackupSource) -> None:
    local = source.member.local if source.member is not None else None
    if local is None or not local.has_changed():
        return
    raise SnapshotDamaged(
        "the member's files changed while they were being read, so etcd is probably running",
        subject=source.name,
        next_step=hint(
            "Stop etcd, and run the command again. If etcd responds, you can take a snapshot instead:",
            ShellCommand("etcd-dr snapshot save FILE"),
        ),
    )


def _no_complete_state(replay: WalReplay, name: str) -> SnapshotDamaged:
    wal_problem = f"the WAL is damaged or incomplete: {replay.wal.problem}" if replay.wal.problem else ""
    obstacle, _, remedy = replay.obstacle.partition("\n")
    problems = "; ".join(filter(None, (replay.damage, wal_problem, obstacle)))
    source = "FILE" if "://" in name else shlex.quote(name)
    return SnapshotDamaged(
        f"cannot recover a complete database from the member's files: {problems}",
        subject=name,
        next_step=hint(
            remedy,
            "The files were not modified. Keep them, and try the data directory of another member. The keys in the "
            "intact parts may still be readable:",
            ShellCommand(f"etcd-dr keys list --all --from {source}"),
            "If you have another snapshot of this cluster, the WAL may continue it. Import that snapshot into a store, and then "
            "import these files:",
            ShellCommand("etcd-dr snapshot import FILE"),
            ShellCommand(f"etcd-dr snapshot import {source}"),
        ),
    )
