"""Reads the history of one key range from a running cluster or a database file through one interface."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.history import format_revisions
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.timeline import ObservedChange
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.ports.etcd import DatabaseHistory
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.databases import OpenDatabase
from etcd_dr.workflows.keys.reversal import reverse_changes

FIRST_REVISION = 1
"""The revision of a new cluster, which has no keys."""


@dataclass(kw_only=True)
class RangeSource(ABC):
    """A source that has every state of a range from the revision `after` to the revision `until`, inclusive.

    `from_argument` is the `--from` value that selects the source. `taken_at` is the time of the state at `until`.
    """

    key_range: KeyRange
    name: str
    until: int
    from_argument: str | None = None
    taken_at: datetime | None = None
    cluster_id: int | None = None

    @property
    @abstractmethod
    def after(self) -> int: ...

    @abstractmethod
    def state_at(self, revision: int) -> Iterator[KeyVersion]:
        """Yield the keys that existed at a revision, in any order."""

    @abstractmethod
    def changes(self, until: int, scratch: ScratchSpace, *, with_values: bool) -> Iterable[ObservedChange]:
        """Return the changes up to a revision, oldest first. For a prefix, intermediate updates may be omitted."""

    def is_complete_at(self, revision: int) -> bool:  # noqa: ARG002 - used by subclasses
        return True

    def describe(self, until: int | None = None) -> str:
        return escape_unprintable(f"{self.name} ({format_revisions(self.after, until or self.until)})")

    def _skip_updates(self, newest_first: Iterable[ObservedChange]) -> Iterator[ObservedChange]:
        """Omit the intermediate updates under a prefix, because there can be millions of them."""
        overwritten: set[bytes] = set()
        for change in newest_first:
            version = change.version
            if version.value is None:
                overwritten.discard(version.key)
            elif version.key in overwritten and version.version > 1 and not self.key_range.is_single_key:
                continue
            else:
                overwritten.add(version.key)
            yield change


@dataclass(kw_only=True)
class ClusterRange(RangeSource):
    """The uncompacted history of a running cluster. Reads raise RevisionUnavailable if etcd compacts it meanwhile."""

    client: KeyClient
    compact_revision: int

    @classmethod
    def of(cls, client: KeyClient, key_range: KeyRange, *, now: datetime) -> Self:
        compact_revision = client.compact_revision(key_range)
        status = client.status(key_range)
        return cls(
            key_range=key_range,
            name=f"etcd at {client.endpoint}",
            until=status.revision,
            taken_at=now,
            cluster_id=status.cluster_id,
            client=client,
            compact_revision=compact_revision,
        )

    @property
    def after(self) -> int:
        return max(self.compact_revision, FIRST_REVISION)

    def state_at(self, revision: int) -> Iterator[KeyVersion]:
        return self.client.read_range(self.key_range, revision=revision)

    def changes(self, until: int, scratch: ScratchSpace, *, with_values: bool) -> Iterator[ObservedChange]:  # noqa: ARG002
        for version in self.client.read_changes(self.key_range, after=self.after, until=until):
            yield ObservedChange.of(version, with_values=with_values)


@dataclass(kw_only=True)
class DatabaseRange(RangeSource):
    """The history in a snapshot, file or data directory.

    `load` is called only when keys are read. Set `oldest_revision` if it is known without loading the database.
    """

    load: Callable[[], DatabaseHistory]
    oldest_revision: int | None = None

    @classmethod
    def of(cls, database: OpenDatabase, key_range: KeyRange, *, from_argument: str | None = None) -> Self:
        snapshot = database.snapshot
        return cls(
            key_range=key_range,
            name=f"snapshot {database.name}" if snapshot else database.name,
            until=database.versions.revision,
            from_argument=str(snapshot.id) if snapshot else from_argument,
            taken_at=database.taken_at,
            cluster_id=cluster_id_of(snapshot) if snapshot else None,
            load=lambda: database.versions,
        )

    @property
    def after(self) -> int:
        oldest = self.load().compact_revision if self.oldest_revision is None else self.oldest_revision
        return max(oldest, FIRST_REVISION)

    def state_at(self, revision: int) -> Iterator[KeyVersion]:
        return self.load().range_at(self.key_range, revision)

    def changes(self, until: int, scratch: ScratchSpace, *, with_values: bool) -> Iterator[ObservedChange]:
        after = self.after
        newest_first = (
            ObservedChange.of(version, with_values=with_values)
            for version in self.load().changes()
            if after < version.revision <= until and version.key in self.key_range
        )
        return reverse_changes(self._skip_updates(newest_first), scratch)

    def is_complete_at(self, revision: int) -> bool:
        return self.load().is_complete_at(revision)


def cluster_id_of(snapshot: Snapshot) -> int | None:
    cluster_id = snapshot.summary.cluster_id
    return int(cluster_id, 16) if cluster_id else None
