"""Determines which of a cluster's stores hold a snapshot."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import singular_or_plural


class SnapshotPresence(StrEnum):
    """The state of a snapshot in one store. `UNKNOWN` means that the store could not be read."""

    PRESENT = "present"
    MISSING = "missing"
    DAMAGED = "damaged"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class StorePresence:
    name: str
    url: str
    presence: SnapshotPresence


@dataclass(frozen=True, slots=True)
class Redundancy:
    """The state of one snapshot in each store, starting with the main store."""

    stores: tuple[StorePresence, ...]

    def count(self, presence: SnapshotPresence) -> int:
        return sum(store.presence is presence for store in self.stores)

    @property
    def summary(self) -> str:
        present = self.count(SnapshotPresence.PRESENT)
        qualifier = "at least " if self.count(SnapshotPresence.UNKNOWN) else ""
        details = ", ".join(f"{store.name}: {store.presence}" for store in self.stores)
        verb = singular_or_plural(present, "holds", "hold")
        return f"{qualifier}{present} of {len(self.stores)} {verb} this snapshot ({details})"


def evaluate_redundancy(catalog: Catalog, snapshot: Snapshot | None) -> Redundancy | None:
    """Return the snapshot's state in each store, or None if the cluster has no copies."""
    if not catalog.stores:
        return None
    damage = {location.store: location.damage for location in snapshot.locations} if snapshot is not None else {}
    stores = []
    for store in catalog.stores:
        if store.failure is not None:
            presence = SnapshotPresence.UNKNOWN
        elif store.name not in damage:
            presence = SnapshotPresence.MISSING
        elif damage[store.name]:
            presence = SnapshotPresence.DAMAGED
        else:
            presence = SnapshotPresence.PRESENT
        stores.append(StorePresence(store.name, store.url, presence))
    return Redundancy(tuple(stores))
