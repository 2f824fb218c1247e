"""Determines which of a cluster's stores hold a snapshot."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.snapshots.archived import ARCHIVED
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import Failure


class SnapshotPresence(StrEnum):
    """The state of a snapshot in one store. `UNKNOWN` means that the store or the data could not be read."""

    PRESENT = "present"
    MISSING = "missing"
    DAMAGED = "damaged"
    ARCHIVED = "archived"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class StorePresence:
    name: str
    url: str
    presence: SnapshotPresence
    read_failure: Failure | None = None
    """The reason why the store cannot provide the data of a snapshot that it lists."""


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
    locations = {location.store: location for location in snapshot.locations} if snapshot is not None else {}
    stores = []
    for store in catalog.stores:
        location = locations.get(store.name)
        failure = None
        if store.failure is not None:
            presence = SnapshotPresence.UNKNOWN
        elif location is None:
            presence = SnapshotPresence.MISSING
        elif location.damage:
            presence = SnapshotPresence.DAMAGED
        elif (failure := location.read_failure) is not None:
            presence = SnapshotPresence.ARCHIVED if failure.code == ARCHIVED else SnapshotPresence.UNKNOWN
        else:
            presence = SnapshotPresence.PRESENT
        stores.append(StorePresence(store.name, store.url, presence, failure))
    return Redundancy(tuple(stores))
