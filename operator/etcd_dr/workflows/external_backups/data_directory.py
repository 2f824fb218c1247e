"""Opens a backup that may be a member's data directory or its archive, and applies the WAL to the database.

The member's files are only read. If they change meanwhile, the result is discarded: a running etcd reuses the pages of
its database, so a copy can mix two transactions and still look intact.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.backup_names import parse_backup_name
from etcd_dr.domain.external_backups.file_kind import FileFormat, FileKind
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import FileUnreadable, SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.external_backups.unwrap import (
    MAX_PLAIN_BYTES,
    UnwrapDependencies,
    UnwrappedFile,
    UnwrappedMember,
    choose_name_facts,
    unwrap_file,
)
from etcd_dr.workflows.wal_replay.local_files import LocalMember, find_local_member, with_local_wal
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
    path: Path,
    *,
    name: str,
    dependencies: BackupDependencies,
    bases: Sequence[StoredBase] = (),
    wal_dir: Path | None = None,
    limit_bytes: int = MAX_PLAIN_BYTES,
) -> Iterator[OpenBackup]:
    """Yield the newest data of a snapshot file, a data directory or an archive.

    `bases` are the snapshots that the WAL may continue. `wal_dir` is etcd's --wal-dir. Raises SnapshotDamaged if a
    member's files have no complete state, and otherwise the errors of `unwrap_file`.
    """
    with ExitStack() as stack:
        local = find_local_member(path, wal_dir=wal_dir)
        if local is not None:
            plain = _describe_directory(path, local)
        elif path.is_dir():
            raise _not_a_data_directory(name)
        else:
            plain = stack.enter_context(
                unwrap_file(path, name=name, dependencies=dependencies, limit_bytes=limit_bytes, with_member=True)
            )
        if (member := plain.member) is None:
            yield OpenBackup(plain)
            return
        database = plain.path if member.has_database else None
        evidence = OtherEvidence(snapshots=bases)
        try:
            newest = stack.enter_context(
                open_newest_database(database, with_local_wal(member.log, wal_dir), evidence, dependencies=dependencies)
            )
        except FileUnreadable:
            raise_if_changed(local, name)
            raise
        raise_if_changed(local, name)
        if newest.path is None:
            raise _no_complete_state(newest.replay, name)
        if newest.is_rebuilt:
            size_bytes = newest.path.stat().st_size
            plain = replace(
                plain, path=newest.path, size_bytes=size_bytes, kind=_DATABASE, changed_at=member.changed_at
            )
        yield OpenBackup(plain, newest.replay, newest.is_rebuilt)


def _describe_directory(path: Path, local: LocalMember) -> UnwrappedFile:
    database = local.database
    facts = parse_backup_name(str(path.absolute()))
    if database is not None:
        facts = choose_name_facts(facts, parse_backup_name(str(database.absolute())))
    return UnwrappedFile(
        path=database or path,
        changed_at=local.modified_at(only_database=database is not None),
        size_bytes=database.stat().st_size if database is not None else 0,
        kind=_DATABASE,
        layers=(),
        name=facts,
        member=UnwrappedMember(local.log, database is not None, local.modified_at()),
    )


def raise_if_changed(local: LocalMember | None, name: str) -> None:
    if local is None or not local.has_changed():
        return
    raise SnapshotDamaged(
        "the member's files changed while they were being read, so etcd is probably running",
        subject=name,
        next_step=hint(
            "Stop etcd, and run the command again. If etcd responds, you can take a snapshot instead:",
            ShellCommand("etcd-dr snapshot save FILE"),
        ),
    )


def _not_a_data_directory(name: str) -> FileUnreadable:
    return FileUnreadable(
        "the path is a directory, but it contains neither member/snap/db nor member/wal",
        subject=name,
        next_step=hint(
            "Specify a snapshot file, or etcd's --data-dir. To find the backups in this directory, run:",
            ShellCommand(f"etcd-dr snapshot verify-external {shlex.quote(name)}"),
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
