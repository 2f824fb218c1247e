"""The sources of key versions. Each source has every state of the keys between two revisions.

A `RangeSource` reads one key range. A `MemberSource` and a `DatabaseSource` provide `versions`, the history of all keys.

A running cluster has two readers. `ClusterSource` streams one range, and needs permissions only for that range.
`MemberSource` needs permission for all keys, and holds their recent changes in memory for repeated passes.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.damage import DatabaseDamage
from etcd_dr.domain.keys.history import format_revisions
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.timeline import ObservedChange
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import EtcdError
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import DatabaseHistory, HistoryConnector, KeyHistory
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.history.databases import LiveSnapshotDependencies, OpenDatabase, open_live_snapshot
from etcd_dr.workflows.history.reversal import reverse_changes

FIRST_REVISION = 1
"""The revision of a new cluster, which has no keys."""
_MEMBER_TIMEOUT_SECONDS = 60.0


@dataclass(kw_only=True)
class HistorySource(ABC):
    """A source that has every state from the revision `after` to the revision `until`, inclusive.

    `from_argument` is the `--from` value that selects the source. `taken_at` is the time of the state at `until`.
    """

    name: str
    until: int
    from_argument: str | None = None
    taken_at: datetime | None = None
    cluster_id: int | None = None
    damage: DatabaseDamage | None = None

    @property
    @abstractmethod
    def after(self) -> int: ...

    def describe(self, until: int | None = None) -> str:
        return escape_unprintable(f"{self.name} ({format_revisions(self.after, until or self.until)})")


class RangeSource(HistorySource):
    @abstractmethod
    def state_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        """Yield the keys that existed at a revision, in any order."""

    @abstractmethod
    def changes(
        self, key_range: KeyRange, until: int, scratch: ScratchSpace, *, with_values: bool
    ) -> Iterable[ObservedChange]:
        """Return the changes up to a revision, oldest first. For a prefix, intermediate updates may be omitted."""

    def is_complete_at(self, revision: int) -> bool:
        return True


@dataclass(kw_only=True)
class ClusterSource(RangeSource):
    """The uncompacted history of a running cluster. Reads raise RevisionUnavailable if etcd compacts it meanwhile."""

    client: KeyClient
    compact_revision: int

    @classmethod
    def of(cls, client: KeyClient, key_range: KeyRange, *, now: datetime) -> Self:
        compact_revision = client.compact_revision(key_range)
        status = client.status(key_range)
        return cls(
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

    def state_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        return self.client.read_range(key_range, revision=revision)

    def changes(
        self,
        key_range: KeyRange,
        until: int,
        scratch: ScratchSpace,
        *,
        with_values: bool,
    ) -> Iterator[ObservedChange]:
        for version in self.client.read_changes(key_range, after=self.after, until=until):
            yield ObservedChange.of(version, with_values=with_values)


@dataclass(kw_only=True)
class DatabaseSource(RangeSource):
    """The history in a snapshot, file or data directory.

    `load` is called only when keys are read. Set `oldest_revision` if it is known without loading the database.
    """

    load: Callable[[], DatabaseHistory]
    oldest_revision: int | None = None

    @classmethod
    def of(cls, database: OpenDatabase, *, name: str = "", from_argument: str | None = None) -> Self:
        return cls(
            name=name or database.name,
            until=database.versions.revision,
            from_argument=from_argument,
            taken_at=database.taken_at,
            cluster_id=cluster_id_of(database.snapshot) if database.snapshot else None,
            damage=database.damage,
            load=lambda: database.versions,
        )

    @property
    def versions(self) -> DatabaseHistory:
        return self.load()

    @property
    def after(self) -> int:
        oldest = self.versions.compact_revision if self.oldest_revision is None else self.oldest_revision
        return max(oldest, FIRST_REVISION)

    def state_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        return self.versions.range_at(key_range, revision)

    def changes(
        self, key_range: KeyRange, until: int, scratch: ScratchSpace, *, with_values: bool
    ) -> Iterator[ObservedChange]:
        after = self.after
        newest_first = (
            ObservedChange.of(version, with_values=with_values)
            for version in self.versions.changes()
            if after < version.revision <= until and version.key in key_range
        )
        return reverse_changes(skip_updates(newest_first, key_range), scratch)

    def is_complete_at(self, revision: int) -> bool:
        return self.versions.is_complete_at(revision) and not (self.damage and self.damage.affects(0, revision))


@dataclass(kw_only=True)
class MemberSource(HistorySource):
    """The uncompacted history of all keys on a running member, without Kubernetes Events."""

    versions: KeyHistory

    @property
    def after(self) -> int:
        return max(self.versions.compact_revision, FIRST_REVISION)


@contextmanager
def open_member(
    members: HistoryConnector,
    *,
    clock: Clock,
    warn: Callable[[str], object],
    timeout_seconds: float = _MEMBER_TIMEOUT_SECONDS,
) -> Iterator[MemberSource | None]:
    """Open the history of the first member that responds, if any. The timeout applies to each request."""
    for endpoint in members.endpoints:
        with ExitStack() as stack:
            try:
                versions = stack.enter_context(members.history(endpoint, deadline=timeout_seconds))
                revision = versions.revision  # This loads the complete history.
            except EtcdError as error:
                warn(str(error))
                continue
            name = f"etcd at {endpoint}, revision {revision}"
            yield MemberSource(name=name, until=revision, taken_at=clock.now(), versions=versions)
            return
    yield None


@contextmanager
def open_member_or_snapshot(
    members: HistoryConnector | None, *, dependencies: LiveSnapshotDependencies, warn: Callable[[str], object]
) -> Iterator[MemberSource | DatabaseSource]:
    """Open the history of a member, or else of a temporary snapshot. Raises NoUsableMember if both fail.

    `members` is None if the members can be reached only through the Talos API, which cannot read keys.
    """
    if members is not None:
        with open_member(members, clock=dependencies.context.clock, warn=warn) as member:
            if member is not None:
                yield member
                return
    with open_live_source(dependencies) as snapshot:
        yield snapshot


@contextmanager
def open_live_source(dependencies: LiveSnapshotDependencies) -> Iterator[DatabaseSource]:
    """Open the history in a temporary snapshot of the running cluster."""
    with open_live_snapshot(dependencies) as database:
        yield DatabaseSource.of(database)


def skip_updates(newest_first: Iterable[ObservedChange], key_range: KeyRange) -> Iterator[ObservedChange]:
    """Omit the intermediate updates under a prefix, because there can be millions of them."""
    overwritten: set[bytes] = set()
    for change in newest_first:
        version = change.version
        if version.value is None:
            overwritten.discard(version.key)
        elif version.key in overwritten and version.version > 1 and not key_range.is_single_key:
            continue
        else:
            overwritten.add(version.key)
        yield change


def cluster_id_of(snapshot: Snapshot) -> int | None:
    cluster_id = snapshot.summary.cluster_id
    return int(cluster_id, 16) if cluster_id else None
