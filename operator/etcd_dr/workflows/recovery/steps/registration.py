"""Registers a recovered cluster's ID in its stores."""

from __future__ import annotations

from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.errors import StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.claim import claim_prefix
from etcd_dr.workflows.store_writes import write_to_each_store


def register_cluster_id(archive: Archive, cluster_id: int, *, by: str) -> tuple[ClusterMarker, str]:
    """Add the ID to the marker of every working store, and return the first result of `claim_prefix`."""
    known = read_combined_marker(archive) if archive.copies else None

    def register(store: Archive) -> tuple[ClusterMarker, str]:
        if known is not None:
            _prepare_marker(store, known)
        return claim_prefix(store, etcd_cluster_id=cluster_id, claimed_by=by, accept_new_cluster_id=True)

    first, *_ = write_to_each_store(archive, register, description="the cluster ID")
    return first


def _prepare_marker(store: Archive, known: ClusterMarker) -> None:
    marker = read_marker(store)
    if marker is None:
        # Without the earlier IDs, a store that is down now would later appear to belong to another cluster.
        store.write(store.layout.marker, known, if_absent=True)
    elif set(marker.etcd_cluster_ids).isdisjoint(known.etcd_cluster_ids):
        raise StoreError("the store holds the backups of another cluster", subject=store.store.url(store.layout.marker))
