"""The snapshots in one store, with the objects in their folders."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from etcd_dr.domain.snapshots.catalog import Catalog, UnreadableEntry
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.folders import SnapshotFolder


@dataclass(frozen=True, slots=True)
class HeldSnapshot:
    """A committed snapshot in a specific store."""

    archive: Archive
    snapshot: Snapshot
    folder: SnapshotFolder

    @property
    def is_trusted(self) -> bool:
        return self.snapshot.signature.is_acceptable

    @property
    def names(self) -> set[str]:
        """The names of the snapshot's objects, relative to its folder."""
        return {entry.key[self.folder.prefix_length :] for entry in self.folder.objects}


@dataclass(frozen=True, slots=True)
class StoreInventory:
    """The result of listing a store once. `folders` also includes the snapshots whose manifest is unreadable."""

    archive: Archive
    catalog: Catalog
    folders: Mapping[str, SnapshotFolder]
    snapshots: Mapping[str, HeldSnapshot]

    @classmethod
    def read(cls, archive: Archive, *, only: str | None = None) -> StoreInventory:
        """Read all snapshots in the store, or only the snapshot with the ID `only`."""
        folders: dict[str, SnapshotFolder] = {}

        def choose(committed: list[SnapshotFolder]) -> list[SnapshotFolder]:
            folders.update((folder.name, folder) for folder in committed if only in (None, folder.name))
            return list(folders.values())

        catalog = read_catalog(archive, with_hidden=False, choose=choose)
        snapshots = {
            snapshot.summary.id: HeldSnapshot(archive, snapshot, folders[snapshot.summary.id])
            for snapshot in catalog.all_snapshots
        }
        return cls(archive, catalog, folders, snapshots)

    def unreadable(self, snapshot_id: str) -> UnreadableEntry | None:
        return next((entry for entry in self.catalog.unreadable if entry.name == snapshot_id), None)
