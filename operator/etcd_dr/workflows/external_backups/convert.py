"""Writes a member's data directory or a backup file as an ordinary snapshot file, without a store."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.external_backups.file_kind import FileFormat
from etcd_dr.domain.snapshots.stream import TRAILER_BYTES
from etcd_dr.domain.snapshots.verification import drill_disk_space_bytes
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import ToolMissing, UsageError
from etcd_dr.ports.files import FileSink, PartialFile, atomic_file
from etcd_dr.ports.programs import Restorer
from etcd_dr.workflows.external_backups.data_directory import (
    BackupDependencies,
    open_backup,
    raise_if_changed,
    reject_avoidable_loss,
    verify_backup,
)
from etcd_dr.workflows.external_backups.keys import describe_unused_keys
from etcd_dr.workflows.external_backups.locations import BackupPlace
from etcd_dr.workflows.external_backups.resolve import ResolvedBackup, resolve_backup
from etcd_dr.workflows.external_backups.survey import SearchOptions
from etcd_dr.workflows.external_backups.unwrap import UnwrappedFile
from etcd_dr.workflows.snapshots.fetch import FetchedDatabase, write_snapshot_file
from etcd_dr.workflows.wal_replay.local_files import copy_database
from etcd_dr.workflows.wal_replay.member_state import StoredBase


class ConversionDependencies(BackupDependencies, Protocol):
    @property
    def restorer(self) -> Restorer: ...


@dataclass(frozen=True, slots=True)
class ConversionRequest:
    """`wal_dir` is etcd's --wal-dir.

    `bases` are the stored snapshots that the WAL may continue.
    """

    source: Path | BackupPlace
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
    resolved: ResolvedBackup


def convert_backup(
    request: ConversionRequest, *, files: FileSink, dependencies: ConversionDependencies
) -> ConvertedBackup:
    """Write the newest data of the source, followed by its checksum. A failure leaves no file."""
    _reject_source_as_destination(request.destination, request.source)
    open_data = partial(open_backup, bases=request.bases, dependencies=dependencies)
    context = dependencies.context
    with (
        atomic_file(files, request.destination, overwrite=request.overwrite) as part,
        resolve_backup(request.source, SearchOptions(dependencies, open_data, request.wal_dir)) as found,
        open_data((resolved := found.accept(skip_damaged=True)).source) as backup,
    ):
        name = resolved.source.name
        _reject_source_as_destination(request.destination, Path(name))
        reject_avoidable_loss(backup.replay, name)
        plain = backup.plain
        status = verify_backup(backup, name, context)
        version = _server_version(status)
        if request.bumps_revision:
            file = _write_bumped(plain, part, request.destination, version, dependencies, name=name)
        else:
            size_bytes = plain.size_bytes - (TRAILER_BYTES if plain.kind.format is FileFormat.SNAPSHOT else 0)
            written_bytes, digest = write_snapshot_file(plain.path, part, size_bytes=size_bytes, context=context)
            file = FetchedDatabase(request.destination, written_bytes, digest, status.current_revision)
        raise_if_changed(resolved.source)
        warnings = (*resolved.warnings, *describe_unused_keys(request.source, resolved.source, dependencies))
    return ConvertedBackup(
        file, status, _restore_tool_version(version, dependencies), backup.replay, replace(resolved, warnings=warnings)
    )


def _reject_source_as_destination(destination: Path, source: Path | BackupPlace) -> None:
    """The path of `source` can continue inside an archive."""
    target = destination.resolve()
    is_source = isinstance(source, Path) and target in (source.resolve(), *source.resolve().parents)
    is_in_snap = target.parent.name == "snap" and os.path.lexists(target.with_name("db"))
    if (is_source and target.is_file()) or is_in_snap or any(target.parent.glob("*-*.wal")):
        raise UsageError(
            "the destination would replace or modify the original files",
            subject=str(destination),
            next_step="Specify a new file outside the member's directories.",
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
    destination: Path,
    version: EtcdVersion | None,
    dependencies: ConversionDependencies,
    *,
    name: str,
) -> FetchedDatabase:
    from etcd_dr.workflows.snapshots.bump_revision import write_bumped  # noqa: PLC0415 - Loads numpy.

    dependencies.restorer.version_for(version, must_bump=True)
    with dependencies.directories.open(expected_bytes=drill_disk_space_bytes(plain.size_bytes)) as directory:
        copy = directory / "snapshot.db"
        copy_database(plain.path, dependencies.context, copy)
        return write_bumped(copy, part, destination, server=version, subject=name, dependencies=dependencies)
