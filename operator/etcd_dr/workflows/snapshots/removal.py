"""Pin snapshots, and delete them: of each one that goes, a line stays that says who removed it, and why.

- The manifest is deleted first, so that the snapshot stops being one, then its data, proofs and pin. What a crash
  leaves behind has no manifest, and the sweep removes it (retention.py). Deleting twice is success.
- Before anything is deleted every object is asked for its retention. A snapshot of which any part is locked stays
  whole and listed.
- A legal hold shows only when a deletion is refused, and so do the locks of stores that have their own kind. When the
  data refuses after the manifest went, for whatever reason, the manifest is written again: data that stays must not
  become an orphan that no list shows.
- A snapshot whose manifest cannot be read is deleted only by its whole id, and only where the manifest, read again now,
  is broken beyond reading. A manifest that another version of etcd-dr wrote is not broken, and one that the store did
  not give back may be whole: both stay.

The line is `removed/<snapshot id>.json` (domain/snapshots/catalogue.py).

- It is written before the first object goes, so that nobody who reads the store in between takes the snapshot for
  vanished; and taken back where a lock or the store keeps the snapshot.
- Where a full store has no room for it, it would have none for the manifest either: then the data go first, and the
  line is written once the snapshot is gone.
- Without a key it is written all the same, for the report of that month. It proves nothing then: where signers are
  trusted by name, the snapshot counts as vanished, until a person says that this is known.
- Rights that only delete do not keep anything from being removed: an event says that there is no line.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import chain

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalogue import Catalogue, PastProof, RemovalLine, RemovedSnapshot
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import (
    EtcdDrError,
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

_LINES_KEPT_FOR = timedelta(days=400)
"""How long lines are kept at least: a report of the same month a year ago can still be made."""


def pin_snapshot(archive: Archive, snapshot_id: SnapshotId, pin: Pin) -> None:
    """Keep a committed snapshot from retention; an earlier pin is replaced.

    The manifest is looked for after the pin was written, because retention reads the pin before it deletes the
    manifest: the second of the two notices the first. Raises SnapshotNotFound when it is gone; then no pin stays
    behind.
    """
    key = archive.layout.pin(snapshot_id)
    _need_manifest(archive, snapshot_id)
    archive.write(key, pin)
    try:
        _need_manifest(archive, snapshot_id)
    except SnapshotNotFound:
        archive.store.delete(key)
        raise
    archive.emit("snapshot.pinned", snapshot_id=str(snapshot_id), reason=pin.reason)


def unpin_snapshot(archive: Archive, snapshot_id: SnapshotId) -> bool:
    """Take the pin away and return whether there was one. Raises SnapshotNotFound, ObjectLocked."""
    _need_manifest(archive, snapshot_id)
    was_pinned = is_pinned(archive, snapshot_id)
    if was_pinned:
        archive.store.delete(archive.layout.pin(snapshot_id))
        archive.emit("snapshot.unpinned", snapshot_id=str(snapshot_id))
    return was_pinned


def is_pinned(archive: Archive, snapshot_id: SnapshotId) -> bool:
    """Tell whether a pin is in the store now. What it says does not matter: one that does not parse is a pin."""
    return archive.size_of(archive.layout.pin(snapshot_id)) is not None


def _need_manifest(archive: Archive, snapshot_id: SnapshotId) -> None:
    if archive.size_of(archive.layout.manifest(snapshot_id)) is None:
        raise _not_found("the snapshot does not exist or was just deleted", archive, snapshot_id)


def _not_found(what: str, archive: Archive, snapshot_id: SnapshotId) -> SnapshotNotFound:
    listing = f"etcd-dr snapshot list --cluster {archive.cluster}"
    return SnapshotNotFound(
        what, subject=str(snapshot_id), next_step=hint("List the available snapshots:", ShellCommand(listing))
    )


@dataclass(frozen=True, slots=True)
class Lock:
    """Why a snapshot could not be deleted. `until` is None for a legal hold, or where the store does not tell."""

    key: str
    until: datetime | None
    detail: str


@dataclass(frozen=True, slots=True)
class SnapshotDeletion:
    """What became of one snapshot: deleted, or kept whole by a lock."""

    snapshot_id: SnapshotId
    freed_bytes: int
    lock: Lock | None = None

    @property
    def is_deleted(self) -> bool:
        return self.lock is None


def delete_snapshot(
    archive: Archive, snapshot: Snapshot, catalogue: Catalogue, *, force: bool, by: str = ""
) -> SnapshotDeletion:
    """Delete one snapshot that a person named; `by` is who did.

    Raises UsageError for a pinned one and for the newest proven one, unless `force`; ObjectLocked when the store's
    retention forbids it, and then nothing was deleted.
    """
    if not force:
        check_deletable(archive, snapshot, catalogue)
    line = line_of(snapshot, at=archive.context.clock.now(), by=by, reason="deleted on request")
    return _delete_on_request(archive, line)


def check_deletable(archive: Archive, snapshot: Snapshot, catalogue: Catalogue) -> None:
    """Raise UsageError for a pinned snapshot, the newest proven one, and one that shows the log of changes to be wrong:
    these need `force`."""
    if is_pinned(archive, snapshot.id):
        by = f" by {snapshot.pin.by}" if snapshot.pin else ""
        by += f": {snapshot.pin.reason}" if snapshot.pin and snapshot.pin.reason else ""
        raise UsageError(
            f"the snapshot is pinned{by}",
            subject=str(snapshot.id),
            next_step=hint(
                "Unpin the snapshot first:",
                ShellCommand(f"etcd-dr snapshot unpin --cluster {archive.cluster} {snapshot.id}"),
            ),
        )
    compared = snapshot.summary.changes
    if compared is not None and not compared.agrees:
        raise UsageError(
            "this snapshot marks part of the change log as invalid. If you delete the snapshot, a recovery could "
            "apply the invalid changes",
            subject=str(snapshot.id),
            next_step="Wait for the retention policy to remove the snapshot together with that part of the change "
            "log. To delete the snapshot anyway, add --force.",
        )
    newest = catalogue.newest_proven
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
    """Delete every object of the snapshot, after `check_broken`. Raises ObjectLocked, and then nothing was deleted."""
    reason = f"deleted on request (broken: {check_broken(archive, snapshot_id, force=force)})"
    return _delete_on_request(archive, bare_line(archive, snapshot_id, by=by, reason=reason))


def check_broken(archive: Archive, snapshot_id: SnapshotId, *, force: bool) -> str:
    """Return what is wrong with the manifest, for a person.

    Raises UsageError where it can be read, and for a pinned one unless `force`; ManifestVersionUnknown for another
    version's; SnapshotNotFound where there is none; StoreError when the store does not give it back.
    """
    fault = _fault(archive, snapshot_id)
    if not fault:
        raise UsageError(
            "the snapshot is not broken: its manifest is readable",
            subject=str(snapshot_id),
            next_step=hint(
                "Delete the snapshot without --broken:",
                ShellCommand(f"etcd-dr snapshot delete --cluster {archive.cluster} {snapshot_id}"),
            ),
        )
    if not force and is_pinned(archive, snapshot_id):
        raise UsageError(
            "the snapshot has an unreadable manifest, but it is pinned",
            subject=str(snapshot_id),
            next_step="To delete the remaining objects despite the pin, add --force.",
        )
    return fault


def _fault(archive: Archive, snapshot_id: SnapshotId) -> str:
    key = archive.layout.manifest(snapshot_id)
    try:
        if archive.store.head(key).size_bytes > MAX_MANIFEST_BYTES:
            return "the manifest is too large"
        manifest = archive.read(Manifest, key).record
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid as error:
        return error.message
    except ObjectMissing as error:
        raise _not_found(
            "the snapshot has no manifest: its upload never completed, or it was deleted", archive, snapshot_id
        ) from error
    is_in_place = manifest.snapshot_id == snapshot_id and manifest.cluster == archive.cluster
    return "" if is_in_place else "the manifest belongs to another snapshot"


def _delete_on_request(archive: Archive, line: RemovedSnapshot) -> SnapshotDeletion:
    deletion = delete_objects(archive, line)
    lock = deletion.lock
    if lock is not None:
        raise ObjectLocked(
            f"{lock.detail}. Nothing was deleted",
            subject=archive.store.url(lock.key),
            next_step="Wait until the lock expires, or ask the store's administrator to remove the legal hold or "
            "the retention rule.",
            context={"locked_until": exact_time_document(lock.until) if lock.until else None},
        )
    archive.emit("snapshot.deleted", level="warning", snapshot_id=line.id, reason=line.reason)
    return deletion


def delete_objects(archive: Archive, line: RemovedSnapshot) -> SnapshotDeletion:
    """Delete every object of a snapshot, or none of them where one is locked; `line` is what stays of it. Raises StoreError."""
    store = archive.store
    snapshot_id = SnapshotId.parse(line.id)
    found = {stored.key: stored.size_bytes for stored in store.list(archive.layout.folder(snapshot_id))}
    lock = _find_lock(store, list(found), now=line.removed_at)
    if lock is not None:
        return SnapshotDeletion(snapshot_id, 0, lock)
    manifest_key = archive.layout.manifest(snapshot_id)
    data_key = archive.layout.data(snapshot_id)
    manifest = _read_manifest(archive, manifest_key)
    has_room = write_line(archive, line)
    try:
        if has_room:
            refused = _delete_decisive(store, manifest_key, data_key, manifest)
        else:
            refused = _delete(store, data_key) or _delete(store, manifest_key)
    except StoreUnreachable:
        raise
    except StoreError:
        _take_line_back(archive, snapshot_id)
        raise
    if refused is not None:
        _take_line_back(archive, snapshot_id)
        return SnapshotDeletion(snapshot_id, 0, refused)
    for key in found:
        with suppress(StoreDenied):
            _delete(store, key)  # a proof that is held all the same is left to the sweep: nothing depends on it
    if not has_room:
        write_line(archive, line, is_last_try=True)
    return SnapshotDeletion(snapshot_id, sum(found.values()))


def _find_lock(store: ObjectStore, keys: list[str], *, now: datetime) -> Lock | None:
    """Return the lock that ends last among the objects; listings do not tell, so each one is asked."""
    locks = []
    for key in keys:
        try:
            until = store.head(key).locked_until
        except ObjectMissing:
            continue
        if until is not None and until > now:
            locks.append(Lock(key, until, f"the object is locked until {until:%Y-%m-%d %H:%M} UTC"))
    return max(locks, key=lambda lock: lock.until or now, default=None)


def _read_manifest(archive: Archive, key: str) -> bytes | None:
    """Return what would have to be written again; None where there is none, or where it is no manifest by its size."""
    size_bytes = archive.size_of(key)
    if size_bytes is None or size_bytes > MAX_MANIFEST_BYTES:
        return None
    with suppress(ObjectMissing):
        return archive.store.get(key, limit_bytes=MAX_MANIFEST_BYTES)
    return None


def _delete_decisive(store: ObjectStore, manifest_key: str, data_key: str, manifest: bytes | None) -> Lock | None:
    """Delete the manifest, then the data; where these refuse, the manifest is written again. Return the lock that forbids it."""
    refused = _delete(store, manifest_key)
    if refused is not None:
        return refused
    failure: StoreError | None = None
    try:
        refused = _delete(store, data_key)
    except StoreUnreachable:
        raise
    except StoreError as error:
        failure = error
    if (refused or failure) and manifest is not None:
        store.put(manifest_key, manifest, if_absent=True)
    if failure is not None:
        raise failure
    return refused


def _delete(store: ObjectStore, key: str) -> Lock | None:
    """Delete one object; return the lock that forbids it, if one does."""
    try:
        store.delete(key)
    except ObjectLocked as error:
        return Lock(key, error.until, error.message)
    return None


def line_of(snapshot: Snapshot, *, at: datetime, by: str, reason: str) -> RemovedSnapshot:
    """Return the line for a snapshot that goes. Of one that nobody vouches for, what its proofs claim is not repeated."""
    manifest = snapshot.manifest
    is_believed = snapshot.vouching.is_enough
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
        was_vouched_for=is_believed,
        proofs=tuple(
            PastProof(
                level=proof.level,
                result=proof.result,
                at=proof.at,
                rto_seconds=proof.drill.rto_seconds if proof.drill is not None else None,
            )
            for proof in (snapshot.newest_proofs.values() if is_believed else ())
        ),
        recorded_after=manifest.changes.agreed_after if manifest.changes is not None and is_believed else None,
        late=manifest.changes.late if manifest.changes is not None and is_believed else (),
    )


def bare_line(archive: Archive, snapshot_id: SnapshotId, *, by: str, reason: str) -> RemovedSnapshot:
    """Return the line for a snapshot of which only the id is known."""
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


def write_line(archive: Archive, line: RemovedSnapshot, *, is_last_try: bool = False) -> bool:
    """Write the line; False: the store has no room for it. Raises StoreUnreachable; any other failure is an event, and
    on the last try that one, too."""
    signatures = archive.store.signatures
    failure = None
    try:
        archive.write(archive.layout.removed_line(SnapshotId.parse(line.id)), line)
    except StoreUnreachable:
        raise
    except EtcdDrError as error:
        if isinstance(error, StoreFull) and not is_last_try:
            return False
        failure = error
    if failure is None and (signatures.own_key or not signatures.are_asked_for):
        return True
    archive.emit(
        "removal.not_recorded" if failure else "removal.not_signed",
        level="warning",
        snapshot_id=line.id,
        error_code=failure.code if failure else None,
        reason=str(failure) if failure else "no signing key is configured, so the snapshot will be reported as missing",
    )
    return True


def _take_line_back(archive: Archive, snapshot_id: SnapshotId) -> None:
    """Remove the line of a snapshot that stays after all. What cannot be removed does no harm: the snapshot is there."""
    with suppress(StoreError):
        archive.store.delete(archive.layout.removed_line(snapshot_id))


def acknowledge_vanished(archive: Archive, snapshot_id: SnapshotId, *, by: str) -> None:
    """Record that a person knows of a snapshot that vanished, so that it is reported no more.

    Raises UsageError where nothing is known to sign with: nobody would believe the line. Raises StoreError.
    """
    if not archive.store.signatures.own_key:
        raise UsageError(
            "cannot acknowledge the missing snapshot: no signing key is configured",
            subject=str(snapshot_id),
            next_step="Run the command on a machine that has the signing key, or specify the key with --signing-key "
            "FILE.",
        )
    line = bare_line(archive, snapshot_id, by=by, reason="acknowledged as missing")
    archive.write(archive.layout.removed_line(snapshot_id), line)
    archive.emit("snapshot.vanished_acknowledged", level="warning", snapshot_id=str(snapshot_id))


@dataclass(frozen=True, slots=True)
class ListedLine:
    """A line before it is read: its name says which snapshot it is about."""

    snapshot_id: SnapshotId
    stored: StoreEntry

    @property
    def taken_at(self) -> datetime:
        return self.snapshot_id.taken_at


def list_lines(archive: Archive) -> list[ListedLine]:
    """Return the lines in order of when their snapshots were taken; what is not called like one is left out. Raises
    StoreError."""
    found = []
    folder = archive.layout.removed
    for stored in archive.store.list(folder):
        with suppress(ValueError):
            found.append(ListedLine(SnapshotId.parse(stored.key.removeprefix(folder).removesuffix(".json")), stored))
    return found


def read_lines(archive: Archive, listed: Iterable[ListedLine]) -> tuple[RemovalLine, ...]:
    """Return these lines with who vouches for each. What turns out to be none is left out. Raises StoreError."""
    records = RecordReader(archive)

    def read(line: ListedLine) -> RemovalLine | None:
        try:
            found = records.read(line.stored, RemovedSnapshot)
        except (ObjectMissing, ManifestInvalid):
            return None
        is_in_place = (found.record.id, found.record.cluster) == (str(line.snapshot_id), archive.cluster)
        return RemovalLine(found.record, found.vouching) if is_in_place else None

    return tuple(line for line in records.each(read, list(listed)) if line is not None)


def sweep_lines(archive: Archive) -> None:
    """Remove old lines, but for those of snapshots that another one still names: without its line such a
    one would count as vanished. What is locked goes later. Raises StoreError where nothing can be listed."""
    now = archive.context.clock.now()
    old = [line for line in list_lines(archive) if now - line.stored.modified_at > _LINES_KEPT_FOR]
    named = _named(archive) if old else frozenset()
    for line in old:
        if str(line.snapshot_id) not in named:
            with suppress(StoreError):
                archive.store.delete(line.stored.key)


def _named(archive: Archive) -> frozenset[str]:
    """Return the ids that the manifests in the store name. Raises StoreUnreachable."""
    records = RecordReader(archive)

    def names(stored: StoreEntry) -> list[str]:
        try:
            return [each.id for each in records.read(stored, Manifest).record.previous]
        except StoreUnreachable:
            raise
        except (StoreError, ManifestInvalid):
            return []

    manifests = [folder.manifest for folder in list_folders(archive)[0] if folder.manifest is not None]
    return frozenset(chain.from_iterable(records.each(names, manifests)))
