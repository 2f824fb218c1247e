"""Connects the delta snapshots of etcd-backup-restore to the search for a backup.

- The backup that a search has chosen is continued with the deltas in its location.
- The path of a delta stands for the state at its end, so that the user can accept a loss or choose a history.
- The path of a full snapshot stands for that file alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.backup_names import parse_backup_name
from etcd_dr.domain.external_backups.candidates import BackupCandidate, ExaminedBackup
from etcd_dr.domain.external_backups.delta_files import (
    DeltaFile,
    describe_later_deltas,
    find_bases,
    find_later_deltas,
    split_deltas,
)
from etcd_dr.domain.external_backups.file_kind import BackupContent
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.external_backups.unusable_files import UnusableFile
from etcd_dr.errors import EtcdDrError, FileUnreadable, StoreError, UnsupportedFormat
from etcd_dr.workflows.external_backups.contents import FILE_ERRORS
from etcd_dr.workflows.external_backups.data_directory import OpenBackup, verify_backup
from etcd_dr.workflows.external_backups.identify import identify_head, read_head
from etcd_dr.workflows.external_backups.sources import BackupLocation, BackupSource, Wrapping
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, describe_database, remove_layers


@dataclass(frozen=True, slots=True)
class ContinuedBackup:
    """A backup with the deltas that continue it. `summary` is empty if there are none.

    `written_at` is the time of the last file that was used, if it is known. `skipped` has the deltas that cannot be used
    and may have writes that `source` lacks.
    """

    source: BackupSource
    revision: int
    written_at: datetime | None
    summary: str = ""
    warnings: tuple[str, ...] = ()
    skipped: tuple[UnusableFile, ...] = ()

    def covers(self, file: UnusableFile) -> bool:
        """Return whether the deltas reach as far as an unusable backup that is later than their snapshot."""
        if not self.summary or self.written_at is None:
            return False
        revision = file.revision or parse_backup_name(file.candidate.path).last_revision
        if revision is None or revision > self.revision:
            return False
        return revision == self.revision or file.candidate.taken_at <= self.written_at  # Or else it may be a rollback.


@contextmanager
def continue_chosen(
    source: BackupSource,
    chosen: ExaminedBackup,
    found: Sequence[tuple[BackupLocation, Sequence[DeltaFile]]],
    *,
    dependencies: UnwrapDependencies,
) -> Iterator[ContinuedBackup]:
    """Continue the verified result of a search with the deltas that it has found in each location."""
    continued = ContinuedBackup(source, chosen.revision, chosen.data_time)
    others = []
    with ExitStack() as stack:
        for location, deltas in found:
            if location is source.location and source.member is None:
                continued = stack.enter_context(_continue(continued, location, deltas, dependencies=dependencies))
            else:
                others.append((location, deltas))
        unapplied = (file for location, deltas in others for file in _find_unapplied(location, deltas, continued))
        yield replace(continued, skipped=(*continued.skipped, *unapplied))


@contextmanager
def _continue(
    backup: ContinuedBackup,
    location: BackupLocation,
    deltas: Sequence[DeltaFile],
    *,
    until: DeltaFile | None = None,
    dependencies: UnwrapDependencies,
) -> Iterator[ContinuedBackup]:
    from etcd_dr.workflows.external_backups.deltas import DeltaBase, apply_deltas  # noqa: PLC0415 - Loads numpy.

    source = backup.source
    base = DeltaBase(source.path, source.file_name, backup.written_at)
    with apply_deltas(base, deltas, location, until=until, dependencies=dependencies) as outcome:
        skipped = tuple(_unusable(location, rejected.delta, rejected.error) for rejected in outcome.rejected)
        if (applied := outcome.applied) is None:
            yield replace(backup, skipped=skipped)
            return
        facts = replace(parse_backup_name(applied.last.name), taken_at=applied.taken_at, unusable_reason="", advice="")
        built = replace(
            source,
            path=applied.path,
            name=location.name_of(applied.last.name),
            wrapping=Wrapping(is_streamable=False, changed_at=applied.taken_at, name=facts),
        )
        written_at = max(applied.last.written_at, base.taken_at or applied.taken_at)
        yield ContinuedBackup(built, applied.revision, written_at, applied.summary, applied.warnings, skipped)


@contextmanager
def open_delta(
    location: BackupLocation, name: str, *, limit_bytes: int, dependencies: UnwrapDependencies
) -> Iterator[tuple[BackupSource, ContinuedBackup]]:
    """Yield the newest full snapshot that leads to a delta, and the state at the end of that delta."""
    deltas, others = split_deltas(location.listing.files)
    last = next((delta for delta in deltas if delta.name == name), None)
    if last is None:
        raise FileUnreadable(
            "the delta snapshot does not exist", subject=location.name_of(name), next_step="Specify its directory."
        )
    if last.parts == (name,) and _is_database(location, name, dependencies):  # The name is misleading.
        with remove_layers(location.open(name), dependencies=dependencies, limit_bytes=limit_bytes) as (source, _):
            yield source, ContinuedBackup(source, last.last_revision, last.written_at)
        return
    errors: list[EtcdDrError] = []
    for base_name in find_bases(last, (file.name for file in others)):
        with ExitStack() as stack:
            try:
                base, _ = stack.enter_context(
                    remove_layers(location.open(base_name), dependencies=dependencies, limit_bytes=limit_bytes)
                )
                plain = describe_database(base)
                status = verify_backup(OpenBackup(plain), base.name, dependencies.context)
                full = ContinuedBackup(base, status.current_revision, plain.name.taken_at)
                continued = stack.enter_context(
                    _continue(full, location, deltas, until=last, dependencies=dependencies)
                )
            except FILE_ERRORS as error:
                errors.append(error)
                continue
            problems = [file.error for file in continued.skipped]
            if not problems and continued.revision >= last.last_revision:
                yield base, continued
                return
            errors += problems
    raise errors[0] if errors else no_full_snapshot_error(location.name_of(name))


def _is_database(location: BackupLocation, name: str, dependencies: UnwrapDependencies) -> bool:
    with suppress(*FILE_ERRORS), location.read(name) as chunks:
        return identify_head(read_head(chunks), dependencies=dependencies) is BackupContent.DATABASE
    return False


def no_full_snapshot_error(name: str) -> UnsupportedFormat:
    return UnsupportedFormat(
        "a delta snapshot of etcd-backup-restore contains only changes, and no full snapshot precedes it",
        subject=name,
        next_step="Copy the preceding Full-… file and all Incr-… files after it into one directory, and specify that "
        "directory.",
    )


def _find_unapplied(
    location: BackupLocation, deltas: Sequence[DeltaFile], backup: ContinuedBackup
) -> list[UnusableFile]:
    """Return the newest delta that may have later data than a backup to which it cannot be applied, if there is one."""
    later = find_later_deltas(deltas, revision=backup.revision, taken_at=backup.written_at)
    if not later:
        return []
    newest = max(later, key=lambda delta: (delta.written_at, delta.last_revision))
    error = UnsupportedFormat(
        "a delta snapshot can be applied only to a snapshot file in the same directory tree or archive",
        subject=location.name_of(newest.name),
        next_step="Specify this file to apply it to the Full-… file next to it. If there is none, copy the snapshot "
        "and the Incr-… files into one directory.",
    )
    return [_unusable(location, newest, error)]


def describe_ignored_deltas(location: BackupLocation, name: str) -> tuple[str, ...]:
    """Return a warning if deltas continue the full snapshot that the user specified."""
    with suppress(FileUnreadable, StoreError):  # The user may be allowed to read only this file.
        if warning := describe_later_deltas(name, split_deltas(location.listing.files)[0]):
            return (warning,)
    return ()


def _unusable(location: BackupLocation, delta: DeltaFile, error: EtcdDrError) -> UnusableFile:
    candidate = BackupCandidate.of(ListedBackupFile(delta.name, 0, delta.written_at))
    return UnusableFile(location.name_of(delta.name), candidate, BackupContent.DATABASE, error)
