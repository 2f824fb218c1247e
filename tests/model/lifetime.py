"""A model of a cluster over time, which knows which data its user wants back.

This module describes etcd and its user, not etcd-dr. It must not import the product.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from itertools import count
from typing import NamedTuple

BUMP = 1_000_000
ORIGINAL_ID = 0xCDF818194E3A8C32
_STARTUP_ENTRIES = 4


class Write(NamedTuple):
    """A put, or the deletion of a key if `value` is None. No two puts have the same value."""

    revision: int
    key: str
    value: str | None


@dataclass(frozen=True)
class Disk:
    """The data of every member. `entries` is the length of the Raft log."""

    writes: tuple[Write, ...] = ()
    revision: int = 1
    entries: int = _STARTUP_ENTRIES
    cluster_id: int = ORIGINAL_ID
    compacted_at: int = 0

    def with_write(self, key: str, value: str | None) -> Disk:
        write = Write(self.revision + 1, key, value)
        return replace(self, writes=(*self.writes, write), revision=write.revision, entries=self.entries + 1)

    def restored(self, *, cluster_id: int, revision: int) -> Disk:
        return Disk(self.writes, revision, _STARTUP_ENTRIES, cluster_id, self.compacted_at)

    def contains(self, other: Disk) -> bool:
        return self.writes[: len(other.writes)] == other.writes

    @property
    def keys(self) -> list[str]:
        values = {write.key: write.value for write in self.writes}
        return [key for key, value in values.items() if value is not None]


@dataclass(frozen=True)
class SavedSnapshot:
    id: str
    disk: Disk
    is_safety: bool


@dataclass
class Lifetime:
    """The cluster, everything that was ever saved from it, and the user's wish.

    - `disk` is None if the members have lost their disks and are stopped.
    - `wanted` is the data that the user would like to have. It follows `disk` until a disaster or a mistake.
    - `mistake` is the write that the user is trying to roll back.
    - `client_urls` has the members that have changed their address, but kept their data and its peer URL.
    - `doubts` has the reasons why the store may show more than one plausible history.
    """

    name: str = "own"
    disk: Disk | None = field(default_factory=Disk)
    wanted: Disk = field(default_factory=Disk)
    mistake: Write | None = None
    snapshots: list[SavedSnapshot] = field(default_factory=list)
    old_copy: Disk | None = None
    doubts: set[str] = field(default_factory=set)
    members: tuple[str, ...] = ()
    client_urls: dict[str, str] = field(default_factory=dict)
    _numbers: count[int] = field(default_factory=count)

    def __post_init__(self) -> None:
        self.members = self.members or self.new_machines(1)

    def new_machines(self, number: int) -> tuple[str, ...]:
        return tuple(f"{self.name}{next(self._numbers)}" for _ in range(number))

    def change_address(self, *, keeps_host: bool) -> None:
        for name in self.members:
            number = next(self._numbers)
            host = self.client_urls.get(name, f"https://{name}.example:2379").rpartition(":")[0]
            self.client_urls[name] = f"{host}:{20000 + number}" if keeps_host else f"https://host{number}.example:2379"

    def new_cluster_id(self) -> int:
        return 0xA000 + next(self._numbers)

    def continue_with(self, disk: Disk) -> None:
        """Change the disk in a way that loses no write."""
        assert self.is_as_wanted
        assert disk.writes == self.wanted.writes
        self.disk = self.wanted = disk

    @property
    def is_as_wanted(self) -> bool:
        return self.disk == self.wanted

    def write(self, number: int, *, overwrites: bool = False) -> None:
        """Put new keys, or overwrite existing ones."""
        assert self.disk is not None
        was_as_wanted = self.is_as_wanted
        existing = self.disk.keys
        for index in range(number):
            serial = next(self._numbers)
            key = existing[index % len(existing)] if overwrites and existing else f"/{self.name}/{serial}"
            self.disk = self.disk.with_write(key, f"{self.name} {serial}")
        if was_as_wanted:
            self.wanted = self.disk

    def delete_by_mistake(self) -> None:
        assert self.disk is not None
        self.disk = self.disk.with_write(self.disk.keys[0], None)
        self.mistake = self.disk.writes[-1]

    def replace_disk(self, disk: Disk | None, *, cause: str = "") -> None:
        """Continue with other data. If that data has everything that was saved, no store can show the loss."""
        self.disk = disk
        if disk is not None:
            self.doubts.add(cause)
            if self.is_acceptable(disk, counts_safety=True):
                self.wanted = disk
                self.mistake = None

    def accept(self) -> None:
        """Make the current data the wanted data."""
        assert self.disk is not None
        self.wanted = self.disk
        self.mistake = None

    def recovered(self, source: Disk, cluster_id: int) -> Disk:
        highest = max(snapshot.disk.revision for snapshot in self.snapshots)
        return source.restored(cluster_id=cluster_id, revision=highest + BUMP)

    def recover(self, source: Disk, cluster_id: int) -> None:
        self.disk = self.recovered(source, cluster_id)
        self.old_copy = None
        self.doubts.clear()
        self.accept()

    def best_snapshot(self, *, counts_safety: bool) -> SavedSnapshot:
        """Return the snapshot with the most wanted data among all that were ever saved, even if it was pruned."""
        usable = [s for s in self.snapshots if self.wanted.contains(s.disk) and (counts_safety or not s.is_safety)]
        return max(reversed(usable), key=lambda snapshot: len(snapshot.disk.writes))

    def is_acceptable(self, disk: Disk, *, counts_safety: bool = False) -> bool:
        """Return whether the user gets back everything wanted that was saved, and nothing that was to be rolled back."""
        return disk.contains(self.best_snapshot(counts_safety=counts_safety).disk) and self.mistake not in disk.writes
