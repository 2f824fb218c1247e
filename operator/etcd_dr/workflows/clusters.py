"""The clusters in a store: which there are, whose prefix is whose, and which one a command means.

- What was named counts. A store may also be named by the folder of a cluster in it, as our answers print it: then both
  follow from that.
- The only cluster of a store is the one that is meant. Of several it is the one that the endpoints lead to, where they
  may decide; else only a person can say.
- This module loads little, because most commands begin here.
"""

from __future__ import annotations

import shlex
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import islice
from typing import TYPE_CHECKING

from etcd_dr.domain.layout import FORMAT_VERSION, ClusterLayout, is_cluster_name
from etcd_dr.domain.snapshots.catalogue import ClusterMarker
from etcd_dr.domain.text import count
from etcd_dr.errors import (
    EtcdError,
    Failure,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import BucketStore, ObjectStore
from etcd_dr.workflows.archive import Archive, ReadRecord

# A list of snapshots waits for no settings, and hardly any command asks the members which cluster is meant.
if TYPE_CHECKING:
    from etcd_dr.config import Target
    from etcd_dr.config.stores import StoreSection
    from etcd_dr.ports.context import Context
    from etcd_dr.ports.etcd import EtcdConnector

_PARALLEL_MEMBERS = 9
_PARALLEL_READS = 8
_MOST_FOLDERS_AROUND = 50
_MAX_MARKER_BYTES = 64 << 10


def choose_store(target: Target, *, open_store: Callable[[StoreSection], ObjectStore]) -> Target:
    """Return the target with the store that is meant, and with the cluster where that was named by its folder.

    `open_store` is asked for a store only where a look into it decides; it is closed again. Raises ConfigError where no
    store is known, StoreMisconfigured where it can be read in two ways, UsageError where it is another cluster's
    folder.
    """
    section = target.need_store()
    if target.store_doubt is not None:
        raise target.store_doubt
    if target.folder_of is None:
        return target
    if section.directory is None:  # whether a directory is a store was to be seen at once
        with closing(open_store(section)) as store:
            if find_clusters(store, prefix=section.prefix):
                return target
    outer, cluster = target.folder_of
    if target.name not in (None, cluster):
        raise UsageError(
            f"the store URL points to cluster {cluster}, but the selected cluster is {target.name}",
            subject="--store",
            next_step=f"Remove /v1/{cluster} from the end of the store URL, or add --cluster {cluster}.",
        )
    return target.replace(store=outer, name=cluster, folder_of=None)


def choose_cluster(
    target: Target, store: ObjectStore, context: Context, *, connect_members: Callable[[], EtcdConnector] | None = None
) -> str:
    """Return the name of the cluster that is meant; that for the first one where the store is empty.

    `connect_members` None: the endpoints do not decide. Raises UsageError where it is not clear, StoreError.
    """
    if target.name is not None:
        return target.name
    prefix = target.need_store().prefix
    names = find_clusters(store, prefix=prefix) or _find_hidden_clusters(store, prefix=prefix) or (target.shown_name,)
    if len(names) == 1:
        return names[0]
    if connect_members is None:
        raise _several(store, prefix, names)
    from etcd_dr.domain.cluster import id_text  # noqa: PLC0415 - only where the members decide, as below

    deadline = (target.talos or target.need_etcd()).request_timeout.total_seconds()
    cluster_id = _ask_cluster_id(connect_members(), deadline=deadline)
    if cluster_id is None:
        raise _several(
            store, prefix, names, "no etcd member responded, so the cluster cannot be selected automatically"
        )
    owned = _find_owned(store, context, prefix=prefix, names=names, etcd_cluster_id=id_text(cluster_id))
    if len(owned) != 1:
        if owned:
            reason = f"{' and '.join(owned)} have the same etcd cluster ID {id_text(cluster_id)}"
        else:
            reason = f"no stored cluster matches the etcd cluster ID {id_text(cluster_id)}"
        raise _several(store, prefix, names, reason)
    return owned[0]


def _ask_cluster_id(connector: EtcdConnector, *, deadline: float) -> int | None:
    """Return the etcd cluster id that the endpoints lead to, or None where no member answers or they disagree.

    `deadline` is seconds for each endpoint; all are asked at once.
    """

    from concurrent import futures  # noqa: PLC0415

    def ask(endpoint: str) -> int | None:
        with closing(connector.connect(endpoint)) as member:
            try:
                return member.status(deadline=deadline).cluster_id
            except EtcdError:
                return None

    with futures.ThreadPoolExecutor(_PARALLEL_MEMBERS, thread_name_prefix="cluster-id") as pool:
        found = {answer for answer in pool.map(ask, connector.endpoints) if answer is not None}
    return found.pop() if len(found) == 1 else None


def _find_owned(
    store: ObjectStore, context: Context, *, prefix: str, names: tuple[str, ...], etcd_cluster_id: str
) -> tuple[str, ...]:
    """Return those of the clusters whose `cluster.json` holds this etcd cluster id; one that cannot be read holds none.

    Raises StoreError when the store cannot be asked.
    """

    from concurrent import futures  # noqa: PLC0415

    def owns(name: str) -> bool:
        marker, _ = look_at_marker(Archive(store, ClusterLayout(prefix=prefix, cluster=name), context))
        return marker is not None and etcd_cluster_id in marker.etcd_cluster_ids

    with futures.ThreadPoolExecutor(_PARALLEL_READS, thread_name_prefix="markers") as pool:
        return tuple(name for name, is_owner in zip(names, pool.map(owns, names), strict=True) if is_owner)


def _several(store: ObjectStore, prefix: str, names: tuple[str, ...], why: str = "") -> UsageError:
    told = f"the store contains {len(names)} clusters: {', '.join(names)}"
    return UsageError(
        f"{told}; {why}" if why else told,
        subject=store.url(prefix),
        next_step=f"Specify the cluster, for example with --cluster {names[0]}."
        + (" For a new cluster, specify an unused name." if why else ""),
    )


def find_clusters(store: ObjectStore, *, prefix: str) -> tuple[str, ...]:
    """Return the names of all clusters below `prefix`, in order; names that etcd-dr does not give are left out."""
    return tuple(sorted(filter(is_cluster_name, store.list_folders(_clusters_folder(prefix)))))


def _find_hidden_clusters(store: ObjectStore, *, prefix: str) -> tuple[str, ...]:
    """Return the cluster names in a store that looks empty, because delete markers may hide all of its objects."""
    with suppress(StoreError):  # reading the catalogue reports the error
        if isinstance(store, BucketStore) and store.is_versioned() is not False:
            return tuple(sorted(filter(is_cluster_name, store.list_versioned_folders(_clusters_folder(prefix)))))
    return ()


def _clusters_folder(prefix: str) -> str:
    return f"{prefix}/{FORMAT_VERSION}/" if prefix else f"{FORMAT_VERSION}/"


def find_elsewhere(store: ObjectStore, *, prefix: str, cluster: str, levels: int = 3) -> tuple[ClusterLayout, ...]:
    """Return where snapshots are, for a user who found none of `cluster` below `prefix`.

    Other clusters there and in folders up to `levels` below it; else those in the folder above, and in its own folders.
    A folder that cannot be listed is skipped: this is help, and no answer.
    """
    around = [(prefix, levels), (prefix.rpartition("/")[0], 1)] if prefix else [(prefix, levels)]
    for top, depth in around:
        found = tuple(each for each in _kept_below(store, top, depth) if each != ClusterLayout(prefix, cluster))
        if found:
            return found
    return ()


def _kept_below(store: ObjectStore, top: str, levels: int) -> Iterator[ClusterLayout]:
    """Yield the clusters with snapshots in the nearest folders, and look into no more than so many."""
    waiting = deque([(top, levels)])
    for _ in range(_MOST_FOLDERS_AROUND):
        if not waiting:
            return
        folder, deeper = waiting.popleft()
        below = f"{folder}/" if folder else ""
        with suppress(StoreError):
            names = list(islice(store.list_folders(below), _MOST_FOLDERS_AROUND))
            if FORMAT_VERSION in names:
                layouts = [ClusterLayout(folder, name) for name in find_clusters(store, prefix=folder)]
                yield from (each for each in layouts if any(True for _ in store.list_folders(each.snapshots)))
            if deeper:
                waiting.extend((f"{below}{name}", deeper - 1) for name in names if name != FORMAT_VERSION)


def look_at_marker(archive: Archive) -> tuple[ClusterMarker | None, Failure | None]:
    """Return who owns the prefix, and why the marker cannot be read; neither where there is none yet.

    Raises StoreError when the store cannot be asked.
    """
    try:
        return read_marker(archive), None
    except ManifestInvalid as error:
        return None, Failure.of(error)


def read_marker(archive: Archive) -> ClusterMarker | None:
    """Return who owns the prefix, or None where it is free. Raises as `find_marker`."""
    found = find_marker(archive)
    return found.record if found is not None else None


def find_marker(archive: Archive) -> ReadRecord[ClusterMarker] | None:
    """Return the record of who owns the prefix; None where it is free.

    Raises ManifestInvalid (and its subclass for a newer version) when the marker does not parse or names another
    cluster than the prefix.
    """
    cluster = archive.cluster
    url = archive.store.url(archive.layout.marker)
    try:
        found = archive.read(ClusterMarker, archive.layout.marker, limit_bytes=_MAX_MARKER_BYTES)
    except ObjectMissing:
        return None
    removal = f"rm {shlex.quote(url.removeprefix('file://'))}" if url.startswith("file://") else f"aws s3 rm {url}"
    repair = hint(
        "New snapshots cannot be saved until this record is repaired. Other commands still work. First, check that "
        "the snapshots belong to this cluster:",
        ShellCommand(f"etcd-dr snapshot list --cluster {cluster}"),
        "If the snapshots belong to this cluster, delete the record. Then save a snapshot to recreate the record:",
        ShellCommand(removal),
        ShellCommand(f"etcd-dr snapshot save --cluster {cluster}"),
    )
    try:
        marker = found.record
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid as error:
        raise ManifestInvalid(
            f"cannot determine which cluster owns this prefix: {error.message}", subject=url, next_step=repair
        ) from error
    if marker.cluster != cluster or not marker.etcd_cluster_ids:
        raise ManifestInvalid(
            f"invalid ownership record for cluster {cluster!r}: found name {marker.cluster[:80]!r} and "
            f"{count(len(marker.etcd_cluster_ids), 'etcd cluster ID')}",
            subject=url,
            next_step=hint("The record was copied from another location or edited.", repair),
        )
    return found
