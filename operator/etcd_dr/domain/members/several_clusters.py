"""The description and the advice that all commands give if the endpoints belong to more than one cluster.

The advice treats the clusters alike, because only the user knows which data is wanted.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.members.identity import RespondingCluster
from etcd_dr.domain.text import format_size
from etcd_dr.hints import ShellCommand, format_flags, hint


def describe_clusters(clusters: Sequence[RespondingCluster]) -> str:
    have_one_id = len({cluster.cluster_id for cluster in clusters}) == 1
    details = "; ".join(_describe_cluster(cluster, with_id=not have_one_id) for cluster in clusters)
    return f"the endpoints belong to {len(clusters)} different clusters: {details}"


def _describe_cluster(cluster: RespondingCluster, *, with_id: bool) -> str:
    status = cluster.newest.status
    details = []
    if with_id:
        details.append(f"ID {format_etcd_id(cluster.cluster_id)}")
    if cluster.revision:
        details.append(f"revision {cluster.revision}")
    if size_bytes := status.db_in_use_bytes or status.db_size_bytes:
        details.append(f"{format_size(size_bytes)} of data")
    if not cluster.has_quorum:
        details.append("quorum not confirmed")
    endpoints = ", ".join(cluster.endpoints)
    return f"{endpoints} ({', '.join(details)})" if details else endpoints


def save_command(endpoint: str, file_name: str) -> ShellCommand:
    """Return the command that saves one member's data. It uses a file, because a store belongs to one cluster."""
    return ShellCommand(f"etcd-dr snapshot save{format_flags({'--endpoint': endpoint})} {file_name}")


def save_each_hint(clusters: Sequence[RespondingCluster]) -> str:
    numbered = enumerate(clusters, start=1)
    return hint(
        "Do not wipe or reset any node yet, because each cluster may have data that exists nowhere else. Save each "
        "cluster to a file:",
        *(save_command(cluster.newest.endpoint, f"cluster-{number}.db") for number, cluster in numbered),
    )


def resolve_hint(clusters: Sequence[RespondingCluster]) -> str:
    return hint(
        save_each_hint(clusters),
        "If an endpoint belongs to an unrelated cluster, remove it from the configuration. Otherwise, choose the data "
        "to keep. Nothing changes until you confirm:",
        ShellCommand("etcd-dr restore"),
        "See `etcd-dr docs runbooks/members`.",
    )
