"""Lists, authenticates and decodes the undo records in all of a cluster's stores."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar

from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo import UndoOutcome, UndoRecord
from etcd_dr.domain.keys.undo_data import UndoEntry, parse_undo_data
from etcd_dr.domain.keys.undo_jobs import UndoJob, UndoRun, group_jobs
from etcd_dr.domain.layout import UNDO_OUTCOME_NAME
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES
from etcd_dr.errors import (
    EtcdDrError,
    KeyNotFound,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    SnapshotDamaged,
    SnapshotNotVouched,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.workflows.archive import Archive, LoadedRecord, ParallelReader
from etcd_dr.workflows.fallback import read_all_stores, try_each_store
from etcd_dr.workflows.transfer import BLOCK_BYTES
from etcd_dr.workflows.undo_folders import MAX_OUTCOME_BYTES, list_undo_folders

_INVALID_RECORD_HINT = hint(
    "The old values may still be in etcd's history or in a backup. Specify a time before the restore:",
    ShellCommand("etcd-dr keys diff --prefix PREFIX --at TIME"),
)
_INVALID_OUTCOME_HINT = (
    "Delete this object from each store. The restore then counts as interrupted, and can still be undone."
)
_Record = TypeVar("_Record", UndoRecord, UndoOutcome)


@dataclass(frozen=True, slots=True)
class UndoCatalog:
    """The jobs, newest first, and the errors of unreadable records by ID."""

    jobs: tuple[UndoJob, ...] = ()
    unreadable: Mapping[str, EtcdDrError] = field(default_factory=dict)
    skipped_stores: tuple[str, ...] = ()

    def select(self, undo_id: str, *, trust_unsigned: Collection[str] = ()) -> UndoJob:
        """Return the job that includes a run. Raises an error unless all of its records are readable and trusted."""
        job = next((job for job in self.jobs if undo_id in job.run_ids), None)
        if job is None:
            raise self._missing_error(undo_id, "the undo record was not found")
        if missing := set(job.run_ids) - {run.record.id for run in job.runs}:
            raise self._missing_error(min(missing), "the undo record of an earlier run of this restore was not found")
        for run in job.runs:
            if run.outcome_error is not None:
                raise run.outcome_error
        untrusted = [run for run in job.runs if not run.signature.is_acceptable]
        if rejected := next((run for run in untrusted if run.record.id not in trust_unsigned), None):
            flags = " ".join(f"--trust-unsigned {run.record.id}" for run in untrusted)
            raise SnapshotNotVouched(
                f"the undo record has no trusted signature: {rejected.signature.summary}",
                subject=rejected.record.id,
                next_step=hint(
                    "Anyone with write access to the store could have forged it. If you know its origin, review the "
                    "changes:",
                    ShellCommand(f"etcd-dr keys undo {undo_id} {flags} --dry-run --show-values"),
                ),
            )
        return job

    def _missing_error(self, undo_id: str, message: str) -> EtcdDrError:
        if undo_id in self.unreadable:
            return self.unreadable[undo_id]
        if self.skipped_stores:
            message += f", but it may be in a store that cannot be read ({', '.join(self.skipped_stores)})"
        return KeyNotFound(
            message,
            subject=undo_id,
            next_step=hint(
                "The record may have been pruned, or may be in another store. To list the undo records, run:",
                ShellCommand("etcd-dr keys undo"),
            ),
        )


@dataclass(frozen=True, slots=True)
class _StoreUndoRecords:
    records: dict[str, LoadedRecord[UndoRecord] | EtcdDrError]
    outcomes: dict[str, LoadedRecord[UndoOutcome] | EtcdDrError]


def read_undo_catalog(archive: Archive) -> UndoCatalog:
    """Read the undo records. Raises StoreError if no store can be listed."""
    results = read_all_stores(archive, _read_store, description="the undo records")
    stores = [result.value for result in results if result.value is not None]
    outcomes = _merge([store.outcomes for store in stores])
    runs = []
    unreadable = {}
    for undo_id, loaded in _merge([store.records for store in stores]).items():
        outcome = outcomes.get(undo_id)
        if isinstance(loaded, EtcdDrError):
            unreadable[undo_id] = loaded
        elif isinstance(outcome, LoadedRecord):
            signature = outcome.signature if loaded.signature.is_acceptable else loaded.signature
            runs.append(UndoRun(loaded.unverified, outcome.unverified, signature))
        else:
            runs.append(UndoRun(loaded.unverified, None, loaded.signature, outcome_error=outcome))
    return UndoCatalog(group_jobs(runs), unreadable, tuple(result.archive.name for result in results if result.error))


def _merge(
    stores: list[dict[str, LoadedRecord[_Record] | EtcdDrError]],
) -> dict[str, LoadedRecord[_Record] | EtcdDrError]:
    """Choose the first trusted copy of each record, or else the first readable copy."""

    def rank(loaded: LoadedRecord[_Record] | EtcdDrError) -> int:
        return -1 if isinstance(loaded, EtcdDrError) else loaded.signature.is_acceptable

    merged: dict[str, LoadedRecord[_Record] | EtcdDrError] = {}
    for store in stores:
        for undo_id, loaded in store.items():
            if undo_id not in merged or rank(loaded) > rank(merged[undo_id]):
                merged[undo_id] = loaded
    return merged


def _read_store(store: Archive) -> _StoreUndoRecords:
    layout = store.layout
    folders = list_undo_folders(store).values()
    record_keys = {folder.id: layout.undo_record(folder.id) for folder in folders if folder.is_committed}
    outcome_keys = {
        folder.id: layout.undo_outcome(folder.id) for folder in folders if UNDO_OUTCOME_NAME in folder.sizes
    }
    return _StoreUndoRecords(
        _read_records(store, UndoRecord, record_keys, MAX_MANIFEST_BYTES),
        _read_records(store, UndoOutcome, outcome_keys, MAX_OUTCOME_BYTES),
    )


def _read_records(
    store: Archive, kind: type[_Record], keys: Mapping[str, str], limit_bytes: int
) -> dict[str, LoadedRecord[_Record] | EtcdDrError]:
    reader = ParallelReader(store.store)

    def read(undo_id: str) -> LoadedRecord[_Record] | EtcdDrError:
        key = keys[undo_id]
        try:
            loaded = reader.request(key, lambda: store.read(kind, key, limit_bytes=limit_bytes))
            _check_location(loaded.unverified, undo_id, url=store.store.url(key))
        except StoreUnreachable:
            raise
        except (StoreError, ManifestVersionUnknown) as error:
            return error
        except ManifestInvalid as error:
            error.next_step = (
                _INVALID_OUTCOME_HINT if key == store.layout.undo_outcome(undo_id) else _INVALID_RECORD_HINT
            )
            return error
        return loaded

    return dict(zip(keys, reader.read_all(read, list(keys)), strict=True))


def _check_location(record: UndoRecord | UndoOutcome, undo_id: str, *, url: str) -> None:
    if record.id != undo_id:
        raise ManifestInvalid("the record was copied from another location", subject=url)


def decode_key_range(record: UndoRecord, decoder: Decoder) -> KeyRange:
    """Return the range that a run wrote to. Raises IdentityMissing, DecryptionFailed or SnapshotDamaged."""
    prefix = bytearray()
    with _report_damage(record):
        decoder.decode(
            iter([base64.b64decode(record.key_range, validate=True)]),
            prefix.extend,
            stages=record.stages,
            subject=f"undo record {record.id}",
            limit_bytes=MAX_MANIFEST_BYTES,
        )
    return KeyRange(bytes(prefix), record.is_single_key)


@dataclass(frozen=True, slots=True)
class UndoData:
    """The decoded entries of one run. Iteration raises SnapshotDamaged if they are invalid."""

    record: UndoRecord
    key_range: KeyRange
    file: ScratchFile

    def __iter__(self) -> Iterator[UndoEntry]:
        with self.file.path.open("rb") as stream, _report_damage(self.record):
            yield from parse_undo_data(
                stream.read,
                size_bytes=self.file.path.stat().st_size,
                key_range=self.key_range,
                count=self.record.planned.total,
            )


@contextmanager
def open_undo_data(
    archive: Archive, record: UndoRecord, key_range: KeyRange, *, decoder: Decoder, scratch: ScratchSpace
) -> Iterator[UndoData]:
    """Download a run's data. The digest is checked before decoding, so that damage is not mistaken for a wrong key."""
    description = f"undo record {record.id}"
    with scratch.create(expected_bytes=record.plain_size_bytes) as plain:
        with scratch.create(expected_bytes=record.stored_size_bytes) as stored, _report_damage(record):
            try_each_store(archive, lambda store: _download(store, record, stored), description=description)
            blocks = (stored.read_at(offset, BLOCK_BYTES) for offset in range(0, record.stored_size_bytes, BLOCK_BYTES))
            decoder.decode(
                blocks, plain.append, stages=record.stages, subject=description, limit_bytes=record.plain_size_bytes
            )
        yield UndoData(record, key_range, plain)


def _download(store: Archive, record: UndoRecord, file: ScratchFile) -> None:
    file.clear()
    sha256 = hashlib.sha256()
    size_bytes = 0
    with store.store.read(store.layout.undo_data(record.id)) as chunks:
        for chunk in store.context.track_chunks(chunks, report_progress=False):
            sha256.update(chunk)
            size_bytes += len(chunk)
            if size_bytes > record.stored_size_bytes:
                break
            file.append(chunk)
    if (size_bytes, sha256.hexdigest()) != (record.stored_size_bytes, record.stored_digest.hex):
        raise SnapshotDamaged("the data does not match the size and checksum in the record")


@contextmanager
def _report_damage(record: UndoRecord) -> Iterator[None]:
    try:
        yield
    except (ValueError, SnapshotDamaged, ObjectMissing) as error:
        raise SnapshotDamaged(
            f"the undo record is damaged: {error.message if isinstance(error, EtcdDrError) else error}",
            subject=record.id,
            next_step=hint(
                "No key was changed. The old values may still be in etcd's history or in a backup:",
                ShellCommand(f"etcd-dr keys diff --prefix PREFIX --at-revision {record.revision}"),
            ),
        ) from error
