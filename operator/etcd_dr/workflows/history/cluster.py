"""The history of a cluster's keys: first etcd's own history, then the change log and the stored snapshots.

Older sources are opened only if the newer ones do not have the answer. An unreadable source is reported and skipped. If
the search then finds nothing, it fails with that source's error. A missing etcd permission always fails the search.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Generic, TypeVar

from etcd_dr.domain.keys.history import HistoryGap
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    KubernetesError,
    LocalStorageFull,
    NoUsableMember,
    RevisionUnavailable,
    SnapshotAmbiguous,
    UsageError,
)
from etcd_dr.workflows.history.sources import HistorySource

if TYPE_CHECKING:
    from etcd_dr.workflows.history.stored import StoredHistory, StoredSource  # Loads numpy.

MAX_SEARCHED_SNAPSHOTS = 10
MAX_LISTED_SOURCES = 6
PrimaryT = TypeVar("PrimaryT", bound=HistorySource)
_StateT = TypeVar("_StateT")


@dataclass(frozen=True)
class CompactedState(Generic[_StateT]):
    """Specific keys that all exist in a source's oldest state. `last_write` is the newest of their revisions."""

    state: _StateT
    last_write: int


@dataclass
class ClusterHistory(Generic[PrimaryT]):
    """The sources of one search, and a record of the sources that it has read or skipped.

    `open_primary` opens the running cluster or the source that the user specified. If `is_explicit` is set, no other
    source can replace it, although the change log can continue it. `primary` is the source that it opened last.
    """

    open_primary: Callable[[], AbstractContextManager[PrimaryT]] | None
    open_store: Callable[[], StoredHistory] | None
    warn: Callable[[str], object]
    is_explicit: bool = False
    primary: PrimaryT | None = field(default=None, init=False)
    searched: list[str] = field(default_factory=list, init=False)
    gaps: list[HistoryGap] = field(default_factory=list, init=False)
    failures: dict[str, EtcdDrError] = field(default_factory=dict, init=False)

    def read_at(
        self,
        revision: int,
        read: Callable[[PrimaryT | StoredSource], _StateT],
        read_compacted: Callable[[PrimaryT | StoredSource], CompactedState[_StateT] | None],
    ) -> _StateT | None:
        """Return the state at exactly `revision` from the first source that has it, or None.

        `read` reads a source that contains the revision. `read_compacted` reads a source whose history starts later.
        Compaction keeps the last version of each key, so that source still has the keys that have not changed since.

        A restore with a revision bump also makes keys look unchanged, because it discards their later versions. If a
        source may be from after such a restore, and no other source has the revision, SnapshotAmbiguous is raised.

        Raises RevisionAmbiguous if the store is needed, and a cluster restore has reused the revision.
        """
        uncertain: list[tuple[str, int]] = []

        def try_source(source: PrimaryT | StoredSource) -> _StateT | None:
            try:
                if source.after <= revision <= source.until:
                    return read(source)
                compacted = read_compacted(source) if revision < source.after else None
            except RevisionUnavailable:
                self.searched.append(escape_unprintable(f"{source.name} (compacted during the search)"))
                return None
            if compacted is not None and compacted.last_write <= revision:
                if compacted.last_write == revision or source.after - revision < MIN_BUMP:
                    return compacted.state
                uncertain.append((source.describe(), compacted.last_write))
            self.searched.append(source.describe())
            return None

        if self.open_primary is not None:
            with self.skip_if_unreadable("etcd"), self.open_primary() as primary:
                self.primary = primary
                if (state := try_source(primary)) is not None:
                    return state
        for source in self._stored_sources_with(revision):
            with self.skip_if_unreadable(source.name):
                if (state := try_source(source)) is not None:
                    return state
        if uncertain:
            description, last_write = uncertain[0]
            raise SnapshotAmbiguous(
                f"no readable source contains revision {revision}. The last earlier version in {description} is from "
                f"revision {last_write}. Either it was still current at revision {revision}, or a restore with a "
                "revision bump has discarded a later version",
                next_step=f"To use that version, specify --at-revision {last_write}.",
            )
        if not self.is_explicit and self.store is not None:
            self.searched += [source.describe() for source in self.store.newest_first()]
        return None

    def _stored_sources_with(self, revision: int) -> Iterable[StoredSource]:
        if self.store is None:
            return ()
        if self.is_explicit and self.primary is not None:
            return self.store.following(self.primary.from_argument or "")
        return self.store.containing(revision)

    @cached_property
    def store(self) -> StoredHistory | None:
        """The store, or None if it is not configured or not readable."""
        if self.open_store is not None:
            with self.skip_if_unreadable("the store"):
                store = self.open_store()
                if count := store.unusable_count:
                    self.gaps.append(HistoryGap(f"skipped {format_count(count, 'damaged or untrusted snapshot')}"))
                return store
        return None

    @contextmanager
    def skip_if_unreadable(self, name: str) -> Iterator[None]:
        """Report and suppress an error of the source `name`, if another source can replace it."""
        try:
            yield
        except (AccessDenied, Cancelled, KubernetesError, LocalStorageFull, UsageError):
            raise
        except EtcdDrError as error:
            if self.is_explicit or self.open_store is None:
                raise
            if name not in self.failures:
                self.failures[name] = error
                self.warn(escape_unprintable(f"cannot read {name}: {error}"))
                self.gaps.append(HistoryGap(f"{name} could not be read"))

    def raise_if_incomplete(self) -> None:
        """Raise the error of the first unreadable source, so that a failed search never looks like an empty result."""
        if self.failures:
            raise next(iter(self.failures.values()))
        if self.open_primary is None and self.open_store is None:
            raise self.no_source_error()

    def format_searched(self) -> str:
        names = list(dict.fromkeys(self.searched))
        if len(names) > MAX_LISTED_SOURCES:
            names[MAX_LISTED_SOURCES:] = [format_count(len(names) - MAX_LISTED_SOURCES, "older source")]
        return " or ".join(names) or "the store, which has no usable snapshots"

    def no_source_error(self) -> NoUsableMember:
        """Return the error for a search that could not read any source, which differs from an empty result."""
        is_configured = self.open_primary is not None or self.open_store is not None
        return NoUsableMember(
            "cannot read from any member or stored snapshot"
            if is_configured
            else "no etcd endpoints or snapshot store configured",
            next_step="Specify the members with --endpoints https://HOST:2379 --cacert FILE --cert FILE --key FILE, "
            "or a snapshot source with --store PLACE or --from FILE.",
        )
