"""Pins and deletes snapshots, and records who deleted each snapshot and why.

- Every object of a snapshot is checked for an object lock first. If any object is locked, nothing is deleted.
- The manifest is deleted before the other objects. A crash therefore leaves a folder without a manifest, which
  `sweep_uploads` cleans up. Deletion is idempotent.
- Legal holds and vendor-specific locks are detected only when a deletion fails. If the store rejects the deletion of
  the data, the manifest is written back so that the snapshot remains listed.
- A snapshot with an unreadable manifest can be deleted only by its full ID, and only if reading the manifest again
  confirms that it is corrupt. An unknown format version or a store error does not count as corruption.

Each deletion is documented in a removal record (`RemovedSnapshot`), which is stored as `removed/<snapshot id>.json`.

- The record is written before any object is deleted, so that a concurrent reader does not report the snapshot as
  vanished. If the snapshot cannot be deleted, the record is removed.
- If the store has no space for the record, the data is deleted first and the record is written last. The order changes
  because a deleted manifest could not be written back to a full store.
- If there is no signing key, an unsigned record is written, because the monthly report needs it. If trusted signers are
  configured, such a snapshot is reported as vanished until a user acknowledges the deletion.
- If the credentials allow deleting but not writing, the snapshot is deleted, and the failure to write the record is
  logged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import chain

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.catalog import Catalog, CheckedRemoval, PastVerification, RemovedSnapshot
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    EtcdDrError,
    Failure,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectLocked,
    ObjectMissing,
    SnapshotNotFound,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreUnreachable,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import ObjectStore, StoreEntry
from etcd_dr.workflows.archive import Archive, RecordReader
from etcd_dr.workflows.snapshots.folders import list_folders
from etcd_dr.workflows.snapshots.pin_records import is_pinned, remove_pin, write_pin

_REMOVAL_RECORD_RETENTION = timedelta(days=400)
"""The minimum lifetime of removal records, which is long enough to report on the same month of the previous year."""


def pin_snapshot(archive: Archive, snapshot_id: SnapshotId, pin: Pin, *, supersedes_locked: bool = False) -> None:
    """Protect a committed snapshot from pruning, replacing any existing pin.

    To detect a concurrent prune, the manifest is checked after the pin is written. If the manifest is missing, the pin
    is removed and SnapshotNotFound is raised. Conversely, pruning checks for a pin after deleting a manifest.

    Set `supersedes_locked` if the cluster has copies, so that a locked pin in one store cannot block the others.
    """
    _require_manifest(archive, snapshot_id)
    write_pin(archive, snapshot_id, pin, supersedes_locked=supersedes_locked)
    try:
        _require_manifest(archive, snapshot_id)
    except SnapshotNotFound:
        remove_pin(archive, snapshot_id, supersedes_locked=supersedes_locked)
        raise
    archive.emit("snapshot.pinned", snapshot_id=str(snapshot_id), reason=pin.reason)


def pin_in_stores(archives: Sequence[Archive], snapshot_id: SnapshotId, pin: Pin) -> dict[str, Failure]:
    """Pin the snapshot in each store, and return the failures. Raises the error if no store accepts the pin."""
    failures: dict[str, Failure] = {}
    for archive in archives:
        try:
            pin_snapshot(archive, snapshot_id, pin, supersedes_locked=True)
        except (StoreError, SnapshotNotFound) as error:
            failures[archive.name] = Failure.of(error)
            if len(failures) == len(archives):
                raise
    return failures


def unpin_snapshot(archive: Archive, snapshot_id: SnapshotId) -> bool:
    _require_manifest(archive, snapshot_id)
    was_pinned = is_pinned(archive, snapshot_id)
    if was_pinned:
        remove_pin(archive, snapshot_id, supersedes_locked=False)
        archive.emit("snapshot.unpinned", snapshot_id=str(snapshot_id))
    return was_pinned


def _require_manifest(archive: Archive, snapshot_id: SnapshotId) -> None:
    if archive.size_of(archive.layout.manifest(snapshot_id)) is None:
        raise _not_found_error("the snapshot does not exist or was just deleted", archive, snapshot_id)


def _not_found_error(message: str, archive: Archive, snapshot_id: SnapshotId) -> SnapshotNotFound:
    listing = f"etcd-dr snapshot list --cluster {archive.cluster}"
    return SnapshotNotFound(
        message, subject=str(snapshot_id), next_step=hint("List the available snapshots:", ShellCommand(listing))
    )


@dataclass(frozen=True, slots=True)
class DeletionLock:
    """An object lock that prevents a snapshot's deletion. `until` is None for a legal hold or an unknown expiry."""

    key: str
    until: datetime | None
    detail: str


