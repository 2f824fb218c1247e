"""Finds the clusters in a store and selects the cluster that a command applies to.

If the user specifies a cluster name, it takes precedence over automatic selection. Avoid slow imports in this module,
because most commands import it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import islice, takewhile
from typing import TYPE_CHECKING

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import FORMAT_VERSION, ClusterLayout, is_cluster_name
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.store_providers import delete_object_command
from etcd_dr.domain.text import format_count
from etcd_dr.errors import (
    EtcdError,
    Failure,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    StoreDenied,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import BucketStore, ObjectStore
from etcd_dr.workflows.archive import Archive, LoadedRecord

# `snapshot list --store DIR` must not load the configuration models or the member and node models.
if TYPE_CHECKING:
    from etcd_dr.config.stores.section import StoreSection
    from etcd_dr.config.target import Target
    from etcd_dr.ports.etcd import EtcdConnector

_PARALLEL_MEMBERS = 9
_PARALLEL_READS = 8
_MAX_SEARCHED_FOLDERS = 50
MARKER_EXTENSION_PREFIX = "cluster-"
_MAX_MARKER_BYTES = 64 << 10


def choose_store(target: Target, *, open_store: Callable[[StoreSection], ObjectStore]) -> Target:
    """Return the target with its store URL normalized to the store's root.

    A URL that points to a cluster's folder is split into the store URL and the cluster name. Raises StoreMisconfigured
    if the URL is ambiguous, and UsageError if the folder does not belong to the selected cluster.
    """
    section = target.require_store()
    if target.store_doubt is not None:
        raise target.store_doubt
    if target.folder_of is None:
        return target
    if section.directory is None:  # A local directory has already been checked.
        with closing(open_store(section)) as store:
            if find_clusters(store, prefix=section.prefix):
                return target
    parent_store, cluster = target.folder_of
    if target.name not in (None, cluster):
        raise UsageError(
            f"the store URL points to cluster {cluster}, but the selected cluster is {target.name}",
            subject="--store",
            next_step=f"Remove /v1/{cluster} from the end of the store URL, or add --cluster {cluster}.",
        )
    return target.replace(store=parent_store, name=cluster, folder_of=None)


def choose_cluster(
    target: Target, store: ObjectStore, context: Context, *, connect_members: Callable[[], EtcdConnector] | None = None
) -> str:
    """Return the name of the selected cluster, or the default name if the store is empty.

    If the store has several clusters, the live cluster ID (from `connect_members`) selects one. Raises UsageError
    unless exactly one matches. May raise StoreError.
    """
    if target.name is not None:
        return target.name
    prefix = target.require_store().prefix
    names = (
        find_clusters(store, prefix=prefix) or _find_hidden_clusters(store, prefix=prefix) or (target.effective_name,)
    )
    if len(names) == 1:
        return names[0]
    if connect_members is None:
        raise _ambiguous_cluster_error(store, prefix, names)
    deadline = target.request_timeout.total_seconds()
    cluster_id = _query_cluster_id(connect_members(), deadline=deadline)
    if cluster_id is None:
        raise _ambiguous_cluster_error(
            store, prefix, names, "no etcd member responded, so the cluster cannot be selected automatically"
        )
    matches = _find_by_cluster_id(
        store, context, prefix=prefix, names=names, etcd_cluster_id=format_etcd_id(cluster_id)
    )
    if len(matches) != 1:
        if matches:
            reason = f"{' and '.join(matches)} have the same etcd cluster ID {format_etcd_id(cluster_id)}"
        else:
            reason = f"no stored cluster matches the etcd cluster ID {format_etcd_id(cluster_id)}"
        raise _ambiguous_cluster_error(store, prefix, names, reason)
    return matches[0]


def _query_cluster_id(connector: EtcdConnector, *, deadline: float) -> int | None:
    """Query all endpoints and return the etcd cluster ID that they report.

    Returns None if no endpoint responds within `deadline` seconds, or if the endpoints report different IDs.
    """

    def query(endpoint: str) -> int | None:
        with closing(connector.connect(endpoint)) as member:
            try:
                return member.status(deadline=deadline).cluster_id
            except EtcdError:
                return None

    responses = run_all(query, connector.endpoints, limit=_PARALLEL_MEMBERS)
    cluster_ids = {cluster_id for cluster_id in responses if cluster_id is not None}
    return cluster_ids.pop() if len(cluster_ids) == 1 else None


def _find_by_cluster_id(
    store: ObjectStore, context: Context, *, prefix: str, names: tuple[str, ...], etcd_cluster_id: str
) -> tuple[str, ...]:

    def owns(name: str) -> bool:
        marker, _ = try_read_marker(Archive(store, ClusterLayout(prefix=prefix, cluster=name), context))
        return marker is not None and etcd_cluster_id in marker.etcd_cluster_ids

    ownership = run_all(owns, names, limit=_PARALLEL_READS)
    return tuple(name for name, is_owner in zip(names, ownership, strict=True) if is_owner)


def _ambiguous_cluster_error(store: ObjectStore, prefix: str, names: tuple[str, ...], reason: str = "") -> UsageError:
    message = f"the store contains {len(names)} clusters: {', '.join(names)}"
    return UsageError(
        f"{message}; {reason}" if reason else message,
        subject=store.url(prefix),
        next_step=f"Specify the cluster, for example with --cluster {names[0]}."
        + (" For a new cluster, specify an unused name." if reason else ""),
    )


def find_clusters(store: ObjectStore, *, prefix: str) -> tuple[str, ...]:
    return tuple(sorted(filter(is_cluster_name, store.list_folders(_clusters_folder(prefix)))))


def _find_hidden_clusters(store: ObjectStore, *, prefix: str) -> tuple[str, ...]:
    """Return the cluster names in a versioned bucket, including clusters whose objects are all hidden.

    This function is used if the store appears to be empty.
    """
    with suppress(StoreError):  # The error is reported when the catalog is read.
        if isinstance(store, BucketStore) and store.is_versioned() is not False:
            return tuple(sorted(filter(is_cluster_name, store.list_versioned_folders(_clusters_folder(prefix)))))
    return ()


def _clusters_folder(prefix: str) -> str:
    return f"{prefix}/{FORMAT_VERSION}/" if prefix else f"{FORMAT_VERSION}/"


def lacks_snapshots(archive: Archive) -> bool:
    """Return whether the cluster's folder is known to have no snapshots."""
    with suppress(StoreError):  # The error is reported when the catalog is read.
        return not any(True for _ in archive.store.list_folders(archive.layout.snapshots))
    return False


