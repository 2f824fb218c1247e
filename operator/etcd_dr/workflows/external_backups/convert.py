"""Writes a member's data directory or a backup file as an ordinary snapshot file, without a store."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.external_backups.file_kind import FileFormat
from etcd_dr.domain.snapshots.stream import TRAILER_BYTES
from etcd_dr.domain.snapshots.verification import drill_disk_space_bytes
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import SnapshotDamaged, ToolFailed, ToolMissing, UsageError
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import FileSink, PartialFile, atomic_file
from etcd_dr.ports.programs import Restorer
from etcd_dr.workflows.external_backups.data_directory import BackupDependencies, open_backup, raise_if_changed
from etcd_dr.workflows.external_backups.unwrap import UnwrappedFile
from etcd_dr.workflows.snapshots.fetch import FetchedDatabase, write_snapshot_file
from etcd_dr.workflows.wal_replay.local_files import LocalMember, copy_database, find_local_member
from etcd_dr.workflows.wal_replay.member_state import StoredBase


class ConversionDependencies(BackupDependencies, Protocol):
    @property
    def restorer(self) -> Restorer: ...


@dataclass(frozen=True, slots=True)
class ConversionRequest:
    """`wal_dir` is etcd's --wal-dir, for a data directory that does not contain its WAL.

    `bases` are the stored snapshots that the WAL may continue.
    """

    source: Path
    destination: Path
    overwrite: bool = False
    bumps_revision: bool = False
    wal_dir: Path | None = None
    bases: Sequence[StoredBase] = ()


@dataclass(frozen=True, slots=True)
class ConvertedBackup:
    """`status` describes the data before any revision bump. `replay` is set for a member's data.

    `version` is that of the restore tool to use, or None if any recent one will do.
    """

    file: FetchedDatabase
    status: DatabaseStatus
    version: EtcdVersion | None
    replay: WalReplay | None


def convert_backup(
    request: ConversionRequest, *, files: FileSink, dependencies: ConversionDependencies
) -> ConvertedBackup:
    """Write the newest data of the source, followed by its checksum. A failure leaves no file."""
    member = find_local_member(request.source, wal_dir=request.wal_dir)
    _reject_source_as_destination(request, member)
    name = str(request.source)
    context = dependencies.context
    with (
        atomic_file(files, request.destination, overwrite=request.overwrite) as part,
        open_backup(
            request.source, name=name, bases=request.bases, wal_dir=request.wal_dir, dependencies=dependencies
        ) as backup,
    ):
        _reject_avoidable_loss(backup.replay, name)
        plain = backup.plain
        status = (backup.replay.status if backup.replay is not None else None) or _verify(plain, name, context)
        version = _server_version(status)
        if request.bumps_revision:
            file = _write_bumped(plain, part, request, version, dependencies)
        else:
            size_bytes = plain.size_bytes - (TRAILER_BYTES if plain.kind.format is FileFormat.SNAPSHOT else 0)
            written_bytes, digest = write_snapshot_file(plain.path, part, size_bytes=size_bytes, context=context)
            file = FetchedDatabase(request.destination, written_bytes, digest, status.current_revision)
        raise_if_changed(member, name)
    return ConvertedBackup(file, status, _restore_tool_version(version, dependencies), backup.replay)


def _reject_source_as_destination(request: ConversionRequest, member: LocalMember | None) -> None:
    destination = request.destination.resolve()
    directories = {path.parent.resolve() for path in member.files} if member is not None else set()
    if destination == request.source.resolve() or destination.parent in directories:
        raise UsageError(
            "the destination would replace or modify the original files",
            subject=str(request.destination),
            next_step="Specify a new file outside the member's directories.",
        )


def _reject_avoidable_loss(replay: WalReplay | None, name: str) -> None:
    if replay is not None and replay.can_be_retried and replay.remaining_writes:
        raise ToolFailed(
            f"the database lacks up to {format_count(replay.remaining_writes, 'write')} from the WAL, and "
            f"{problem_summary(replay.obstacle)}",
            subject=name,
            next_step=hint(
                problem_advice(replay.obstacle),
                "No file was written. To do without these writes, copy member/snap/db to another directory, and specify "
                "the copy.",
            ),
        )


def _verify(plain: UnwrappedFile, name: str, context: Context) -> DatabaseStatus:
    if plain.kind.format is FileFormat.TRUNCATED_DATABASE:
        raise SnapshotDamaged(f"the file is {plain.kind.description}", subject=name, next_step=plain.kind.advice)
    examination = boltdb.examine(plain.path, live_keys=False, check_trailer=True, stop=context.raise_if_cancelled)
    if (status := examination.intact_status) is not None:
        return status
    raise SnapshotDamaged(
        f"the database is damaged: {examination.problem}",
        subject=name,
        next_step=hint(
            "No file was written. Specify the member's complete data directory, including its WAL, or another backup. "
            "To read the keys in the intact pages, run:",
            ShellCommand("etcd-dr keys list --all --from FILE"),
        ),
    )


def _server_version(status: DatabaseStatus) -> EtcdVersion | None:
    """Return the cluster's version. A new cluster records the placeholder 3.0 until its members have agreed."""
    versions = (EtcdVersion.parse(text or "") for text in (status.storage_version, status.cluster_version))
    return next((version for version in versions if version and (version.major, version.minor) != (3, 0)), None)


def _restore_tool_version(server: EtcdVersion | None, dependencies: ConversionDependencies) -> EtcdVersion | None:
    """A database records only the minor version, which does not tell whether the tool can bump the revision."""
    try:
        return dependencies.restorer.version_for(server)
    except ToolMissing:
        return server if server is not None and not server.has_etcdutl else None


def _write_bumped(
    plain: UnwrappedFile,
    part: PartialFile,
    request: ConversionRequest,
    version: EtcdVersion | None,
    dependencies: ConversionDependencies,
) -> FetchedDatabase:
    from etcd_dr.workflows.snapshots.bump_revision import write_bumped  # noqa: PLC0415 - Loads numpy.

    dependencies.restorer.version_for(version, must_bump=True)
    with dependencies.directories.open(expected_bytes=drill_disk_space_bytes(plain.size_bytes)) as directory:
        copy = directory / "snapshot.db"
        copy_database(plain.path, dependencies.context, copy)
        return write_bumped(
            copy, part, request.destination, server=version, subject=str(request.source), dependencies=dependencies
        )
