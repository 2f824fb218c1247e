"""Detects a store that holds the backups of another cluster with the same name."""

from __future__ import annotations

import shlex
from collections.abc import Collection
from dataclasses import dataclass

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.snapshots.catalog import Catalog, ClusterMarker
from etcd_dr.errors import ForeignCluster
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class OwnerEvidence:
    """The known facts about the cluster that owns a store. Omit the facts that have not been read."""

    cluster_ids: Collection[str] = ()
    catalog: Catalog | None = None

    @classmethod
    def of_marker(cls, marker: ClusterMarker | None) -> OwnerEvidence:
        return cls(marker.etcd_cluster_ids if marker is not None else ())


def is_foreign_store(store: OwnerEvidence, *, owner: OwnerEvidence) -> bool:
    """Return whether a store is known to belong to a different cluster than the store that `owner` describes."""
    if store.cluster_ids and owner.cluster_ids and set(store.cluster_ids).isdisjoint(owner.cluster_ids):
        return True
    if store.catalog is None or owner.catalog is None:
        return False
    return _hold_different_clusters(owner.catalog, store.catalog)


def _hold_different_clusters(catalog: Catalog, other: Catalog) -> bool:
    """Return whether two stores share no snapshot, and their newest snapshots are of different Kubernetes clusters.

    The cluster markers cannot detect this case, because clusters with the same member URLs have the same etcd cluster
    ID.
    """
    if catalog.newest is None or other.newest is None:
        return False
    ids = {snapshot.summary.id for snapshot in catalog.trusted}
    if any(snapshot.summary.id in ids for snapshot in other.trusted):
        return False
    expected = catalog.newest.content
    actual = other.newest.content
    if expected is None or actual is None:
        return False
    return expected.compare(actual, cluster=catalog.cluster, records_at=lambda _: {}) is ClusterMatch.DIFFERENT


def foreign_store_error(store: str, *, main_store: str) -> ForeignCluster:
    return ForeignCluster(
        f"the store holds the backups of a different cluster than store {main_store}",
        subject=f"store {store}",
        next_step=hint(
            "To use those backups, select the store with --store. List them:",
            ShellCommand(f"etcd-dr snapshot list --store {shlex.quote(store)}"),
        ),
    )