def find_nearby_clusters(
    store: ObjectStore, *, prefix: str, cluster: str, levels: int = 3
) -> tuple[ClusterLayout, ...]:
    """Find other clusters under `prefix` or its parent, to suggest when `cluster` has no snapshots.

    Folders that cannot be listed are skipped, because the result is only a hint.
    """
    search_roots = [(prefix, levels), (prefix.rpartition("/")[0], 1)] if prefix else [(prefix, levels)]
    for root, depth in search_roots:
        layouts = tuple(
            layout for layout in _search_clusters(store, root, depth) if layout != ClusterLayout(prefix, cluster)
        )
        if layouts:
            return layouts
    return ()


def _search_clusters(store: ObjectStore, root: str, levels: int) -> Iterator[ClusterLayout]:
    queue = deque([(root, levels)])
    for _ in range(_MAX_SEARCHED_FOLDERS):
        if not queue:
            return
        folder, remaining_levels = queue.popleft()
        folder_prefix = f"{folder}/" if folder else ""
        with suppress(StoreError):
            names = list(islice(store.list_folders(folder_prefix), _MAX_SEARCHED_FOLDERS))
            if FORMAT_VERSION in names:
                layouts = [ClusterLayout(folder, name) for name in find_clusters(store, prefix=folder)]
                yield from (layout for layout in layouts if any(True for _ in store.list_folders(layout.snapshots)))
            if remaining_levels:
                queue.extend(
                    (f"{folder_prefix}{name}", remaining_levels - 1) for name in names if name != FORMAT_VERSION
                )


