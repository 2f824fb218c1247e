"""Copies the undo records of `keys restore` and `keys undo` between stores.

`record.json` is copied last, because it commits a run. Runs are copied newest first. Each run lists its predecessors, so
`keys undo` rejects a partly copied job instead of reverting only a part of it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Generic, TypeVar

from etcd_dr.domain.copies.foreign import foreign_store_error
from etcd_dr.domain.keys.undo import UndoOutcome, UndoRecord
from etcd_dr.domain.layout import DATA_NAME, UNDO_OUTCOME_NAME, UNDO_RECORD_NAME
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    SnapshotDamaged,
)
from etcd_dr.workflows.archive import Archive, LoadedRecord
from etcd_dr.workflows.copies.objects import (
    ExpectedObject,
    SourceFailed,
    copy_object,
    from_any_source,
    is_intact,
    path_of,
    reading_source,
    replace_verified,
    reporting_problems,
)
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.ownership import copy_marker, read_sources, usable_sources
from etcd_dr.workflows.fallback import call_store, read_all_stores
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.undo_retention import find_expired_jobs
from etcd_dr.workflows.undo_folders import MAX_OUTCOME_BYTES, UndoFolder, list_undo_folders

_Record = TypeVar("_Record", UndoRecord, UndoOutcome)


def copy_undo_records(
    sources: Sequence[Archive], destination: CopyDestination, *, dry_run: bool = False
) -> CopyOutcome:
    """Copy the missing runs that have not expired in the destination. Raises the same errors as `copy_snapshots`."""
    outcome = CopyOutcome()
    archive = destination.archive
    listings = read_sources(usable_sources(sources, destination, outcome), list_undo_folders, outcome)
    offered = [folder for listing in listings for folder in listing.values()]
    present = list_undo_folders(archive) if offered else {}
    run_ids = {folder.id for folder in offered if _adds_to(folder, present.get(folder.id))}
    if run_ids:
        catalog = read_catalog(archive, with_hidden=False)
        run_ids.difference_update(*find_expired_jobs(archive, catalog, [*present.values(), *offered]))
        _RunCopier(destination, offered, present, outcome, dry_run).copy(run_ids)
    return outcome


def distribute_undo_job(archive: Archive, run_ids: Collection[str]) -> dict[str, EtcdDrError]:
    """Copy the job that this process is running to all stores, and return the errors by store name."""
    results = read_all_stores(archive, list_undo_folders, description="the undo records")
    errors = {result.archive.name: result.error for result in results if result.error is not None}
    listings = {result.archive.name: result.value or {} for result in results}
    folders = [listing[run_id] for listing in listings.values() for run_id in run_ids if run_id in listing]

    def copy_to(store: Archive) -> CopyOutcome:
        if store.availability.is_foreign:
            raise foreign_store_error(store.name, main_store=archive.name)
        outcome = CopyOutcome()
        present = listings[store.name]
        if offered := [folder for folder in folders if _adds_to(folder, present.get(folder.id))]:
            with reporting_problems(store, "cluster.json", outcome):
                copy_marker(offered[0].archive, store)
            _RunCopier(CopyDestination(store), offered, present, outcome).copy(run_ids)
        return outcome

    for store in archive.per_store:
        try:
            if store.name not in errors and (problems := call_store(store, copy_to).problems):
                errors[store.name] = problems[0].error
        except Cancelled:
            raise
        except EtcdDrError as error:
            errors[store.name] = error
    return errors


def _adds_to(offered: UndoFolder, present: UndoFolder | None) -> bool:
    """Return whether `offered` has an object that is missing from `present`, or that has another size there."""
    return present is None or not offered.sizes.items() <= present.sizes.items()


@dataclass(frozen=True, slots=True)
class _ValidRecord(Generic[_Record]):
    folder: UndoFolder
    name: str
    body: bytes
    record: _Record
    is_trusted: bool


@dataclass(frozen=True, slots=True)
class _RunCopier:
    destination: CopyDestination
    offered: Sequence[UndoFolder]
    present: dict[str, UndoFolder]
    outcome: CopyOutcome
    dry_run: bool = False

    def copy(self, run_ids: Collection[str]) -> None:
        archive = self.destination.archive
        for run_id in sorted(run_ids, reverse=True):
            target = self.present.get(run_id) or UndoFolder(archive, run_id)
            path = path_of(archive, target.key(""))
            with reporting_problems(archive, path, self.outcome):
                try:
                    self._copy_run([folder for folder in self.offered if folder.id == run_id], target)
                except SourceFailed as failure:
                    _explain_damage(failure.error, path)
                    raise

    def _copy_run(self, sources: Sequence[UndoFolder], target: UndoFolder) -> None:
        run = self._choose(UndoRecord, UNDO_RECORD_NAME, sources, target)
        if run is None:
            return
        self._copy_data(run.record, sources, target)
        try:
            result = self._choose(UndoOutcome, UNDO_OUTCOME_NAME, sources, target)
        except SourceFailed:
            self._write(run, target)  # A run can be undone without its result.
            raise
        if result is not None:
            self._write(result, target)
        self._write(run, target)

    def _choose(
        self, kind: type[_Record], name: str, sources: Sequence[UndoFolder], target: UndoFolder
    ) -> _ValidRecord[_Record] | None:
        """Return the first trusted instance of a record, or else the first valid instance. `target` comes first."""
        valid: list[_ValidRecord[_Record]] = []
        failure = None
        if name in target.sizes:
            try:
                valid.append(_read_record(target, kind, name))
            except ManifestVersionUnknown:
                return None
            except ManifestInvalid:
                pass  # The record is replaced if a source has a valid instance.
        for folder in sources:
            if name not in folder.sizes:
                continue
            try:
                with reading_source():
                    instance = _read_record(folder, kind, name)
            except SourceFailed as error:
                failure = error
                continue
            if instance.is_trusted or not self.destination.requires_trust:
                valid.append(instance)
        if failure is not None and not valid:
            raise failure
        return max(valid, key=lambda instance: instance.is_trusted, default=None)

    def _copy_data(self, record: UndoRecord, sources: Sequence[UndoFolder], target: UndoFolder) -> None:
        if target.is_committed and target.sizes.get(DATA_NAME) == record.stored_size_bytes:
            return
        archive = target.archive
        path = path_of(archive, target.key(DATA_NAME))
        expected = ExpectedObject(path, record.stored_digest, record.stored_size_bytes, f"undo record {record.id}")
        if not self.dry_run and not is_intact(archive, expected):
            copy = partial(copy_object, destination=archive, expected=expected)
            from_any_source([folder.archive for folder in sources], copy, self.outcome)
        self.outcome.size_bytes += expected.size_bytes
        if target.is_committed:
            self.outcome.repaired.append(path)

    def _write(self, instance: _ValidRecord[_Record], target: UndoFolder) -> None:
        if instance.folder is target:
            return
        if not self.dry_run:
            replace_verified(target.archive, path_of(target.archive, target.key(instance.name)), instance.body)
        self.outcome.records += 1


def _read_record(folder: UndoFolder, kind: type[_Record], name: str) -> _ValidRecord[_Record]:
    archive = folder.archive
    key = folder.key(name)
    body = archive.store.get(key, limit_bytes=MAX_OUTCOME_BYTES)
    loaded = LoadedRecord(archive, kind, key, body)
    if loaded.unverified.id != folder.id:
        raise ManifestInvalid("the record was copied from another location", subject=archive.store.url(key))
    return _ValidRecord(folder, name, body, loaded.unverified, loaded.signature.is_acceptable)


def _explain_damage(error: EtcdDrError, path: str) -> None:
    is_damage = isinstance(error, SnapshotDamaged | ManifestInvalid | ObjectMissing)
    if is_damage and not isinstance(error, ManifestVersionUnknown):
        error.next_step = (
            f"Damaged objects are not copied. If you do not need to undo this restore, delete {path} from each store."
        )
