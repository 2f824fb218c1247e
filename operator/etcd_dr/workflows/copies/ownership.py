"""Ensures that objects are copied only between stores that belong to the same cluster.

Two clusters can have the same name. If their snapshots were mixed, each cluster's retention policy would delete the
other cluster's snapshots, and a recovery could restore the wrong data.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from etcd_dr.domain.copies.foreign import OwnerEvidence, is_foreign_store
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES
from etcd_dr.errors import ForeignCluster, ManifestInvalid, ManifestVersionUnknown, ObjectLocked, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import load_marker_record, read_extended_marker, read_marker
from etcd_dr.workflows.copies.objects import name_of, path_of, put_verified, reading_source, replace_verified
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.markers import read_combined_marker, write_marker_extension
from etcd_dr.workflows.snapshots.folders import parse_folder_name

_ResultT = TypeVar("_ResultT")


@dataclass(frozen=True, slots=True)
class _Ownership:
    archive: Archive
    cluster_ids: frozenset[str] = frozenset()
    """The IDs in the store's cluster marker, or an empty set if there is no marker."""
    is_trusted: bool = False

    @classmethod
    def read(cls, archive: Archive) -> _Ownership:
        marker = read_marker(archive)
        return cls(archive) if marker is None else cls(archive, frozenset(marker.etcd_cluster_ids), marker.is_trusted)

    def is_foreign_to(self, owner: _Ownership) -> bool:
        """Compare the markers. Their extensions require a listing, so they are read only to confirm a mismatch."""
        if not is_foreign_store(OwnerEvidence(self.cluster_ids), owner=OwnerEvidence(owner.cluster_ids)):
            return False
        return is_foreign_store(self._read_all_ids(), owner=owner._read_all_ids())

    def _read_all_ids(self) -> OwnerEvidence:
        marker = read_extended_marker(self.archive)
        return OwnerEvidence(marker.etcd_cluster_ids if marker is not None else self.cluster_ids)


def read_sources(
    sources: Sequence[Archive], read: Callable[[Archive], _ResultT], outcome: CopyOutcome
) -> list[_ResultT]:
    """Apply `read` to each source, and add failures to `outcome`. If all sources fail, the first error is raised."""
    results = []
    for source in sources:
        try:
            results.append(read(source))
        except (StoreError, ManifestInvalid, ForeignCluster) as error:
            outcome.source_errors[name_of(source)] = error
    if sources and not results:
        raise next(iter(outcome.source_errors.values()))
    return results


def usable_sources(sources: Sequence[Archive], destination: CopyDestination, outcome: CopyOutcome) -> list[Archive]:
    """Return the reachable sources that belong to the destination's cluster.

    If the destination has no cluster marker, the first source with a marker determines the cluster.
    """
    for archive in (destination.archive, *sources):
        archive.require_single_store()
    owner = _Ownership.read(destination.archive)
    if not owner.cluster_ids and not destination.may_claim:
        return []

    def check(source: Archive) -> Archive:
        nonlocal owner
        ownership = _Ownership.read(source)
        if not owner.cluster_ids:
            owner = ownership
        elif ownership.is_foreign_to(owner):
            ids = " and ".join(", ".join(sorted(side.cluster_ids)) for side in (ownership, owner))
            raise _foreign_store_error(source, owner.archive, f"etcd clusters ({ids})")
        return source

    return read_sources(sources, check, outcome)


def repair_marker(sources: Sequence[Archive], archive: Archive, outcome: CopyOutcome) -> None:
    """Replace an invalid cluster marker. The source must share a snapshot with `archive` to establish ownership."""
    try:
        load_marker_record(archive)
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid:
        names = set(archive.store.list_folders(archive.layout.snapshots))
    else:
        return
    path = path_of(archive, archive.layout.marker)
    for source in sources:
        with suppress(StoreError, ManifestInvalid):  # `usable_sources` reports a marker that is still invalid.
            shared_names = names.intersection(source.store.list_folders(source.layout.snapshots))
            if any(map(parse_folder_name, shared_names)) and _Ownership.read(source).is_trusted:
                replace_verified(archive, path, source.store.get(source.layout.marker, limit_bytes=MAX_MANIFEST_BYTES))
                outcome.repaired.append(path)
                archive.emit("copy.repaired", level="warning", object=path)
                return


def check_same_data(source: Archive, source_catalog: Catalog, destination: Archive, catalog: Catalog) -> None:
    """Raise ForeignCluster if two stores contain snapshots of different Kubernetes clusters."""
    if is_foreign_store(OwnerEvidence(catalog=source_catalog), owner=OwnerEvidence(catalog=catalog)):
        raise _foreign_store_error(source, destination, "Kubernetes clusters")


def copy_marker(source: Archive, destination: Archive) -> None:
    """Add the source's cluster IDs to the destination, because a recovery skips snapshots that have an unknown ID."""
    current = _Ownership.read(destination)
    with reading_source():
        offered = _Ownership.read(source)
        combined = read_combined_marker(source)
        if combined is None or (current.is_trusted and not offered.is_trusted):
            return
        body = source.store.get(source.layout.marker, limit_bytes=MAX_MANIFEST_BYTES)

    adds_trust = offered.cluster_ids == current.cluster_ids and offered.is_trusted and not current.is_trusted
    if offered.cluster_ids > current.cluster_ids or adds_trust:
        write = replace_verified if current.cluster_ids else put_verified
        with suppress(ObjectLocked):
            write(destination, path_of(source, source.layout.marker), body)

    # IDs are still missing if either marker is immutable, or if each store has IDs that the other store lacks.
    if not current.cluster_ids.issuperset(combined.etcd_cluster_ids):
        known = read_combined_marker(destination)
        if known is not None and not set(known.etcd_cluster_ids).issuperset(combined.etcd_cluster_ids):
            write_marker_extension(destination, combined)


def _foreign_store_error(source: Archive, other: Archive, kind: str) -> ForeignCluster:
    return ForeignCluster(
        f"cannot copy between the stores {name_of(source)} and {name_of(other)}, because they contain backups of "
        f"different {kind}",
        subject=f"cluster {source.cluster}",
        next_step=hint(
            "If two clusters have the same name, configure a different prefix for each cluster. If you restored the "
            "cluster manually, its ID has changed. In that case, save a snapshot to the store that has the old ID. "
            "The command checks that the data matches, and then records the new ID:",
            ShellCommand("etcd-dr snapshot save --store STORE"),
        ),
    )
