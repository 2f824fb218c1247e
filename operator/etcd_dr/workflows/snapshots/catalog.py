"""Reads a cluster's catalog: its snapshots with their verification results, pins and signature status.

If a record is unreadable, the other snapshots are still listed. To keep `snapshot list` fast, this module must not
import numpy or the code that takes snapshots.

If trusted signers are configured, all manifests are checked together, because signed manifests reference earlier
manifests. Anyone with write access could forge an unsigned record. Untrusted snapshots are therefore listed separately,
and an untrusted verification result cannot mark a trusted snapshot as verified. A result that reports a failure is
accepted, but it is no proof of damage.

A snapshot is reported as vanished if its manifest is missing or was replaced, and there is no signed removal record.
Signed manifests, `newest.json` and earlier listings determine which snapshots should exist. This check ignores
snapshots whose signing key is no longer trusted. Each missing manifest is requested again, because the snapshot may
have been committed during the listing.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.copies.catalog import combine_catalogs
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignatureStatus, UncheckedSigning
from etcd_dr.domain.snapshots.catalog import (
    Catalog,
    NewestSnapshots,
    RecoveredSnapshot,
    RemovedSnapshot,
    StoreCatalog,
    VanishedSnapshot,
    expired_external_backups,
)
from etcd_dr.domain.snapshots.elapsed import expiry_cutoff
from etcd_dr.domain.snapshots.manifest import EarlierSnapshot
from etcd_dr.domain.snapshots.ordering import oldest_first
from etcd_dr.domain.snapshots.recovery_facts import HISTORY_PROTECTION
from etcd_dr.domain.snapshots.snapshot import Snapshot, SnapshotLocation
from etcd_dr.domain.snapshots.unencrypted import distrust_unencrypted
from etcd_dr.errors import (
    Failure,
    ForeignCluster,
    ManifestInvalid,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.hints import hint
from etcd_dr.workflows.archive import Archive, RecordReader, has_been_signed, read_unreferenced_snapshots
from etcd_dr.workflows.fallback import read_all_stores, report_skipped
from etcd_dr.workflows.snapshots.access import with_access_checked
from etcd_dr.workflows.snapshots.folders import (
    FolderEntry,
    FolderReader,
    SnapshotFolder,
    list_folders,
    parse_folder_name,
    uncommitted_entries,
)
from etcd_dr.workflows.snapshots.hidden import with_hidden_snapshots
from etcd_dr.workflows.snapshots.index import extend_index, find_index_entries
from etcd_dr.workflows.snapshots.recoveries import read_recorded_recoveries
from etcd_dr.workflows.snapshots.store_move import read_store_move

_THIS_PROCESS = "an earlier listing of the store"


def read_catalog(
    archive: Archive,
    *,
    newest: int | None = None,
    with_verifications: bool = True,
    with_expired: bool = False,
    with_recoveries: bool = False,
    with_hidden: bool = True,
    checks_access: bool = False,
    extends_index: bool = False,
    choose: Callable[[list[SnapshotFolder]], list[SnapshotFolder]] | None = None,
) -> Catalog:
    """Read a cluster's snapshot catalog from its archive.

    - `newest` limits the number of snapshots to read, and skips the recoveries and the check for missing snapshots.
    - `choose` receives all committed folders in chronological order and returns the folders to read.
    - `with_verifications=False` omits verification results, so all snapshots appear unverified.
    - `with_expired` includes external backups that the backup tool has deleted.
    - `with_recoveries` includes the most recent recovery that restored a snapshot.
    - `with_hidden=False` skips the search for deleted snapshots that the store has kept.
    - `checks_access` tests whether the newest verified snapshot can be read.
    - `extends_index` adds the records to the catalog index, which uses 90% less memory and can be saved to the store.
      Use this option in long-running processes.

    Raises StoreError if the store cannot be listed, or if none of the listed records can be fetched. If the archive
    has copies, the stores are read in parallel and combined, and an error is raised only if all of them fail.
    """
    if archive.copies:
        read = partial(
            read_catalog,
            newest=newest,
            with_verifications=with_verifications,
            with_expired=with_expired,
            with_recoveries=with_recoveries,
            with_hidden=with_hidden,
            checks_access=checks_access,
            extends_index=extends_index,
            choose=choose,
        )
        return _read_combined(archive, read, newest=newest)
    now = archive.context.clock.now()
    folders, unreadable = list_folders(archive)
    committed = [folder for folder in folders if folder.manifest is not None]
    records = RecordReader(archive)
    reader = FolderReader(records, with_verifications, now)
    detects_vanished = newest is None and archive.store.signatures.are_required
    newest_references = read_unreferenced_snapshots(archive) if detects_vanished else ()
    if extends_index:
        extend_index(archive, committed, now=now)
    if choose is not None:
        chosen = choose(committed)
    else:
        chosen = committed if newest is None else _newest_folders(committed, newest, now)

    while True:
        entries = _read_entries(reader, chosen)
        references = _SnapshotReferences()
        references.add(newest_references, referenced_by="newest.json")
        store_errors = [entry.store_error for entry in entries if entry.store_error]
        if store_errors and not any(entry.manifest for entry in entries):
            raise _with_archive_hint(store_errors[-1], chosen[-1])
        all_snapshots = oldest_first(_check_signatures(records, entries, references), now=now)
        if not archive.store.signatures.are_required:
            all_snapshots = _without_signers(archive, all_snapshots, entries)
        snapshots = tuple(snapshot for snapshot in all_snapshots if snapshot.signature.is_acceptable)
        if (
            not newest
            or len(snapshots) >= newest
            or len(all_snapshots) == len(snapshots)
            or len(chosen) == len(committed)
        ):
            break
        chosen = committed  # Read all folders, so that untrusted snapshots cannot displace trusted ones.
    if not with_expired and (expired_ids := {snapshot.id for snapshot in expired_external_backups(snapshots)}):
        snapshots = tuple(snapshot for snapshot in snapshots if snapshot.id not in expired_ids)
    catalog = Catalog(
        cluster=archive.cluster,
        snapshots=snapshots if newest is None else snapshots[max(0, len(snapshots) - newest) :],
        unreadable=(*unreadable, *(problem for entry in entries for problem in entry.unreadable)),
        uncommitted=uncommitted_entries(folders),
        unsigned=tuple(snapshot for snapshot in all_snapshots if not snapshot.signature.is_acceptable),
        vanished=_find_vanished(records, references, _manifest_digests(chosen, committed, entries))
        if detects_vanished
        else (),
        recovered=_read_last_recovery(archive) if with_recoveries else None,
        recoveries=read_recorded_recoveries(records, newest_at=min(_elapsed_until(all_snapshots, snapshots), now))
        if all_snapshots and newest is None
        else (),
        is_temporary=archive.is_temporary,
        move_record=read_store_move(archive) if all_snapshots else None,
    ).of_clone(None)
    catalog = _of_running_cluster(archive, catalog)
    if checks_access:
        catalog = with_access_checked(archive, catalog)
    return with_hidden_snapshots(archive, catalog, folders) if with_hidden else catalog


def _elapsed_until(all_snapshots: tuple[Snapshot, ...], trusted: tuple[Snapshot, ...]) -> datetime:
    """Return the time of the newest snapshot without any jump of the clock, which must not hide a recovery."""
    return expiry_cutoff(all_snapshots, (trusted or all_snapshots)[-1], HISTORY_PROTECTION) + HISTORY_PROTECTION


def _of_running_cluster(archive: Archive, catalog: Catalog) -> Catalog:
    return catalog.seen_from(archive.list_members()) if catalog.depends_on_machines else catalog


def _with_archive_hint(error: StoreError, newest: SnapshotFolder) -> StoreError:
    """Mention the other archived objects, because rehydrating them one after another would take hours each."""
    if newest.archived is not None:
        error.next_step = hint(
            error.next_step,
            f"At the same time, rehydrate the other objects of snapshot {newest.name}, including its data. See "
            "`etcd-dr docs store-support`.",
        )
    return error


def _read_combined(archive: Archive, read: Callable[[Archive], Catalog], *, newest: int | None) -> Catalog:
    stores = []
    for result in read_all_stores(archive, read, description="the list of snapshots"):
        store = result.archive
        failure = Failure.of(result.error) if result.error is not None else None
        stores.append(StoreCatalog(store.name, store.store.url(store.layout.root), result.value, failure))
    catalog = _of_running_cluster(archive, combine_catalogs(stores, now=archive.context.clock.now()))
    for store, listed in zip(archive.per_store, catalog.stores, strict=True):
        if listed.failure is not None:
            report_skipped(store, listed.failure)
        store.availability.is_foreign = listed.failure is not None and listed.failure.code == ForeignCluster.code
        undamaged = SnapshotLocation(store.name)
        store.availability.snapshot_ids = frozenset(
            snapshot.summary.id for snapshot in catalog.all_snapshots if undamaged in snapshot.locations
        )
    if newest is None:
        return catalog
    return replace(catalog, snapshots=catalog.snapshots[max(0, len(catalog.snapshots) - newest) :])


def _read_entries(reader: FolderReader, folders: list[SnapshotFolder]) -> list[FolderEntry]:
    indexed = find_index_entries(reader.records.archive, folders, now=reader.now)
    unindexed = [folder for folder, entry in zip(folders, indexed, strict=True) if not entry]
    loaded = iter(reader.records.read_all(reader.read, unindexed))
    if not reader.with_verifications:
        indexed = [
            entry._replace(snapshot=entry.snapshot.without_verifications()) if entry and entry.snapshot else None
            for entry in indexed
        ]
    return [_with_archive_state(entry or next(loaded), folder) for folder, entry in zip(folders, indexed, strict=True)]


def _with_archive_state(entry: FolderEntry, folder: SnapshotFolder) -> FolderEntry:
    if folder.archived is None or entry.snapshot is None:
        return entry
    return entry._replace(snapshot=replace(entry.snapshot, read_failure=folder.archived.failure))


def _manifest_digests(
    chosen: list[SnapshotFolder], committed: list[SnapshotFolder], entries: list[FolderEntry]
) -> dict[str, str | None]:
    """Map each snapshot ID to its manifest digest.

    The digest is an empty string for an invalid or deleted manifest, and None if the content is unknown.
    """
    digests: dict[str, str | None] = dict.fromkeys(folder.name for folder in committed)
    for folder, entry in zip(chosen, entries, strict=True):
        if not entry.is_manifest_unknown:
            digests[folder.name] = entry.manifest.digest if entry.manifest else entry.digest
    return digests


def _newest_folders(folders: list[SnapshotFolder], count: int, now: datetime) -> list[SnapshotFolder]:
    """Return the folders that may contain the newest `count` snapshots.

    The result can have more than `count` folders. Folders with equal timestamps or with timestamps in the future are
    also included, because their order can be determined only from their manifests.
    """
    past_folders = [folder for folder in folders if not is_in_future(folder.snapshot_id.taken_at, now=now)]
    if not 0 < count < len(past_folders):
        return folders if count else []
    since = past_folders[-count].snapshot_id.taken_at
    return [folder for folder in folders if folder.snapshot_id.taken_at >= since]


def _check_signatures(
    records: RecordReader, entries: list[FolderEntry], references: _SnapshotReferences
) -> Iterator[Snapshot]:
    """Yield the snapshots with their signature status, newest first.

    Snapshots referenced by signed manifests are added to `references`.
    """
    for entry in reversed(entries):
        manifest = entry.manifest
        snapshot = entry.snapshot
        if snapshot is None:
            continue
        if manifest is not None:
            signature = manifest.check_signature(references.keys)
            if not signature.is_acceptable and entry.attestation is not None:
                signature = entry.attestation.signature_for(manifest)
            verifications = snapshot.verifications
            if signature.is_acceptable:  # An untrusted snapshot keeps all results so that the user can review them.
                verifications = tuple(
                    verification
                    for verification in verifications
                    if not (verification.passed and id(verification) in entry.unsigned_verification_ids)
                )
            snapshot = replace(snapshot.with_records(verifications=verifications), signature=signature)
        if snapshot.signature.status is SignatureStatus.SIGNED:
            summary = snapshot.summary
            digest = entry.digest if manifest is None else manifest.digest
            if not snapshot.signature.is_attested:
                references.add(summary.previous or (), referenced_by=summary.id)
            records.archive.cache.signed[summary.id] = digest, snapshot.signature.key
        yield snapshot


def _without_signers(
    archive: Archive, snapshots: tuple[Snapshot, ...], entries: list[FolderEntry]
) -> tuple[Snapshot, ...]:
    """Add the little that is known about the snapshots' origin if no signer is trusted."""
    if archive.store.signatures.expects_encryption:
        snapshots = distrust_unencrypted(snapshots)
    if not snapshots or not (newest := snapshots[-1]).signature.is_acceptable or not has_been_signed(archive):
        return snapshots
    manifest = next((entry.manifest for entry in entries if entry.snapshot and entry.snapshot.id == newest.id), None)
    is_signed = manifest is None or manifest.has_signature or _has_attestation(archive, newest.id)
    signing = UncheckedSigning.CONTINUES if is_signed else UncheckedSigning.STOPPED
    start = len(snapshots) - 1 if is_signed else _count_until_last_signed(archive, snapshots[:-1])
    marked = (replace(entry, signature=replace(entry.signature, signing=signing)) for entry in snapshots[start:])
    return (*snapshots[:start], *marked)


