"""Imports a backup into a temporary store, so that a restore or a drill can treat it like any other snapshot.

The import differs from `snapshot import` in three ways. It includes the control plane's keys if the backup has them. An
unknown time does not stop it, because the plan reports the loss as unknown. And it never omits writes from a WAL that
another attempt could apply.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from pathlib import Path

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.external_backups.imported_time import ImportedTime, ImportTimeEvidence, determine_imported_time
from etcd_dr.domain.external_backups.key_directory import BackupKeys
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, server_from_path
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import SPECIFIED_LABEL
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import TimeUnknown
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.workflows.control_plane_files import store_control_plane_files
from etcd_dr.workflows.external_backups.data_directory import open_backup, reject_avoidable_loss
from etcd_dr.workflows.external_backups.import_file import (
    BOOTSTRAP_LABEL,
    BackupImportDependencies,
    FileImport,
    ImportRequest,
)
from etcd_dr.workflows.external_backups.keys import read_keys
from etcd_dr.workflows.external_backups.locations import BackupPlace
from etcd_dr.workflows.external_backups.resolve import ResolvedBackup, resolve_backup
from etcd_dr.workflows.external_backups.survey import SearchOptions
from etcd_dr.workflows.transfer import StoredCopy
from etcd_dr.workflows.wal_replay.newest_database import describe_replay


@dataclass(frozen=True, slots=True)
class ImportedBackup:
    """A backup in a temporary store. `warnings` includes those of `resolved`.

    `replay` is set if the backup is a member's data. So is `member_id`, if the caller compares several members.
    """

    snapshot: Snapshot
    resolved: ResolvedBackup
    keys: BackupKeys | None
    warnings: tuple[str, ...]
    doubtful_keys: int
    replay: WalReplay | None = None
    member_id: int | None = None


def import_temporarily(
    place: Path | BackupPlace,
    request: ImportRequest,
    *,
    dependencies: BackupImportDependencies,
    keys: BackupKeys | None = None,
    peers: Mapping[int, WalPosition] | None = None,
) -> ImportedBackup:
    """Choose, verify and import a backup. The store of `dependencies` must be empty. For `peers`, see `open_backup`.

    `keys` replace any that are stored with the backup. The caller must report the newer files that could not be used,
    which are in `resolved.unusable`.
    """
    open_data = partial(open_backup, dependencies=dependencies, peers=peers)
    options = SearchOptions(dependencies, open_data, request.wal_dir)
    with resolve_backup(place, options) as resolved, open_data(resolved.source) as backup:
        source = resolved.source
        reject_avoidable_loss(backup.replay, source.name)
        member_id = (
            source.member.log.open().layout().member_id if source.member is not None and peers is not None else None
        )
        keys = keys or read_keys(place, source, dependencies)
        outcome = _TemporaryImport(
            source.name,
            shlex.quote(source.name),
            backup.plain.changed_at,
            backup.plain,
            replace(request, is_rebuilt=backup.is_rebuilt, labels={SPECIFIED_LABEL: "true"}),
            Catalog(dependencies.archive.cluster, ()),
            dependencies,
            keys=keys,
        ).run()
    replay_warnings = describe_replay(backup.replay) if backup.replay is not None else ()
    warnings = (*resolved.warnings, *replay_warnings, *outcome.warnings)
    doubtful_keys = backup.replay.doubtful_keys if backup.replay is not None else 0
    return ImportedBackup(outcome.snapshot, resolved, keys, warnings, doubtful_keys, backup.replay, member_id)


@dataclass(slots=True)
class _TemporaryImport(FileImport):
    keys: BackupKeys | None = None

    def resolve_time(self, clues: ImportTimeEvidence, *, now: datetime) -> ImportedTime:
        try:
            time = determine_imported_time(clues, self.catalog, now=now)
        except TimeUnknown:
            time = ImportedTime(min(clues.modified_at, now), "file")
        # The plan explains any time that it cannot rely on.
        return replace(time, warnings=()) if time.origin != "present" else time

    def build_manifest(
        self, snapshot_id: SnapshotId, time: ImportedTime, status: DatabaseStatus, copy: StoredCopy, *, seconds: float
    ) -> Manifest:
        manifest = FileImport.build_manifest(self, snapshot_id, time, status, copy, seconds=seconds)
        if self._has_misleading_name(manifest):
            manifest = manifest.replace(source=manifest.source.replace(platform="etcd"))
        if self.keys is None or not self.keys.files:
            return manifest
        files = store_control_plane_files(
            self.dependencies.archive,
            snapshot_id,
            GatheredFiles(self.keys.files, ()),
            encoder=self.dependencies.encoder,
        )
        return manifest.replace(control_plane_files=files)

    def _has_misleading_name(self, manifest: Manifest) -> bool:
        """A script that appends `date +%s` can produce the file names of k3s, which etcd-dr does not restore."""
        programs = {distribution.program for distribution in DISTRIBUTIONS if distribution.token}
        is_confirmed = BOOTSTRAP_LABEL in manifest.labels or server_from_path(self.name) is not None
        return manifest.source.platform in programs and not is_confirmed
