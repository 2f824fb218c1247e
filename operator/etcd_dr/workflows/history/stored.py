"""Presents a store's change log and snapshots as sources of key versions.

Sources are listed from the catalog alone. A snapshot is downloaded when it is read, and only one is kept at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import cached_property

from etcd_dr.domain.changes.abandoned import describe_abandoned
from etcd_dr.domain.changes.change_log import ChangeLog, LogSpan
from etcd_dr.domain.changes.selection import logged_revisions, resolve_history
from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.timeline import ObservedChange
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.clones import describe_rivals
from etcd_dr.domain.snapshots.revision_bump import revision_of, share_history
from etcd_dr.domain.snapshots.revision_ranges import RevisionRange, revision_ranges
from etcd_dr.domain.snapshots.selection import AtRevision
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.etcd import DatabaseHistory
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.changes.build import RestorePointDependencies
from etcd_dr.workflows.history.change_log import ChangeLogReader, open_logged, parse_change
from etcd_dr.workflows.history.databases import open_stored
from etcd_dr.workflows.history.reversal import reverse_changes
from etcd_dr.workflows.history.sources import DatabaseSource, HistorySource, RangeSource, cluster_id_of, skip_updates

_SEGMENT_TIME_PRECISION = timedelta(seconds=1)
_MAX_COMPARED_GAPS = 3
"""The maximum number of change log gaps to search for deletions. Each search reads two snapshots."""


@dataclass(frozen=True, slots=True)
class UnrecordedInterval:
    """An interval in which no changes were recorded.

    `revision` is the last recorded revision before the gap. `adjacent_snapshots` contains the last snapshot before the
    gap and the first snapshot after it, or is None if they are unavailable or should not be read.
    """

    since: datetime
    until: datetime
    revision: int
    adjacent_snapshots: tuple[Snapshot, Snapshot] | None


@dataclass(frozen=True, slots=True)
class _RangeFilter:
    key_range: KeyRange

    @property
    def key_substrings(self) -> Sequence[bytes]:
        return (self.key_range.prefix,)

    def may_match_key(self, key: bytes) -> bool:
        return key in self.key_range


@dataclass(kw_only=True)
class LoggedSource(RangeSource):
    """A base snapshot and the part of the change log that follows it."""

    store: StoredHistory
    span: LogSpan
    base: Snapshot

    @property
    def after(self) -> int:
        return revision_of(self.base)

    def state_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        changed: set[bytes] = set()
        for version, _, _ in self._newest_first(key_range, revision, with_values=True):
            if version.key not in changed:
                changed.add(version.key)
                if version.value is not None:
                    yield version
        for version in self.store.load(self.base).range_at(key_range, self.after):
            if version.key not in changed:
                yield version

    def changes(
        self, key_range: KeyRange, until: int, scratch: ScratchSpace, *, with_values: bool
    ) -> Iterator[ObservedChange]:
        newest_first = self._newest_first(key_range, until, with_values=with_values)
        return reverse_changes(skip_updates(newest_first, key_range), scratch)

    @contextmanager
    def open_database(self, revision: int) -> Iterator[DatabaseSource]:
        """Build a database with all keys up to `revision`, which is much faster than `state_at` for many changes."""
        restore_point = ChangeLog((self.span,)).at_revision(revision, self.store.catalog.snapshots)
        if restore_point is None:
            raise AssertionError(f"revision {revision} is not in {self.describe()}")
        with open_logged(restore_point, dependencies=self.store.dependencies) as database:
            yield DatabaseSource.of(database)

    def _newest_first(self, key_range: KeyRange, until: int, *, with_values: bool) -> Iterator[ObservedChange]:
        if until > self.after:
            for change in self.store.log_reader.changes_between(
                _RangeFilter(key_range), self.span, after=self.after, until=until
            ):
                yield ObservedChange.of(parse_change(change), change.at, with_values=with_values)


StoredSource = LoggedSource | DatabaseSource


class StoredHistory:
    """The sources in a cluster's store. They can be read until `close` is called.

    Attributes:
        snapshots: The snapshots that are not known to be damaged, oldest first.
        spans: The usable parts of the change log, oldest first.
    """

    def __init__(
        self, catalog: Catalog, log: ChangeLog, dependencies: RestorePointDependencies, *, warn: Callable[[str], object]
    ) -> None:
        self.catalog = catalog
        self.log = log
        self.dependencies = dependencies
        self.snapshots = [snapshot for snapshot in catalog.snapshots if not snapshot.is_damaged]
        self.spans = log.without_mismatches(catalog.snapshots).spans
        self.log_reader = ChangeLogReader(self.spans, dependencies)
        self._warn = warn
        self._stack = ExitStack()
        self._loaded: tuple[Snapshot, DatabaseHistory] | None = None
        if catalog.move is not None:
            warn(catalog.move.description)
        if catalog.rivals and not catalog.is_located:
            warn(f"only the backups of the original machines are searched: {describe_rivals(catalog.rivals)}")

    def close(self) -> None:
        self._loaded = None
        self._stack.close()

    @property
    def unusable_count(self) -> int:
        """The number of snapshots that cannot be searched, because they are damaged, unreadable or untrusted."""
        return len(self.catalog.all_snapshots) - len(self.snapshots) + len(self.catalog.unreadable)

    def newest_first(self) -> Iterator[StoredSource]:
        """Yield all sources, without the revisions that a cluster restore is known to have discarded."""
        covered = {base.id for _, bases in self.spans_with_bases for base in bases}
        history = self._current_history()
        for snapshot in reversed(self.snapshots):
            sources: list[StoredSource] = []
            for span, bases in reversed(self.spans_with_bases):
                if bases[-1] is snapshot:
                    sources += self._split_span(span, bases)
            if snapshot.id not in covered:
                sources.append(self._snapshot_source(snapshot))
            for source in sources:
                if history is not None and history.reuses(snapshot, source.until):
                    source.until = history.shared_with(snapshot) or 0
                    source.taken_at = None
                if source.after <= source.until:
                    yield source

    def _split_span(self, span: LogSpan, bases: Sequence[Snapshot]) -> Iterator[StoredSource]:
        """Yield a span in parts of doubling length, so that recent changes are found without reading the whole log.

        Each part is followed by the snapshots within it, which are needed only if that part is unreadable.
        """
        end = len(bases)
        until = span.last
        while end:
            start = max(0, end - max(1, len(bases) - end))
            part = self._log_source(span, bases[start], until)
            yield part
            for snapshot in reversed(bases[start + 1 : end + 1]):
                yield self._snapshot_source(snapshot, after=part.after)
            end = start
            until = part.after
        yield self._snapshot_source(bases[0])

    def newest_snapshots(self, limit: int, *, skip_logged: bool = False) -> list[DatabaseSource]:
        """Return up to `limit` snapshots, newest first, including snapshots that a cluster restore discarded.

        `skip_logged` omits the snapshots that can be built from an earlier snapshot and the change log.
        """
        skipped = {base.id for _, bases in self.spans_with_bases for base in bases[1:]} if skip_logged else set()
        snapshots = [snapshot for snapshot in reversed(self.snapshots) if snapshot.id not in skipped]
        return [self._snapshot_source(snapshot) for snapshot in snapshots[:limit]]

    def containing(self, revision: int) -> Iterator[StoredSource]:
        """Yield the sources that may have the state at a revision. Raises RevisionAmbiguous if it was reused."""
        history = resolve_history(self.catalog, self.log, AtRevision(revision))
        if history and (warning := describe_abandoned(self.catalog, self.log, history.snapshots[0], revision)):
            self._warn(warning)
        snapshots = [snapshot for snapshot in self.snapshots if not (history and history.excludes(snapshot, revision))]
        for span, bases in reversed(self.spans_with_bases):
            earlier = [base for base in bases if revision_of(base) < revision <= span.last]
            if earlier and earlier[-1] in snapshots:
                yield self._log_source(span, earlier[-1], span.last)
        later = [self._snapshot_source(snapshot) for snapshot in snapshots if revision_of(snapshot) >= revision]
        yield from (source for source in later if source.after <= revision)
        # Compaction keeps the last version of each key, so the next snapshot may still have a single key's version.
        yield from [source for source in later if source.after > revision][:1]

    def following(self, snapshot_id: str) -> Iterator[StoredSource]:
        """Yield the change log that continues from a snapshot."""
        for span, bases in reversed(self.spans_with_bases):
            yield from (self._log_source(span, base, span.last) for base in bases if str(base.id) == snapshot_id)

    def revision_before(self, time: datetime, newest: HistorySource) -> int:
        """Return a revision in the history of `newest` that was written before `time`, or 0 if none is known."""
        for snapshot in reversed(self.snapshots):
            if (
                snapshot.summary.finished_at < time
                and share_history(snapshot, self.snapshots[-1])
                and newest.cluster_id in (None, cluster_id_of(snapshot))
                and revision_of(self.snapshots[-1]) <= newest.until
            ):
                return revision_of(snapshot)
        return 0

    def times_of(self, key_range: KeyRange, changes: Collection[tuple[int, bytes]]) -> dict[int, datetime]:
        """Look up (revision, key) pairs in the change log, and return the time of each revision that it contains."""
        times: dict[int, datetime] = {}
        history = self._current_history()
        for span, bases in self.spans_with_bases:
            revisions = [revision for revision, _ in changes if span.first <= revision <= span.last]
            if not revisions or (history is not None and history.reuses(bases[0], max(revisions))):
                continue
            for change in self.log_reader.changes_between(
                _RangeFilter(key_range), span, after=min(revisions) - 1, until=max(revisions)
            ):
                if change.at is not None and (change.revision, parse_record_key(change.record)) in changes:
                    times[change.revision] = change.at
        return times

    def gaps(self, since: datetime) -> list[UnrecordedInterval]:
        """Return the gaps in the change log that end after `since`, newest first."""
        gaps = [gap for gap in _find_gaps(self.spans, self.catalog.snapshots) if gap.until > since][::-1]
        return [
            *gaps[:_MAX_COMPARED_GAPS],
            *(replace(gap, adjacent_snapshots=None) for gap in gaps[_MAX_COMPARED_GAPS:]),
        ]

    def load(self, snapshot: Snapshot) -> DatabaseHistory:
        """Download a snapshot. It can be read until another snapshot is loaded."""
        if self._loaded is None or self._loaded[0] is not snapshot:
            self.close()
            database = self._stack.enter_context(open_stored(snapshot, dependencies=self.dependencies))
            self._loaded = snapshot, database.versions
        return self._loaded[1]

    @cached_property
    def spans_with_bases(self) -> list[tuple[LogSpan, list[Snapshot]]]:
        return [(span, bases) for span in self.spans if (bases := span.bases(self.catalog.snapshots))]

    def _current_history(self) -> RevisionRange | None:
        histories = revision_ranges(self.catalog.tree, self.snapshots, logged=logged_revisions(self.catalog, self.log))
        return next((history for history in histories if self.snapshots[-1] in history), None)

    def _snapshot_source(self, snapshot: Snapshot, *, after: int = 0) -> DatabaseSource:
        return DatabaseSource(
            name=f"snapshot {snapshot.id}",
            until=revision_of(snapshot),
            from_argument=str(snapshot.id),
            taken_at=snapshot.taken_at,
            cluster_id=cluster_id_of(snapshot),
            load=lambda: self.load(snapshot),
            oldest_revision=max(after, snapshot.summary.compact_revision),
        )

    def _log_source(self, span: LogSpan, base: Snapshot, until: int) -> LoggedSource:
        return LoggedSource(
            name="the change log",
            until=until,
            from_argument=str(base.id),
            cluster_id=cluster_id_of(base),
            store=self,
            span=span,
            base=base,
        )


def _find_gaps(spans: Sequence[LogSpan], snapshots: Sequence[Snapshot]) -> Iterator[UnrecordedInterval]:
    last: LogSpan | None = None
    for span in sorted(spans, key=lambda span: span.since):
        if last is not None and span.since > last.until + _SEGMENT_TIME_PRECISION:
            before = last.bases(snapshots)
            after = span.bases(snapshots)
            yield UnrecordedInterval(
                last.until, span.since, last.last, (before[-1], after[0]) if before and after else None
            )
        last = span if last is None or span.until > last.until else last