def _count_until_last_signed(archive: Archive, snapshots: tuple[Snapshot, ...]) -> int:
    """Without a signer, `newest.json` cannot be verified. A forged one can only change the data at risk that is shown."""
    try:
        signed_ids = {entry.id for entry in archive.read(NewestSnapshots, archive.layout.newest).unverified.snapshots}
    except (StoreError, ManifestInvalid):
        return len(snapshots)
    ids = [snapshot.summary.id for snapshot in snapshots]
    last_id = max(signed_ids, default="")
    return ids.index(last_id) + 1 if last_id in ids else bisect(ids, last_id)


def _has_attestation(archive: Archive, snapshot_id: SnapshotId) -> bool:
    return archive.size_of(archive.layout.attestation(snapshot_id)) is not None


def _read_last_recovery(archive: Archive) -> RecoveredSnapshot | None:
    # These imports load the recovery models, which `snapshot list` does not need.
    from etcd_dr.workflows.journal.status import last_restored_snapshot  # noqa: PLC0415
    from etcd_dr.workflows.journal.store import StoreJournal  # noqa: PLC0415

    with suppress(StoreError):  # The credentials may grant access only to the snapshots.
        return last_restored_snapshot(StoreJournal(archive))
    return None


@dataclass(slots=True)
class _SnapshotReferences:
    keys: dict[str, str] = field(default_factory=dict)
    """The signing key of each referenced manifest, by digest."""
    by_id: dict[str, tuple[str, str, str]] = field(default_factory=dict)
    """Maps each snapshot ID to the manifest digest, the signing key and the source of the reference."""

    def add(self, earlier: Iterable[EarlierSnapshot], *, referenced_by: str) -> None:
        for reference in earlier:
            self.keys[reference.digest] = reference.signed_by
            self.by_id.setdefault(reference.id, (reference.digest, reference.signed_by, referenced_by))


