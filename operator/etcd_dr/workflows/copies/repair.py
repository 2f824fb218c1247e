"""Replaces damaged or missing objects with verified copies from other stores.

An object is replaced only if it has been read and found to be damaged. An object that cannot be read is left unchanged.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.copies.manifests import has_corrupted_manifest
from etcd_dr.domain.layout import CONTROL_PLANE_FILES_NAME, SnapshotId
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import ManifestInvalid, StoreError
from etcd_dr.workflows.archive import Archive, RecordCache
from etcd_dr.workflows.copies.changes import repair_segment
from etcd_dr.workflows.copies.folder import FolderCopier
from etcd_dr.workflows.copies.inventory import HeldSnapshot, StoreInventory
from etcd_dr.workflows.copies.objects import no_good_copy_error, path_of, reporting_problems
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.ownership import read_sources, usable_sources

_REQUIRED_LEVELS = (VerificationLevel.STORED, VerificationLevel.INTACT)


def repair_snapshot(sources: Sequence[Archive], archive: Archive, snapshot_id: SnapshotId) -> CopyOutcome:
    """Read all objects of a snapshot in `archive`, and replace the damaged and missing ones.

    Raises StoreError or ForeignCluster if the store or all sources are unusable.
    """
    outcome = CopyOutcome()
    name = str(snapshot_id)
    destination = CopyDestination(archive, requires_trust=True)
    sources = usable_sources(sources, destination, outcome)
    # The cache would hide a record that was corrupted without a change of its size or modification time.
    current = StoreInventory.read(replace(archive, cache=RecordCache()), only=name)
    inventories = read_sources(sources, lambda source: StoreInventory.read(source, only=name), outcome)
    offers = best_first(inventory.snapshots[name] for inventory in inventories if name in inventory.snapshots)
    with reporting_problems(archive, name, outcome):
        repair_folder(name, offers, current, destination, outcome, checks_data=True)
    return outcome


def repair_changes(sources: Sequence[Archive], archive: Archive, segments: Iterable[Segment]) -> CopyOutcome:
    """Verify change log segments in `archive`, and replace the damaged ones. Sources are read only for a repair."""
    outcome = CopyOutcome()
    for segment in segments:
        with reporting_problems(archive, path_of(archive, segment.key(archive.layout)), outcome):
            repair_segment(sources, archive, segment, outcome)
    return outcome


def best_first(instances: Iterable[HeldSnapshot]) -> list[HeldSnapshot]:
    """Sort the instances of a snapshot so that trusted and undamaged instances come first."""
    return sorted(instances, key=lambda held: (not held.is_trusted, held.snapshot.has_damaged_bytes))


def needs_repair(present: HeldSnapshot | None, offers: Sequence[HeldSnapshot]) -> bool:
    """Return whether a store's listing shows damage that one of `offers` may be able to repair.

    `present` is None if the snapshot's manifest is unreadable.
    """
    if present is None or _has_broken_signature(present, offers):
        return True
    if present.snapshot.is_damaged and _with_better_manifest(present, offers):
        return True
    if present.snapshot.has_damaged_bytes:
        return any(not offer.snapshot.has_damaged_bytes for offer in offers)
    if any(level not in present.snapshot.newest_results for level in _REQUIRED_LEVELS):
        return any(offer.snapshot.was_verified for offer in offers)
    return not _has_control_plane_files(present) and any(map(_has_control_plane_files, offers))


def repair_folder(
    name: str,
    offers: Sequence[HeldSnapshot],
    current: StoreInventory,
    destination: CopyDestination,
    outcome: CopyOutcome,
    *,
    checks_data: bool = False,
) -> None:
    """Repair one snapshot. The data is read only if it is known to be damaged, or if `checks_data` is set."""
    present = current.snapshots.get(name)
    if present is not None and not _has_broken_signature(present, offers):
        if better := _with_better_manifest(present, offers):
            FolderCopier(better[0], better, destination, outcome).repair_manifest(present)
        else:
            FolderCopier(present, offers, destination, outcome).repair(present, checks_data=checks_data)
        return
    if present is None:
        entry = current.unreadable(name)
        if entry is None:
            return  # The snapshot was deleted.
        if entry.code != ManifestInvalid.code:  # The request failed, or a newer release wrote the manifest.
            raise StoreError(f"cannot read the manifest: {entry.reason}", subject=name)
    if not offers or (destination.requires_trust and not offers[0].is_trusted):
        raise no_good_copy_error("the manifest is damaged, and no other store has a usable copy", subject=name)
    FolderCopier(offers[0], offers, destination, outcome).repair_manifest(present)


def _with_better_manifest(present: HeldSnapshot, offers: Sequence[HeldSnapshot]) -> list[HeldSnapshot]:
    return [offer for offer in offers if has_corrupted_manifest(present.snapshot, other=offer.snapshot)]


def _has_broken_signature(present: HeldSnapshot, offers: Sequence[HeldSnapshot]) -> bool:
    """Return whether the manifest is untrusted even though another store has a signed manifest for the snapshot."""
    return not present.is_trusted and any(
        offer.is_trusted and not offer.snapshot.signature.is_attested for offer in offers
    )


def _has_control_plane_files(held: HeldSnapshot) -> bool:
    entry = held.folder.find(CONTROL_PLANE_FILES_NAME)
    return entry is not None and entry.size_bytes == held.snapshot.summary.control_plane_files_bytes
