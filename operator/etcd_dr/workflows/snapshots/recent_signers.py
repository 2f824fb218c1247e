"""Finds out whether a store's snapshots are signed with a key, for an identity file without a signer comment.

Such a file can be an older copy of the key, or only the line with the identity. An attacker who deletes the signed
snapshots defeats this check, but not the comment.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES
from etcd_dr.errors import StoreDenied, StoreError, StoreUnreachable
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.archive import ParallelReader
from etcd_dr.workflows.clusters import find_clusters
from etcd_dr.workflows.snapshots.folders import parse_folder_name

_MAX_MANIFESTS = 64
"""Limits the cost for a store that has never been signed."""


def read_recent_records(store: ObjectStore, *, prefix: str, cluster: str | None) -> Iterator[tuple[SignedRecord, str]]:
    """Yield `newest.json` and the newest manifests with their signing paths, newest first.

    The records are not authenticated. Raises StoreError if the store cannot be reached or listed.
    """
    reader = ParallelReader(store)

    def read(key: str) -> SignedRecord:
        try:
            return SignedRecord.of(reader.request(key, lambda: store.get(key, limit_bytes=MAX_MANIFEST_BYTES)))
        except StoreUnreachable:
            raise
        except StoreError:  # The object is missing, or anyone with write access has made it unreadable.
            return SignedRecord(b"")

    with suppress(StoreDenied):  # The credentials may allow only writing, or only one cluster's folder.
        for name in (cluster,) if cluster else find_clusters(store, prefix=prefix):
            layout = ClusterLayout(prefix=prefix, cluster=name)
            yield read(layout.newest), layout.signing_path(layout.newest)
            ids = filter(None, map(parse_folder_name, sorted(store.list_folders(layout.snapshots), reverse=True)))
            keys = [layout.manifest(snapshot_id) for snapshot_id in ids][:_MAX_MANIFESTS]
            yield from zip(reader.read_all(read, keys), map(layout.signing_path, keys), strict=True)