def try_read_marker(archive: Archive) -> tuple[ClusterMarker | None, Failure | None]:
    try:
        return read_marker(archive), None
    except ManifestInvalid as error:
        return None, Failure.of(error)


def read_marker(archive: Archive) -> ClusterMarker | None:
    loaded = load_marker_record(archive)
    return loaded.record if loaded is not None else None


def read_extended_marker(archive: Archive) -> ClusterMarker | None:
    """Return one store's marker, including the IDs that are stored next to it (see `workflows/markers.py`)."""
    return with_marker_extensions(archive, read_marker(archive))


def with_marker_extensions(archive: Archive, marker: ClusterMarker | None) -> ClusterMarker | None:
    if marker is None:
        return None
    with suppress(StoreDenied):
        listing = archive.store.list(f"{archive.layout.root}{MARKER_EXTENSION_PREFIX}")
        for stored in sorted(listing, key=lambda stored: stored.modified_at):
            with suppress(ManifestInvalid, ObjectMissing):
                marker = merge_markers(marker, archive.read(ClusterMarker, stored.key).record or marker)
    return marker


def merge_markers(marker: ClusterMarker, other: ClusterMarker) -> ClusterMarker:
    if set(marker.etcd_cluster_ids).isdisjoint(other.etcd_cluster_ids):
        return marker
    # The IDs are ordered oldest first, so the longer history determines the order.
    longer, shorter = sorted((marker.etcd_cluster_ids, other.etcd_cluster_ids), key=len, reverse=True)
    earlier = takewhile(lambda cluster_id: cluster_id not in longer, shorter)  # A new store lacks the first IDs.
    merged = marker.replace(
        etcd_cluster_ids=tuple(dict.fromkeys((*earlier, *longer, *shorter))),
        created_at=min(marker.created_at, other.created_at),
    )
    if marker.is_trusted and other.is_trusted:
        return merged
    return merged.if_untrusted().replace(signed_ids=tuple(dict.fromkeys((*marker.trusted_ids, *other.trusted_ids))))


def load_marker_record(archive: Archive) -> LoadedRecord[ClusterMarker] | None:
    """Load the store prefix's ownership marker, or return None if it does not exist.

    Raises ManifestInvalid if the marker is invalid or belongs to another cluster, and ManifestVersionUnknown if it uses
    a newer format.
    """
    cluster = archive.cluster
    url = archive.store.url(archive.layout.marker)
    try:
        loaded = archive.read(ClusterMarker, archive.layout.marker, limit_bytes=_MAX_MARKER_BYTES)
    except ObjectMissing:
        return None
    repair = hint(
        "Repair this record before you save a snapshot or start a restore. First, check that the snapshots belong to "
        "this cluster:",
        ShellCommand(f"etcd-dr snapshot list --cluster {cluster}"),
        "If the snapshots belong to this cluster, delete the record. The next snapshot or restore recreates it:",
        delete_object_command(url),
        ShellCommand(f"etcd-dr snapshot save --cluster {cluster}"),
    )
    try:
        marker = loaded.unverified
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid as error:
        raise ManifestInvalid(
            f"cannot determine which cluster owns this prefix: {error.message}", subject=url, next_step=repair
        ) from error
    if marker.cluster != cluster or not marker.etcd_cluster_ids:
        raise ManifestInvalid(
            f"invalid ownership record for cluster {cluster!r}: found name {marker.cluster[:80]!r} and "
            f"{format_count(len(marker.etcd_cluster_ids), 'etcd cluster ID')}",
            subject=url,
            next_step=hint("The record was copied from another location or edited.", repair),
        )
    return loaded
