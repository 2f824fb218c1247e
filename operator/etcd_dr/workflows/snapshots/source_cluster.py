"""Narrows the observed members to the cluster that a snapshot is taken from, and warns of data that it leaves out."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.identity import RespondingCluster
from etcd_dr.domain.members.several_clusters import describe_clusters, resolve_hint, save_command
from etcd_dr.domain.snapshots.cluster_choice import find_stored_cluster, several_clusters_error
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ForeignCluster
from etcd_dr.hints import hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.health.observe_members import LiveCluster
from etcd_dr.workflows.snapshots.ancestry import NewDatabase


@dataclass(frozen=True, slots=True)
class ObservedCluster:
    """The selected cluster. `must_continue` is set if it was selected because it seems to continue that snapshot."""

    live: LiveCluster
    clusters: tuple[RespondingCluster, ...]
    warnings: tuple[str, ...] = ()
    must_continue: Snapshot | None = None

    def confirm(self, database: NewDatabase) -> None:
        """Raise ForeignCluster if the cluster's data contradicts the reason for selecting it."""
        if self.must_continue is None:
            return
        is_behind = database.versions.revision < self.must_continue.summary.revision
        if is_behind or database.compare_history(self.must_continue).sample is ClusterMatch.DIFFERENT:
            raise several_clusters_error(self.clusters, subject=self.must_continue.summary.cluster)


def choose_source_cluster(
    observed: LiveCluster, archive: Archive, *, latest: Snapshot | None, endpoint: str | None, cluster_id: int | None
) -> ObservedCluster:
    """Select the cluster of `endpoint`, the cluster with `cluster_id`, or the cluster of the store's `latest` snapshot.

    Raises ForeignCluster if the configured endpoints may belong to several clusters and none of these selects one.
    """
    clusters = observed.clusters
    if len(clusters) < 2:
        warnings = _unlisted_warnings(clusters[0], endpoint) if clusters else ()
        if warnings and latest is None and cluster_id is None:  # No earlier snapshot can confirm the choice.
            raise ForeignCluster(
                "cannot determine which cluster to save, because the endpoints may belong to two clusters",
                subject=archive.cluster,
                next_step=hint(
                    *warnings,
                    "To save the cluster that has quorum, run:",
                    save_command(clusters[0].newest.endpoint, "OTHER-FILE"),
                ),
            )
        return ObservedCluster(observed, clusters, warnings)
    configured = observed.configured_clusters
    must_continue = None
    if endpoint is not None:
        selected = next((cluster for cluster in clusters if endpoint in cluster.endpoints), None)
        if selected is None:  # The endpoint did not respond, which the choice of the member reports.
            return ObservedCluster(observed, clusters)
    elif len(configured) == 1:
        selected = configured[0]
    else:
        selected = next((cluster for cluster in configured if cluster.cluster_id == cluster_id), None)
    if selected is None:
        marker = read_marker(archive)
        selected = find_stored_cluster(configured, latest, registered_ids=marker.etcd_cluster_ids if marker else ())
        must_continue = latest
    if selected is None:
        raise several_clusters_error(clusters, subject=archive.cluster)
    warning = f"{describe_clusters(clusters)}. This snapshot contains only the data of {', '.join(selected.endpoints)}"
    if endpoint is None:
        warning = hint(f"{warning}.", resolve_hint(clusters))
    return ObservedCluster(observed.select(selected), clusters, (warning,), must_continue)


def _unlisted_warnings(cluster: RespondingCluster, requested: str | None) -> tuple[str, ...]:
    if requested is not None or not cluster.newest.is_current:
        return ()
    return tuple(
        hint(
            f"{endpoint} is not in the cluster's member list. The member was removed, or it belongs to another cluster "
            "with other data. Save its data separately:",
            save_command(endpoint, "NEW-FILE"),
        )
        for endpoint in cluster.unlisted
        if endpoint not in cluster.removed
    )