@dataclass(frozen=True, slots=True)
class SnapshotDeletion:
    """The result of deleting a snapshot. `lock` is set if deletion was blocked."""

    snapshot_id: SnapshotId
    freed_bytes: int
    lock: DeletionLock | None = None

    @property
    def is_deleted(self) -> bool:
        return self.lock is None


def delete_snapshot(
    archive: Archive, snapshot: Snapshot, catalog: Catalog, *, force: bool, by: str = ""
) -> SnapshotDeletion:
    """Delete a snapshot, and record `by` as the user who requested the deletion.

    If `force` is set, the safety checks in `check_deletable` are skipped. Raises ObjectLocked if any of the snapshot's
    objects is locked.
    """
    if not force:
        check_deletable(archive, snapshot, catalog)
    removal = build_removal_record(snapshot, at=archive.context.clock.now(), by=by, reason="deleted on request")
    return _delete_on_request(archive, removal)


def check_deletable(archive: Archive, snapshot: Snapshot, catalog: Catalog) -> None:
    """Raise UsageError if deleting the snapshot requires `--force`."""
    if is_pinned(archive, snapshot.id):
        message = "the snapshot is pinned"
        if snapshot.pin:
            message += f" by {snapshot.pin.by}"
            if snapshot.pin.reason:
                message += f": {snapshot.pin.reason}"
        raise UsageError(
            message,
            subject=str(snapshot.id),
            next_step=hint(
                "Unpin the snapshot first:",
                ShellCommand(f"etcd-dr snapshot unpin --cluster {archive.cluster} {snapshot.id}"),
            ),
        )
    comparison = snapshot.summary.changes
    if comparison is not None and not comparison.agrees:
        raise UsageError(
            "this snapshot marks part of the change log as invalid. If you delete the snapshot, a recovery could "
            "apply the invalid changes",
            subject=str(snapshot.id),
            next_step="Wait for the retention policy to remove the snapshot together with that part of the change "
            "log. To delete the snapshot anyway, add --force.",
        )
    newest = catalog.newest_verified
    if newest is not None and newest.id == snapshot.id:
        raise UsageError(
            "this is the newest verified snapshot, which a recovery would use",
            subject=str(snapshot.id),
            next_step=hint(
                "Take a newer snapshot first:",
                ShellCommand(f"etcd-dr snapshot save --cluster {archive.cluster}"),
                "To delete this snapshot anyway, add --force.",
            ),
        )


def delete_broken(archive: Archive, snapshot_id: SnapshotId, *, force: bool, by: str = "") -> SnapshotDeletion:
    reason = f"deleted on request (broken: {check_broken(archive, snapshot_id, force=force)})"
    return _delete_on_request(archive, build_minimal_removal_record(archive, snapshot_id, by=by, reason=reason))


def check_broken(archive: Archive, snapshot_id: SnapshotId, *, force: bool) -> str:
    """Confirm that a snapshot's manifest is corrupt, and describe the problem.

    Raises UsageError if the manifest is valid, or if the snapshot is pinned and `force` is not set.
    """
    problem = _find_manifest_problem(archive, snapshot_id)
    if not problem:
        raise UsageError(
            "the snapshot is not broken: its manifest is readable",
            subject=str(snapshot_id),
            next_step=hint(
                "Delete the snapshot without --corrupt:",
                ShellCommand(f"etcd-dr snapshot delete --cluster {archive.cluster} {snapshot_id}"),
            ),
        )
    if not force and is_pinned(archive, snapshot_id):
        raise UsageError(
            "the snapshot has an unreadable manifest, but it is pinned",
            subject=str(snapshot_id),
            next_step="To delete the remaining objects despite the pin, add --force.",
        )
    return problem


def measure_folder_bytes(archive: Archive, snapshot_id: SnapshotId) -> int:
    """Return the total size of a snapshot's objects, without reading its manifest."""
    return sum(stored.size_bytes for stored in archive.store.list(archive.layout.folder(snapshot_id)))


