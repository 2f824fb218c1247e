"""Remembers the snapshots that a store's manifests refer to, but that the store has never received.

Without these records, a new process could not distinguish such a snapshot from a lost snapshot. Each record is stored
in the folder of the referring snapshot, so it needs no separate listing or cleanup. If a record cannot be deleted after
the wait is over, a second record cancels it.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress

from etcd_dr.domain.layout import AWAITED_PREFIX, SnapshotId
from etcd_dr.domain.snapshots.catalog import AwaitedSnapshot
from etcd_dr.errors import ManifestInvalid, ObjectExists, ObjectLocked, StoreDenied, StoreError, StoreUnreachable
from etcd_dr.workflows.copies.inventory import StoreInventory
from etcd_dr.workflows.snapshots.index import can_write_trusted_records

_SETTLED_PREFIX = "settled-"


class AwaitedSnapshots:
    """The snapshots that one store awaits. A process that cannot write trusted records tracks them only in memory."""

    def __init__(self, inventory: StoreInventory) -> None:
        self._archive = inventory.archive
        self.ids = self._archive.cache.not_copied_yet
        self._referrers: defaultdict[str, set[SnapshotId]] = defaultdict(set)
        for folder in inventory.folders.values():
            for entry in folder.objects:
                if not entry.key.startswith(AWAITED_PREFIX, folder.prefix_length):
                    continue
                name = entry.key[folder.prefix_length + len(AWAITED_PREFIX) :].removesuffix(".json")
                if folder.find(f"{_SETTLED_PREFIX}{name}.json") is None:
                    self._referrers[name].add(folder.snapshot_id)
                    if self._is_trusted(entry.key):
                        self.ids.add(name)

    def add(self, name: str, *, referrer: SnapshotId) -> None:
        self.ids.add(name)
        self._referrers[name].add(referrer)
        if can_write_trusted_records(self._archive):
            self._write(referrer, AWAITED_PREFIX, name)

    def settle(self, name: str) -> None:
        """Stop waiting for a snapshot, so that a later loss of that snapshot is reported."""
        self.ids.discard(name)
        for referrer in self._referrers.pop(name, ()):
            try:
                self._archive.store.delete(self._key(referrer, AWAITED_PREFIX, name))
            except (ObjectLocked, StoreDenied):
                self._write(referrer, _SETTLED_PREFIX, name)

    def _is_trusted(self, key: str) -> bool:
        try:
            return self._archive.read(AwaitedSnapshot, key).record is not None
        except StoreUnreachable:
            raise
        except (StoreError, ManifestInvalid):
            return False

    def _write(self, referrer: SnapshotId, prefix: str, name: str) -> None:
        with suppress(ObjectExists):
            self._archive.write(self._key(referrer, prefix, name), AwaitedSnapshot(id=name), if_absent=True)

    def _key(self, referrer: SnapshotId, prefix: str, name: str) -> str:
        return f"{self._archive.layout.folder(referrer)}{prefix}{name}.json"
