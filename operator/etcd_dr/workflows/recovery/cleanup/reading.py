"""Reads old data as a restore from its path would, and samples its records."""

from __future__ import annotations

from functools import partial
from itertools import islice
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.nodes.old_files import OldFiles
from etcd_dr.domain.recovery.cleanup import DataSample
from etcd_dr.errors import LocalStorageFull, SnapshotDamaged
from etcd_dr.hints import problem_summary
from etcd_dr.ports.control_plane import Node
from etcd_dr.workflows.external_backups.data_directory import (
    BackupDependencies,
    open_backup,
    reject_avoidable_loss,
    verify_backup,
)
from etcd_dr.workflows.external_backups.resolve import resolve_backup
from etcd_dr.workflows.external_backups.survey import SearchOptions

NODE_TIMEOUT_SECONDS = 120.0
_NEWEST_RECORDS = 24
_OLDEST_RECORDS = 8


def sample_old_data(files: OldFiles, node: Node | None, dependencies: BackupDependencies) -> DataSample:
    """Sample the data on a node, or on this machine if `node` is None. Raises an error unless all of it is readable."""
    if node is None:
        return _sample_path(Path(files.paths[0]), dependencies)
    with dependencies.directories.open(expected_bytes=files.size_bytes) as directory:
        archive = directory / "old-data.tar"
        try:
            with archive.open("xb") as file:
                node.export_old_files(files, file.write, deadline=NODE_TIMEOUT_SECONDS)
        except OSError as error:
            raise LocalStorageFull(
                f"cannot write a temporary copy: {error.strerror}", subject=str(directory)
            ) from error
        return _sample_path(archive, dependencies)


def _sample_path(path: Path, dependencies: BackupDependencies) -> DataSample:
    open_data = partial(open_backup, dependencies=dependencies)
    with (
        resolve_backup(path, SearchOptions(dependencies, open_data)) as resolved,
        open_data(resolved.accept(skip_damaged=False).source) as backup,
    ):
        replay = backup.replay
        reject_avoidable_loss(replay, path.name)
        if replay is not None and (replay.wal.problem or replay.remaining_writes or replay.doubts):
            problem = replay.wal.problem or replay.obstacle or next(iter(replay.doubts), "the WAL has later writes")
            raise SnapshotDamaged(f"some of its writes cannot be read: {problem_summary(problem)}")
        verify_backup(backup, path.name, dependencies.context)
        database = backup.plain.path
        # A revision bump leaves a record without a value, which is not a write.
        newest = ((key, value) for key, value in boltdb.newest_records(database) if value)
        oldest = ((key, value) for key, value in boltdb.iter_records(database, b"key") if value)
        records = dict(islice(newest, _NEWEST_RECORDS)) | dict(islice(oldest, _OLDEST_RECORDS))
        status = boltdb.examine(database, with_hash_kv=True, live_keys=False).status
        return DataSample(records, status.hash_kv if status is not None else None)