def _find_manifest_problem(archive: Archive, snapshot_id: SnapshotId) -> str:
    key = archive.layout.manifest(snapshot_id)
    try:
        if archive.store.head(key).size_bytes > MAX_MANIFEST_BYTES:
            return "the manifest is too large"
        manifest = archive.read(Manifest, key).unverified
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid as error:
        return error.message
    except ObjectMissing as error:
        raise _not_found_error(
            "the snapshot has no manifest: its upload never completed, or it was deleted", archive, snapshot_id
        ) from error
    matches_location = manifest.snapshot_id == snapshot_id and manifest.cluster == archive.cluster
    return "" if matches_location else "the manifest belongs to another snapshot"


def _delete_on_request(archive: Archive, removal: RemovedSnapshot) -> SnapshotDeletion:
    deletion = delete_objects(archive, removal)
    lock = deletion.lock
    if lock is not None:
        raise ObjectLocked(
            f"{lock.detail}. Nothing was deleted",
            subject=archive.store.url(lock.key),
            next_step="Wait until the lock expires, or ask the store's administrator to remove the legal hold or "
            "the retention rule.",
            context={"locked_until": format_rfc3339_exact(lock.until) if lock.until else None},
        )
    archive.emit("snapshot.deleted", level="warning", snapshot_id=removal.id, reason=removal.reason)
    return deletion


class PinnedDuringDeletion(Exception):
    """A deletion was abandoned because of a new pin. The snapshot is intact."""


def delete_objects(archive: Archive, removal: RemovedSnapshot, *, spares_pinned: bool = False) -> SnapshotDeletion:
    """Delete a snapshot's objects. If `spares_pinned` is set, a concurrent pin raises PinnedDuringDeletion."""
    archive.require_single_store()
    store = archive.store
    snapshot_id = SnapshotId.parse(removal.id)
    object_sizes = {stored.key: stored.size_bytes for stored in store.list(archive.layout.folder(snapshot_id))}
    lock = find_lock(store, list(object_sizes), now=removal.removed_at)
    if lock is not None:
        return SnapshotDeletion(snapshot_id, 0, lock)

    manifest_key = archive.layout.manifest(snapshot_id)
    data_key = archive.layout.data(snapshot_id)
    manifest = _read_manifest(archive, manifest_key)
    if SignedRecord.of(manifest or b"").signature or archive.layout.attestation(snapshot_id) in object_sizes:
        _require_key(archive, snapshot_id)
    has_space = write_removal_record(archive, removal)

    def raise_if_pinned() -> None:
        if spares_pinned and is_pinned(archive, snapshot_id):
            raise PinnedDuringDeletion

    try:
        raise_if_pinned()
        if has_space:
            blocking_lock = _delete_manifest_and_data(store, manifest_key, data_key, manifest, raise_if_pinned)
        else:
            blocking_lock = _delete(store, data_key) or _delete(store, manifest_key)
    except StoreUnreachable:
        raise
    except (StoreError, PinnedDuringDeletion):
        _delete_removal_record(archive, snapshot_id)
        raise
    if blocking_lock is not None:
        _delete_removal_record(archive, snapshot_id)
        return SnapshotDeletion(snapshot_id, 0, blocking_lock)

    # Nothing depends on the remaining objects. If one cannot be deleted now, `sweep_uploads` retries later.
    for key in object_sizes:
        with suppress(StoreDenied):
            _delete(store, key)
    if not has_space:
        write_removal_record(archive, removal, is_last_try=True)
    return SnapshotDeletion(snapshot_id, sum(object_sizes.values()))


def _require_key(archive: Archive, snapshot_id: SnapshotId) -> None:
    """A machine without any key cannot tell which snapshots a restore accepts, and could delete the last of them."""
    signatures = archive.store.signatures
    if not signatures.are_required and not signatures.public_key:
        raise StoreDenied(
            "cannot delete a signed snapshot without a signing key, because it would be reported as missing",
            subject=str(snapshot_id),
            next_step="Specify your key with --identity FILE or --signing-key FILE. For the operator, see "
            "`etcd-dr docs runbooks/signatures`.",
        )


