"""Opens a member's data directory in any location, with the WAL that continues it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cache
from pathlib import Path
from posixpath import basename, join

from etcd_dr.domain.external_backups.member_entries import MemberEntries
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import FileUnreadable, SnapshotDamaged, UnsupportedFormat
from etcd_dr.workflows.external_backups.archives import BackupArchive
from etcd_dr.workflows.external_backups.locations import BackupDirectory
from etcd_dr.workflows.external_backups.sources import BackupLocation, BackupSource, MemberData, Wrapping
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, choose_name_facts, parse_source_name
from etcd_dr.workflows.wal_replay.local_files import LocalMember, list_wal_files, read_chunks, read_local_log
from etcd_dr.workflows.wal_replay.member_log import MemberLog
from etcd_dr.workflows.wal_replay.wal_choice import WalDirectory, choose_wal


@contextmanager
def open_member(
    location: BackupLocation,
    entries: MemberEntries,
    *,
    wal_dir: Path | None,
    limit_bytes: int,
    dependencies: UnwrapDependencies,
) -> Iterator[BackupSource]:
    """`wal_dir` is etcd's --wal-dir, which can also be the path of a directory in the location."""
    name = location.name_of(entries.name)
    _check_size(entries, name, limit_bytes)
    with ExitStack() as stack:
        if entries.database is not None:
            source = stack.enter_context(location.open(entries.database.name))
        else:
            empty = stack.enter_context(dependencies.scratch.create(expected_bytes=0))
            wrapping = location.source.wrapping if isinstance(location, BackupArchive) else Wrapping()
            source = BackupSource(empty.path, name, replace(wrapping, changed_at=entries.modified_at), None, location)
        database = source.path if entries.database is not None else None

        read = _file_reader(location, stack)
        directories = [
            _mark_specified(WalDirectory.of(location.name_of(folder), files, read), wal_dir)
            for folder, files in entries.wals.items()
        ]
        warnings = []
        specified = None
        if wal_dir is not None and not any(directory.is_specified for directory in directories):
            if (specified := _specified_wal(wal_dir)) is not None:
                directories.append(specified)
            else:
                warnings.append(f"ETCD_WAL_DIR has no WAL files: {escape_unprintable(str(wal_dir))}")
        wal = None
        if directories:
            wal, other_wals = choose_wal(directories, database, subject=name)
            warnings += other_wals

        wal_log = wal.log if wal is not None else MemberLog((), lambda _: ())
        raft_snapshots = [basename(file.name) for file in entries.raft_snapshots]
        is_wal_specified = any(directory.is_specified for directory in directories)
        may_have_leftover_wal = list(entries.wals) == [join(entries.name, "wal")] and not is_wal_specified
        is_dated_by_wal = wal is specified or may_have_leftover_wal
        local = None
        if isinstance(location, BackupDirectory):
            local = LocalMember.record(database, Path(wal.name) if wal is not None else None)
        member = MemberData(
            log=replace(wal_log, file_names=[*raft_snapshots, *wal_log.file_names]),
            has_database=database is not None,
            changed_at=wal.modified_at if wal is not None and is_dated_by_wal else entries.modified_at,
            wal_name=wal.name if wal is not None and wal is not specified else "",
            local=local,
            warnings=tuple(warnings),
            may_have_leftover_wal=may_have_leftover_wal,
        )
        directory = location.name if entries.name in ("", "member") else name
        facts = source.wrapping.name or choose_name_facts(parse_source_name(directory), parse_source_name(source.name))
        yield replace(
            source, name=name, file_name=entries.name, wrapping=replace(source.wrapping, name=facts), member=member
        )


def _check_size(entries: MemberEntries, name: str, limit_bytes: int) -> None:
    size_bytes = sum(file.size_bytes for files in entries.wals.values() for file in files)
    size_bytes += entries.database.size_bytes if entries.database is not None else 0
    if size_bytes > limit_bytes:
        raise SnapshotDamaged(
            f"the member's files have {size_bytes} bytes, which exceeds the limit of {limit_bytes} bytes",
            subject=name,
            next_step="Do not trust these files. An etcd database is a few GB at most.",
            context={"limit_bytes": limit_bytes},
        )


def _file_reader(location: BackupLocation, stack: ExitStack) -> Callable[[ListedBackupFile], Iterator[bytes]]:
    """Return a function that yields a WAL file. A replay reads a file several times, but downloads it only once."""
    download = cache(lambda name: stack.enter_context(location.open(name)).path)

    def read(file: ListedBackupFile) -> Iterator[bytes]:
        if location.is_remote:
            yield from read_chunks(download(file.name))
            return
        try:
            with location.read(file.name) as chunks:
                yield from chunks
        except (SnapshotDamaged, UnsupportedFormat) as error:
            raise FileUnreadable(error.message, subject=error.subject, next_step=error.next_step) from error

    return read


def _mark_specified(directory: WalDirectory, wal_dir: Path | None) -> WalDirectory:
    return replace(directory, is_specified=wal_dir is not None and Path(directory.name).resolve() == wal_dir.resolve())


def _specified_wal(wal_dir: Path) -> WalDirectory | None:
    if not list_wal_files(wal_dir):
        return None
    modified_at = LocalMember.record(None, wal_dir).modified_at
    return WalDirectory(str(wal_dir), read_local_log(wal_dir), modified_at, is_specified=True)
