"""Reads the cluster marker (`cluster.json`) from all of a cluster's stores.

If a store does not allow overwriting the marker, each later version is stored next to it as `cluster-<ID>.json`.
Without these records, a recovery would skip the snapshots of a restored cluster because of their new ID.
"""

from __future__ import annotations

from contextlib import suppress
from functools import reduce

from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.errors import ManifestInvalid, ObjectExists, ObjectLocked, ObjectMissing, StoreDenied
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_marker, try_read_marker
from etcd_dr.workflows.fallback import read_all_stores

_EXTENSION_PREFIX = "cluster-"


def write_marker_extension(archive: Archive, marker: ClusterMarker) -> None:
    """Record a later version of an immutable marker. This function is idempotent."""
    key = f"{archive.layout.root}{_EXTENSION_PREFIX}{marker.etcd_cluster_ids[-1]}.json"
    with suppress(ObjectExists, ObjectLocked):
        archive.write(key, marker, if_absent=True)


def read_combined_marker(archive: Archive) -> ClusterMarker | None:
    """Return the first valid marker, extended by the cluster IDs that only other records and stores have."""
    if not archive.copies:
        return _with_extensions(archive, read_marker(archive))
    results = read_all_stores(
        archive, lambda store: _with_extensions(store, try_read_marker(store)[0]), description="the cluster's IDs"
    )
    markers = [result.value for result in results if result.value is not None]
    return reduce(_merge, markers) if markers else None


def _with_extensions(archive: Archive, marker: ClusterMarker | None) -> ClusterMarker | None:
    if marker is None:
        return None
    with suppress(StoreDenied):
        listing = archive.store.list(f"{archive.layout.root}{_EXTENSION_PREFIX}")
        for stored in sorted(listing, key=lambda stored: stored.modified_at):
            with suppress(ManifestInvalid, ObjectMissing):
                marker = _merge(marker, archive.read(ClusterMarker, stored.key).record)
    return marker


def _merge(marker: ClusterMarker, other: ClusterMarker) -> ClusterMarker:
    if set(marker.etcd_cluster_ids).isdisjoint(other.etcd_cluster_ids):
        return marker
    # The IDs are ordered oldest first, so the longer history determines the order.
    longer, shorter = sorted((marker.etcd_cluster_ids, other.etcd_cluster_ids), key=len, reverse=True)
    return marker.replace(
        etcd_cluster_ids=tuple(dict.fromkeys((*longer, *shorter))), created_at=min(marker.created_at, other.created_at)
    )
