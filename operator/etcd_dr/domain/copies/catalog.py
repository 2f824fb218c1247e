"""Combines the catalogs of a cluster's stores into one catalog.

- The first store that has a trusted manifest defines a snapshot, unless another store shows that the manifest is
  corrupted. An untrusted or different manifest with the same ID counts as a damaged copy, and contributes only its pin.
- Missing or unreadable data, a wrong size and a `stored` result describe one store. Results at the other levels
  describe the snapshot's content, so the newest result in any store applies.
- A snapshot is reported as vanished, hidden, unreadable or incomplete only if no readable store can provide it.

For undamaged snapshots from the index, only summaries are compared, because parsing 10,000 manifests takes seconds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from operator import attrgetter

from etcd_dr.domain.copies.foreign import OwnerEvidence, foreign_store_error, is_foreign_store
from etcd_dr.domain.copies.manifests import has_corrupted_manifest
from etcd_dr.domain.snapshots.catalog import Catalog, StoreCatalog, UnreadableEntry
from etcd_dr.domain.snapshots.ordering import oldest_first
from etcd_dr.domain.snapshots.recovery_facts import merge_recoveries
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot, SnapshotLocation, SnapshotRecords
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult, newest_by_level
from etcd_dr.errors import Failure


def combine_catalogs(stores: Sequence[StoreCatalog], *, now: datetime) -> Catalog:
    """Return a catalog with the best instance of each snapshot. At least one store must have a catalog.

    The main store must come first. A store with the snapshots of another cluster is reported as failed.
    """
    stores = [stores[0], *(_reject_if_foreign(store, main=stores[0]) for store in stores[1:])]
    catalogs = {store.name: store.catalog for store in stores if store.catalog is not None}
    if not catalogs:
        raise ValueError("at least one store must have a catalog")
    snapshots = oldest_first(_combine_snapshots(catalogs), now=now)
    trusted = tuple(snapshot for snapshot in snapshots if snapshot.signature.is_acceptable)
    trusted_ids = {snapshot.summary.id for snapshot in trusted}
    committed_ids = {snapshot.summary.id for snapshot in snapshots}

    readable = list(catalogs.values())
    uncommitted = {entry.name: entry for catalog in readable for entry in catalog.uncommitted}
    vanished = {entry.snapshot_id: entry for catalog in readable for entry in catalog.vanished}
    hidden = {entry.snapshot_id: entry for catalog in readable for entry in catalog.hidden}
    visible_ids = set[str]().union(*map(_visible_ids, readable)) if hidden else set()
    recoveries = [catalog.recovered for catalog in readable if catalog.recovered is not None]
    return Catalog(
        cluster=readable[0].cluster,
        snapshots=trusted,
        unsigned=tuple(snapshot for snapshot in snapshots if not snapshot.signature.is_acceptable),
        unreadable=_unreadable_entries(catalogs, trusted_ids),
        uncommitted=tuple(uncommitted[name] for name in sorted(uncommitted.keys() - committed_ids)),
        vanished=tuple(vanished[name] for name in sorted(vanished.keys() - trusted_ids)),
        hidden=tuple(hidden[name] for name in sorted(hidden.keys() - visible_ids)),
        hidden_check_failure=next(filter(None, (catalog.hidden_check_failure for catalog in readable)), None),
        recovered=max(recoveries, key=attrgetter("at"), default=None),
        stores=tuple(stores),
        recoveries=merge_recoveries(recovery for catalog in readable for recovery in catalog.recoveries),
        move_record=stores[0].catalog.move_record if stores[0].catalog is not None else None,
    ).of_clone(None)


def _reject_if_foreign(store: StoreCatalog, *, main: StoreCatalog) -> StoreCatalog:
    if not is_foreign_store(OwnerEvidence(catalog=store.catalog), owner=OwnerEvidence(catalog=main.catalog)):
        return store
    return replace(store, catalog=None, failure=Failure.of(foreign_store_error(store.name, main_store=main.name)))


def _visible_ids(catalog: Catalog) -> set[str]:
    undamaged = {snapshot.summary.id for snapshot in catalog.trusted if not snapshot.is_damaged}
    return undamaged - {entry.snapshot_id for entry in catalog.hidden}


def _unreadable_entries(catalogs: Mapping[str, Catalog], trusted_ids: Collection[str]) -> tuple[UnreadableEntry, ...]:
    entries = []
    for store, catalog in catalogs.items():
        entries += [
            replace(entry, reason=f"{entry.reason} (store {store})")
            for entry in catalog.unreadable
            if entry.name not in trusted_ids
        ]
    return tuple(entries)


def _combine_snapshots(catalogs: Mapping[str, Catalog]) -> list[Snapshot]:
    by_id: defaultdict[str, dict[str, Snapshot | UnreadableEntry]] = defaultdict(dict)
    for store, catalog in catalogs.items():
        for entry in catalog.unreadable:
            by_id[entry.name][store] = entry
        for snapshot in (*catalog.trusted, *catalog.unsigned):
            by_id[snapshot.summary.id][store] = snapshot
    return list(filter(None, map(_combine_instances, by_id.values())))


def _combine_instances(by_store: Mapping[str, Snapshot | UnreadableEntry]) -> Snapshot | None:
    instances = [instance for instance in by_store.values() if isinstance(instance, Snapshot)]
    if not instances:
        return None
    reference = next((instance for instance in instances if instance.signature.is_acceptable), instances[0])
    reference = next((other for other in instances if _is_corrupted(reference, other=other)), reference)
    matching = [instance for instance in instances if not _describe_mismatch(instance, reference)]
    best = _with_newest_results(max(matching, key=_storage_rank), matching)

    locations = []
    for store, instance in by_store.items():
        if isinstance(instance, UnreadableEntry):
            locations.append(SnapshotLocation(store, f"cannot read the manifest: {instance.reason}"))
        else:
            damage = _describe_mismatch(instance, reference) or _storage_damage(instance) or best.damage
            locations.append(SnapshotLocation(store, damage, instance.read_failure))
    pins = [instance.pin for instance in (*matching, *instances) if instance.pin is not None]
    # Keep the evidence of a mass deletion.
    pin = max(pins, key=lambda pin: (pin.is_trusted, pin.fall is not None), default=None)
    return replace(best, pin=pin, locations=tuple(locations))


def _is_corrupted(instance: Snapshot, *, other: Snapshot) -> bool:
    are_parsed = isinstance(instance.records, SnapshotRecords) and isinstance(other.records, SnapshotRecords)
    return (
        instance is not other and (are_parsed or instance.is_damaged) and has_corrupted_manifest(instance, other=other)
    )


def _describe_mismatch(instance: Snapshot, reference: Snapshot) -> str:
    if instance is reference:
        return ""
    if reference.signature.is_acceptable and not instance.signature.is_acceptable:
        return f"the manifest has no trusted signature: {instance.signature.summary}"
    if _is_corrupted(instance, other=reference):
        return "the manifest is corrupted"
    if instance.summary._replace(verifications=reference.summary.verifications) != reference.summary:
        return "the manifest differs from the manifest in another store"
    return ""


def _read_back_result(instance: Snapshot) -> VerificationResult | None:
    """Return the result of checking the stored bytes. A drill of a single store can also have found them damaged."""
    drill = instance.newest_results.get(VerificationLevel.RESTORABLE)
    has_failed_drill = drill is not None and drill.result is VerificationResult.FAILED
    if has_failed_drill and instance.newest_verifications[VerificationLevel.RESTORABLE].describes_one_store:
        return VerificationResult.FAILED
    stored = instance.newest_results.get(VerificationLevel.STORED)
    return stored.result if stored is not None else None


def _storage_damage(instance: Snapshot) -> str:
    is_damaged = instance.data is not DataPresence.PRESENT or _read_back_result(instance) is VerificationResult.FAILED
    return instance.damage if is_damaged else ""


def _storage_rank(instance: Snapshot) -> tuple[bool, ...]:
    return (
        not _storage_damage(instance),
        _read_back_result(instance) is VerificationResult.PASSED,
        instance.read_failure is None,
        instance.control_plane_files_failure is None,
    )


def _with_newest_results(best: Snapshot, instances: Sequence[Snapshot]) -> Snapshot:
    """Add the newer results about the snapshot's content that only other stores have."""
    for other in instances:
        if other.summary.verifications == best.summary.verifications:
            continue
        has_damaged_bytes = _read_back_result(other) is VerificationResult.FAILED
        for level, result in other.newest_results.items():
            # A failure in a store with damaged bytes is no evidence against the undamaged copies.
            if level is VerificationLevel.STORED or (has_damaged_bytes and not result.passed):
                continue
            current = best.newest_results.get(level)
            if current is None or newest_by_level([result, current])[level] != current:
                results = sorted((*best.summary.verifications, result), key=attrgetter("at"))
                summary = best.summary._replace(verifications=tuple(results))
                best = replace(best, summary=summary, records=_ExtendedRecords(best, other, level))
    return best


@dataclass(frozen=True, slots=True)
class _ExtendedRecords:
    """A `RecordSource` for the records of `base`, plus the newest result that `other` has at `level`."""

    base: Snapshot
    other: Snapshot
    level: VerificationLevel

    def load(self) -> SnapshotRecords:
        results = (*self.base.verifications, self.other.newest_verifications[self.level])
        return SnapshotRecords(manifest=self.base.manifest, verifications=tuple(sorted(results, key=attrgetter("at"))))