def find_lock(store: ObjectStore, keys: list[str], *, now: datetime) -> DeletionLock | None:
    """Return the object lock that expires last among the given objects, or None if no object is locked.

    Each object is queried separately, because store listings do not include lock information.
    """
    locks = []
    for key in keys:
        try:
            until = store.head(key).locked_until
        except ObjectMissing:
            continue
        if until is not None and until > now:
            locks.append(DeletionLock(key, until, f"the object is locked until {until:%Y-%m-%d %H:%M} UTC"))
    return max(locks, key=lambda lock: lock.until or now, default=None)


def _read_manifest(archive: Archive, key: str) -> bytes | None:
    """Read the raw manifest so that it can be restored if deleting the snapshot fails.

    Returns None if the manifest is missing or exceeds the size limit.
    """
    size_bytes = archive.size_of(key)
    if size_bytes is None or size_bytes > MAX_MANIFEST_BYTES:
        return None
    with suppress(ObjectMissing):
        return archive.store.get(key, limit_bytes=MAX_MANIFEST_BYTES)
    return None


def delete_committed_data(archive: Archive, record_key: str, data_key: str) -> DeletionLock | None:
    """Delete a record and the data that it commits. If the data cannot be deleted, the record is written back."""
    record = _read_manifest(archive, record_key)
    return _delete_manifest_and_data(archive.store, record_key, data_key, record, lambda: None)


def _delete_manifest_and_data(
    store: ObjectStore, manifest_key: str, data_key: str, manifest: bytes | None, raise_if_pinned: Callable[[], None]
) -> DeletionLock | None:
    blocking_lock = _delete(store, manifest_key)
    if blocking_lock is not None:
        return blocking_lock
    failure: Exception | None = None
    try:
        raise_if_pinned()  # Without a manifest, no further pin can succeed.
        blocking_lock = _delete(store, data_key)
    except StoreUnreachable:
        raise
    except (StoreError, PinnedDuringDeletion) as error:
        failure = error
    if (blocking_lock or failure) and manifest is not None:
        store.put(manifest_key, manifest, if_absent=True)
    if failure is not None:
        raise failure
    return blocking_lock


def _delete(store: ObjectStore, key: str) -> DeletionLock | None:
    try:
        store.delete(key)
    except ObjectLocked as error:
        return DeletionLock(key, error.until, error.message)
    return None


def build_removal_record(snapshot: Snapshot, *, at: datetime, by: str, reason: str) -> RemovedSnapshot:
    """Build a snapshot's removal record. Verification results are included only if the snapshot is trusted."""
    manifest = snapshot.manifest
    is_trusted = snapshot.signature.is_acceptable
    return RemovedSnapshot(
        id=manifest.id,
        cluster=manifest.cluster,
        taken_at=snapshot.taken_at,
        finished_at=snapshot.restorable_since,
        removed_at=at,
        removed_by=by,
        reason=reason,
        revision=manifest.database.revision,
        database_bytes=manifest.database.size_bytes,
        was_vouched_for=is_trusted,
        verifications=tuple(
            PastVerification(
                level=verification.level,
                result=verification.result,
                at=verification.at,
                rto_seconds=verification.drill.rto_seconds if verification.drill is not None else None,
            )
            for verification in (snapshot.newest_verifications.values() if is_trusted else ())
        ),
        lag_seconds=None if snapshot.lag is None else snapshot.lag.total_seconds(),
        recorded_after=manifest.changes.agreed_after if manifest.changes is not None and is_trusted else None,
        late=manifest.changes.late if manifest.changes is not None and is_trusted else (),
    )


def build_minimal_removal_record(archive: Archive, snapshot_id: SnapshotId, *, by: str, reason: str) -> RemovedSnapshot:
    return RemovedSnapshot(
        id=str(snapshot_id),
        cluster=archive.cluster,
        taken_at=snapshot_id.taken_at,
        finished_at=snapshot_id.taken_at,
        removed_at=archive.context.clock.now(),
        removed_by=by,
        reason=reason,
        revision=0,
        database_bytes=0,
        was_vouched_for=False,
    )


