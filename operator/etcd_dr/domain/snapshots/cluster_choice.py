"""Selects the cluster to back up if the endpoints belong to several clusters.

Backups continue only for the cluster that the store already belongs to. If the evidence fits no cluster or several, the
user must save each cluster and choose.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from etcd_dr.domain.cluster import INITIAL_REVISION, Member, format_etcd_id
from etcd_dr.domain.members.identity import RespondingCluster
from etcd_dr.domain.members.several_clusters import describe_clusters, resolve_hint
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ForeignCluster


def find_stored_cluster(
    clusters: Sequence[RespondingCluster], latest: Snapshot | None, *, registered_ids: Collection[str] | None = None
) -> RespondingCluster | None:
    """Return the only cluster that can continue the store's `latest` snapshot, or None.

    `registered_ids` are the IDs in the store's ownership marker, or None if they were not read. The caller must still
    compare the cluster's data with the snapshot.
    """
    if registered_ids is None and latest is not None and latest.summary.cluster_id is not None:
        registered_ids = [latest.summary.cluster_id]
    candidates = [c for c in clusters if registered_ids is None or format_etcd_id(c.cluster_id) in registered_ids]
    if latest is not None:
        if latest.summary.revision <= INITIAL_REVISION:
            return None  # An empty cluster fits an empty snapshot.
        # Recoveries change the ID, and the membership can have changed since the snapshot.
        with_id = [c for c in candidates if format_etcd_id(c.cluster_id) == latest.summary.cluster_id] or candidates
        stored_members = _identities(latest.manifest.members)
        with_members = [c for c in with_id if _identities(c.newest.members) == stored_members] or with_id
        candidates = [c for c in with_members if not c.revision or c.revision >= latest.summary.revision]
    return candidates[0] if len(candidates) == 1 else None


def _identities(members: Iterable[Member]) -> set[tuple[int, str, tuple[str, ...]]]:
    return {(member.id, member.name, member.client_urls) for member in members}


def several_clusters_error(clusters: Sequence[RespondingCluster], *, subject: str = "") -> ForeignCluster:
    ids = sorted({format_etcd_id(cluster.cluster_id) for cluster in clusters})
    return ForeignCluster(
        describe_clusters(clusters),
        subject=subject,
        next_step=resolve_hint(clusters),
        context={"found": ", ".join(ids)},
    )
