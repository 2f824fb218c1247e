"""Reads the cluster marker (`cluster.json`) from all of a cluster's stores.

If a store does not allow overwriting the marker, each later version is stored next to it as `cluster-<ID>.json`.
Without these records, a recovery would skip the snapshots of a restored cluster because of their new ID.
"""

from __future__ import annotations

from contextlib import suppress
from functools import reduce

from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.errors import ObjectExists, ObjectLocked
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import (
    MARKER_EXTENSION_PREFIX,
    merge_markers,
    read_extended_marker,
    try_read_marker,
    with_marker_extensions,
)
from etcd_dr.workflows.fallback import read_all_stores


def write_marker_extension(archive: Archive, marker: ClusterMarker) -> None:
    """Record a later version of an immutable marker. This function is idempotent."""
    key = f"{archive.layout.root}{MARKER_EXTENSION_PREFIX}{marker.etcd_cluster_ids[-1]}.json"
    with suppress(ObjectExists, ObjectLocked):
        archive.write(key, marker, if_absent=True)


def read_combined_marker(archive: Archive) -> ClusterMarker | None:
    """Return the first valid marker, extended by the cluster IDs that only other records and stores have."""
    if not archive.copies:
        return read_extended_marker(archive)
    results = read_all_stores(
        archive, lambda store: with_marker_extensions(store, try_read_marker(store)[0]), description="the cluster's IDs"
    )
    markers = [result.value for result in results if result.value is not None]
    return reduce(merge_markers, markers) if markers else None
