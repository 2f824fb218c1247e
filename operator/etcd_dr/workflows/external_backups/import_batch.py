"""Imports several backup files in one run."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from etcd_dr.domain.external_backups.classification import NameMatch, match_name
from etcd_dr.domain.external_backups.delta_files import drop_superseded_deltas
from etcd_dr.domain.external_backups.member_entries import split_members
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile, with_utc_offsets
from etcd_dr.errors import EtcdDrError, FileUnreadable
from etcd_dr.workflows.external_backups.import_file import (
    NOT_A_SNAPSHOT,
    BackupImportDependencies,
    ImportOutcome,
    ImportRequest,
    foreign_objects,
    import_file,
    import_member,
    import_object,
)
from etcd_dr.workflows.external_backups.locations import find_hidden_keys, hidden_key_error
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import check_can_store


@dataclass(frozen=True, slots=True)
class ImportBatchOutcome:
    """The imported and the rejected files, each with its path or key."""

    imported: Sequence[tuple[str, ImportOutcome]]
    rejected: Sequence[tuple[str, EtcdDrError]]


def import_batch(
    paths: Sequence[Path], keys: Iterable[str], request: ImportRequest, *, dependencies: BackupImportDependencies
) -> ImportBatchOutcome:
    """Import local files and store objects. A key that ends with a slash is a prefix.

    For several files or a prefix, an invalid file is recorded as rejected and the remaining files are still imported.
    """
    archive = dependencies.archive
    check_can_store(dependencies)  # Report a problem that affects all files only once.
    imported: list[tuple[str, ImportOutcome]] = []
    rejected: list[tuple[str, EtcdDrError]] = []
    requests = _requests_by_file(request, _stat_files(paths))
    for file in map(Path, drop_superseded_deltas([str(path) for path in paths])):
        catalog = read_catalog(archive)
        try:
            outcome = import_file(file, requests.get(str(file), request), catalog, dependencies=dependencies)
            imported.append((str(file), outcome))
        except (*NOT_A_SNAPSHOT, FileUnreadable) as error:
            if len(paths) == 1:
                raise
            rejected.append((str(file), error))

    for key in keys:
        is_prefix = key.endswith("/")
        omitted: list[str] = []
        objects = (
            foreign_objects(archive.store, key, layout=archive.layout, on_omitted=omitted.append) if is_prefix else ()
        )
        members, files = split_members(
            ListedBackupFile(entry.key, entry.size_bytes, entry.modified_at) for entry in objects
        )
        # The key of a database also selects a `wal` that is outside the prefix.
        files += (member.database for member in members if member.database is not None and not member.wals)
        hidden = (name for name in find_hidden_keys(omitted, files) if match_name(name) is NameMatch.DATABASE_NAME)
        rejected += ((name, hidden_key_error(archive.store.url(name))) for name in hidden)
        requests = _requests_by_file(request, files)
        object_keys = drop_superseded_deltas([file.name for file in files]) if is_prefix else [key]
        for object_key in object_keys:
            catalog = read_catalog(archive)
            try:
                outcome = import_object(
                    object_key, requests.get(object_key, request), catalog, dependencies=dependencies
                )
                imported.append((object_key, outcome))
            except (*NOT_A_SNAPSHOT, FileUnreadable) as error:
                if object_key == key:
                    raise
                rejected.append((object_key, error))
        for member in (member for member in members if member.wals):
            try:
                outcome = import_member(member, request, read_catalog(archive), dependencies=dependencies)
                imported.append((member.name, outcome))
            except (*NOT_A_SNAPSHOT, FileUnreadable) as error:
                rejected.append((member.name, error))
    return ImportBatchOutcome(imported, rejected)


def _stat_files(files: Iterable[Path]) -> Iterator[ListedBackupFile]:
    for file in files:
        with suppress(OSError, ValueError):  # The import itself reports the error.
            file_stat = file.stat()
            yield ListedBackupFile(str(file), file_stat.st_size, datetime.fromtimestamp(file_stat.st_mtime, UTC))


def _requests_by_file(request: ImportRequest, files: Iterable[ListedBackupFile]) -> dict[str, ImportRequest]:
    """Return an import request for each file, keyed by file name.

    The files are compared to infer the time zone used in their names.
    """
    return {file.name: replace(request, utc_offset=file.utc_offset) for file in with_utc_offsets(files)}