def write_removal_record(archive: Archive, removal: RemovedSnapshot, *, is_last_try: bool = False) -> bool:
    """Record a snapshot deletion. Return False if the caller should free space in the store and retry.

    Set `is_last_try` to log an out-of-space error instead of requesting a retry. Raises StoreUnreachable if the store
    cannot be reached. Other errors are logged and ignored.
    """
    signatures = archive.store.signatures
    failure = None
    try:
        archive.write(archive.layout.removal_record(SnapshotId.parse(removal.id)), removal)
    except StoreUnreachable:
        raise
    except EtcdDrError as error:
        if isinstance(error, StoreFull) and not is_last_try:
            return False
        failure = error
    if failure is None and (signatures.public_key or not signatures.are_required):
        return True
    archive.emit(
        "removal.not_recorded" if failure else "removal.not_signed",
        level="warning",
        snapshot_id=removal.id,
        error_code=failure.code if failure else None,
        reason=str(failure) if failure else "no signing key is configured, so the snapshot will be reported as missing",
    )
    return True


def _delete_removal_record(archive: Archive, snapshot_id: SnapshotId) -> None:
    """Discard a snapshot's removal record after a failed deletion.

    Store errors are ignored, because a leftover record is harmless while the snapshot still exists.
    """
    with suppress(StoreError):
        archive.store.delete(archive.layout.removal_record(snapshot_id))


def acknowledge_vanished(archive: Archive, snapshot_id: SnapshotId, *, by: str) -> None:
    """Record a missing snapshot as deleted, so that it is no longer reported as missing.

    A signing key is required, because an unsigned record would be ignored.
    """
    if not archive.store.signatures.public_key:
        raise UsageError(
            "cannot acknowledge the missing snapshot: no signing key is configured",
            subject=str(snapshot_id),
            next_step="Run the command on a machine that has the signing key, or specify the key with --signing-key "
            "FILE.",
        )
    removal = build_minimal_removal_record(archive, snapshot_id, by=by, reason="acknowledged as missing")
    archive.write(archive.layout.removal_record(snapshot_id), removal)
    archive.emit("snapshot.vanished_acknowledged", level="warning", snapshot_id=str(snapshot_id))


@dataclass(frozen=True, slots=True)
class ListedRemoval:
    snapshot_id: SnapshotId
    stored: StoreEntry

    @property
    def taken_at(self) -> datetime:
        return self.snapshot_id.taken_at


def list_removal_records(archive: Archive) -> list[ListedRemoval]:
    removals = []
    folder = archive.layout.removed
    for stored in archive.store.list(folder):
        with suppress(ValueError):
            removals.append(
                ListedRemoval(SnapshotId.parse(stored.key.removeprefix(folder).removesuffix(".json")), stored)
            )
    return removals


def read_removal_records(archive: Archive, listed: Iterable[ListedRemoval]) -> tuple[CheckedRemoval, ...]:
    records = RecordReader(archive)

    def read(removal: ListedRemoval) -> CheckedRemoval | None:
        try:
            loaded = records.read(removal.stored, RemovedSnapshot)
        except (ObjectMissing, ManifestInvalid):
            return None
        removed = loaded.unverified
        matches_location = (removed.id, removed.cluster) == (str(removal.snapshot_id), archive.cluster)
        return CheckedRemoval(removed, loaded.signature) if matches_location else None

    return tuple(removal for removal in records.read_all(read, list(listed)) if removal is not None)


def sweep_removal_records(archive: Archive) -> None:
    """Delete expired removal records. Raises StoreError if the records cannot be listed.

    A record is kept as long as any manifest references the deleted snapshot. Without the record, that snapshot would be
    reported as vanished. Locked records are left for a later run.
    """
    now = archive.context.clock.now()
    expired = [
        removal
        for removal in list_removal_records(archive)
        if now - removal.stored.modified_at > _REMOVAL_RECORD_RETENTION
    ]
    referenced_ids = _read_referenced_ids(archive) if expired else frozenset()
    for removal in expired:
        if str(removal.snapshot_id) not in referenced_ids:
            with suppress(StoreError):
                archive.store.delete(removal.stored.key)


def _read_referenced_ids(archive: Archive) -> frozenset[str]:
    records = RecordReader(archive)

    def read_references(stored: StoreEntry) -> list[str]:
        try:
            return [reference.id for reference in records.read(stored, Manifest).unverified.previous]
        except StoreUnreachable:
            raise
        except (StoreError, ManifestInvalid):
            return []

    manifests = [folder.manifest for folder in list_folders(archive)[0] if folder.manifest is not None]
    return frozenset(chain.from_iterable(records.read_all(read_references, manifests)))
