"""Reads the cluster marker (`cluster.json`) from all of a cluster's stores."""

from __future__ import annotations

from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_marker, try_read_marker
from etcd_dr.workflows.fallback import read_all_stores


def read_combined_marker(archive: Archive) -> ClusterMarker | None:
    """Return the first valid marker, extended by the cluster IDs that only other stores have registered."""
    if not archive.copies:
        return read_marker(archive)
    combined = None
    for result in read_all_stores(archive, lambda store: try_read_marker(store)[0], description="the cluster's IDs"):
        marker = result.value
        if combined is None:
            combined = marker
        elif marker is not None and set(marker.etcd_cluster_ids) & set(combined.etcd_cluster_ids):
            combined = combined.replace(
                etcd_cluster_ids=tuple(dict.fromkeys((*combined.etcd_cluster_ids, *marker.etcd_cluster_ids))),
                created_at=min(combined.created_at, marker.created_at),
            )
    return combined