def _find_vanished(
    records: RecordReader, references: _SnapshotReferences, listed: Mapping[str, str | None]
) -> tuple[VanishedSnapshot, ...]:
    archive = records.archive
    signatures = archive.store.signatures
    cache = archive.cache
    for snapshot_id, (digest, key) in cache.signed.copy().items():
        references.by_id.setdefault(snapshot_id, (digest, key, _THIS_PROCESS))
    missing = [
        snapshot_id
        for snapshot_id, (digest, key, _) in sorted(references.by_id.items())
        if listed.get(snapshot_id, "") not in (digest, None)
        and snapshot_id not in cache.removed
        and signatures.trusts(key) is not None
        and parse_folder_name(snapshot_id) is not None
    ]

    removals = records.read_all(lambda snapshot_id: _was_removed(records, snapshot_id), missing)
    vanished = []
    for snapshot_id, was_removed in zip(missing, removals, strict=True):
        if was_removed:
            cache.removed.add(snapshot_id)
            cache.signed.pop(snapshot_id, None)
        elif was_removed is False and (snapshot_id in listed or not _manifest_may_exist(archive, snapshot_id)):
            _, _, referenced_by = references.by_id[snapshot_id]
            vanished.append(VanishedSnapshot(snapshot_id, referenced_by))
    return tuple(vanished)


def _manifest_may_exist(archive: Archive, snapshot_id: str) -> bool:
    """Return True if the snapshot's manifest exists, or if the store cannot be queried.

    This check detects a snapshot that was committed while the store was being listed.
    """
    try:
        return archive.size_of(archive.layout.manifest(SnapshotId.parse(snapshot_id))) is not None
    except StoreError:
        return True


def _was_removed(records: RecordReader, snapshot_id: str) -> bool | None:
    """Return whether the snapshot has a signed removal record, or None if the store is unreachable.

    Unreadable records are ignored, because anyone with write access could have created them.
    """
    key = records.archive.layout.removal_record(SnapshotId.parse(snapshot_id))
    try:
        removal = records.read_uncached(RemovedSnapshot, key).record
    except StoreUnreachable:
        return None
    except (StoreError, ManifestInvalid):
        return False
    return removal is not None and removal.id == snapshot_id
