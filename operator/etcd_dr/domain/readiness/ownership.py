"""Determines whether a snapshot is a backup of the running cluster.

A mismatch always has two explanations. Either the store belongs to another cluster, or this cluster lost its data and
was created again, in which case the snapshot is the one to restore. Only the user can tell which applies.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.urls import same_host_port
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint

MISMATCH_HINT = hint(
    "If the store belongs to another cluster, this cluster has no backup in it. Correct the store, the cluster name or "
    "the endpoints.",
    "If this cluster lost its data or was created again, list the recovery methods:",
    ShellCommand("etcd-dr restore"),
    "If the store and the cluster's current data are both correct, back up that data:",
    ShellCommand("etcd-dr snapshot save --accept-new-cluster-id"),
)
_SMALL_DATABASE_BYTES = 16_000_000


@dataclass(frozen=True, slots=True)
class RunningCluster:
    """The identity of the cluster that responds at the configured endpoints."""

    cluster_id: int
    peer_urls: Collection[str]
    is_registered: bool
    """Whether the store's `cluster.json` lists `cluster_id`, as it does after a recovery."""
    data_match: ClusterMatch = ClusterMatch.UNKNOWN
    """The result of comparing the cluster's data with the snapshot's fingerprint."""


def may_be_recreated(snapshot: Snapshot | None, *, applied_index: int, size_bytes: int) -> bool:
    """Return whether to download a running Talos cluster's data, which is the only way to compare it with a snapshot.

    A bootstrap starts a new Raft log. That log can overtake the log of a young cluster, whose database is still small.
    """
    snapshot_index = (snapshot.summary.consistent_index if snapshot is not None else None) or 0
    return applied_index < snapshot_index or size_bytes <= _SMALL_DATABASE_BYTES


def describe_mismatch(snapshot: Snapshot, running: RunningCluster) -> str:
    """Return the evidence that the snapshot is not a backup of the running cluster, or an empty string."""
    evidence = _find_evidence(snapshot, running)
    return f"snapshot {snapshot.id} may be a backup of another cluster: {evidence}" if evidence else ""


def _find_evidence(snapshot: Snapshot, running: RunningCluster) -> str:
    stored_id = snapshot.summary.cluster_id or snapshot.summary.talos_ca
    running_id = format_etcd_id(running.cluster_id)
    if stored_id != running_id and not running.is_registered:
        is_elsewhere = _has_other_addresses(snapshot, running)
        # A manual restore changes the ID but keeps the data and the addresses. A clone keeps only the data.
        if stored_id is not None and (is_elsewhere or running.data_match is not ClusterMatch.SAME):
            return f"it is from etcd cluster {stored_id}, but the running cluster is {running_id}"
        if is_elsewhere:
            return "none of its members has the address of a running member"
    if running.data_match is ClusterMatch.DIFFERENT:
        return "the running cluster's data does not continue the snapshot's data"
    return ""


def _has_other_addresses(snapshot: Snapshot, running: RunningCluster) -> bool:
    stored_urls = [url for member in snapshot.manifest.topology for url in member.peer_urls]
    matches = [same_host_port(stored, url) for stored in stored_urls for url in running.peer_urls]
    return bool(matches) and not any(matches)
