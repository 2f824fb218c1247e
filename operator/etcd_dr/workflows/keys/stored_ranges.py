"""Presents a store's change log and snapshots as sources for the history of one key range.

Sources are listed from the catalog alone. A snapshot is downloaded when it is read, and only one is kept at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from etcd_dr.domain.changes.change_log import LogSpan
from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.timeline import ObservedChange
from etcd_dr.domain.snapshots.revision_bump import RevisionHistory, histories_with, revision_of, share_history
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.etcd import DatabaseHistory
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.keys.databases import open_stored
from etcd_dr.workflows.keys.logged import LoggedKeys, parse_change
from etcd_dr.workflows.keys.range_sources import DatabaseRange, RangeSource, cluster_id_of
from etcd_dr.workflows.keys.reversal import reverse_changes


@dataclass(frozen=True, slots=True)
class _RangeFilter:
    key_range: KeyRange

    @property
    def key_substrings(self) -> Sequence[bytes]:
        return (self.key_range.prefix,)

    def may_match_key(self, key: bytes) -> bool:
        return key in self.key_range


@dataclass(kw_only=True)
class LoggedRange(RangeSource):
    """A base snapshot and the part of the change log that follows it."""

    logged: LoggedKeys
    span: LogSpan
    base_revision: int
    load_base: Callable[[], DatabaseHistory]

    @property
    def after(self) -> int:
        return self.base_revision

    def state_at(self, revision: int) -> Iterator[KeyVersion]:
        changed: set[bytes] = set()
        for version, _, _ in self._newest_first(revision, with_values=True):
            if version.key not in changed:
                changed.add(version.key)
                if version.value is not None:
                    yield version
        for version in self.load_base().range_at(self.key_range, self.after):
            if version.key not in changed:
                yield version

    def changes(self, until: int, scratch: ScratchSpace, *, with_values: bool) -> Iterator[ObservedChange]:
        return reverse_changes(self._skip_updates(self._newest_first(until, with_values=with_values)), scratch)

    def _newest_first(self, until: int, *, with_values: bool) -> Iterator[ObservedChange]:
        if until > self.after:
            for change in self.logged.changes_between(
                _RangeFilter(self.key_range), self.span, after=self.after, until=until
            ):
                yield ObservedChange.of(parse_change(change), change.at, with_values=with_values)


class StoredRanges:
    """The sources for one key range in a store. They can be read until `close` is called."""

    def __init__(self, logged: LoggedKeys, key_range: KeyRange) -> None:
        self._logged = logged
        self._key_range = key_range
        self._snapshots = [snapshot for snapshot in logged.catalog.snapshots if not snapshot.is_damaged]
        self._stack = ExitStack()
        self._loaded: tuple[Snapshot, DatabaseHistory] | None = None

    def close(self) -> None:
        self._loaded = None
        self._stack.close()

    @property
    def unusable_count(self) -> int:
        """The number of snapshots that cannot be searched, because they are damaged, unreadable or untrusted."""
        catalog = self._logged.catalog
        return len(catalog.all_snapshots) - len(self._snapshots) + len(catalog.unreadable)

    def newest_first(self) -> Iterator[RangeSource]:
        """Yield all sources, without the revisions that a cluster restore is known to have discarded."""
        covered = {base.id for _, bases in self._spans_with_bases for base in bases}
        history = self._current_history()
        for snapshot in reversed(self._snapshots):
            sources: list[RangeSource] = []
            for span, bases in reversed(self._spans_with_bases):
                if bases[-1] is snapshot:
                    sources += self._split_span(span, bases)
            if snapshot.id not in covered:
                sources.append(self._snapshot_source(snapshot))
            for source in sources:
                if history is not None and history.excludes(snapshot, source.until):
                    source.until = history.written.after
                    source.taken_at = None
                if source.after <= source.until:
                    yield source

    def _split_span(self, span: LogSpan, bases: Sequence[Snapshot]) -> Iterator[RangeSource]:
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

    def containing(self, revision: int) -> Iterator[RangeSource]:
        """Yield the sources that may have the state at a revision. Raises RevisionAmbiguous if it was reused."""
        history = self._logged.history_with(revision)
        snapshots = [snapshot for snapshot in self._snapshots if not (history and history.excludes(snapshot, revision))]
        for span, bases in reversed(self._spans_with_bases):
            earlier = [base for base in bases if revision_of(base) < revision <= span.last]
            if earlier and earlier[-1] in snapshots:
                yield self._log_source(span, earlier[-1], span.last)
        later = [self._snapshot_source(snapshot) for snapshot in snapshots if revision_of(snapshot) >= revision]
        yield from (source for source in later if source.after <= revision)
        # Compaction keeps the last version of each key, so the next snapshot may still have a single key's version.
        yield from [source for source in later if source.after > revision][:1]

    def following(self, snapshot_id: str) -> Iterator[RangeSource]:
        """Yield the change log that continues from a snapshot."""
        for span, bases in reversed(self._spans_with_bases):
            yield from (self._log_source(span, base, span.last) for base in bases if str(base.id) == snapshot_id)

    def revision_before(self, time: datetime, newest: RangeSource) -> int:
        """Return a revision in the history of `newest` that was written before `time`, or 0 if none is known."""
        for snapshot in reversed(self._snapshots):
            if (
                snapshot.summary.finished_at < time
                and share_history(snapshot, self._snapshots[-1])
                and newest.cluster_id in (None, cluster_id_of(snapshot))
                and revision_of(self._snapshots[-1]) <= newest.until
            ):
                return revision_of(snapshot)
        return 0

    def times_of(self, changes: Collection[tuple[int, bytes]]) -> dict[int, datetime]:
        """Look up (revision, key) pairs in the change log, and return the time of each revision that it contains."""
        times: dict[int, datetime] = {}
        history = self._current_history()
        for span, bases in self._spans_with_bases:
            revisions = [revision for revision, _ in changes if span.first <= revision <= span.last]
            if not revisions or (history is not None and history.excludes(bases[0], max(revisions))):
                continue
            for change in self._logged.changes_between(
                _RangeFilter(self._key_range), span, after=min(revisions) - 1, until=max(revisions)
            ):
                if change.at is not None and (change.revision, parse_record_key(change.record)) in changes:
                    times[change.revision] = change.at
        return times

    @cached_property
    def _spans_with_bases(self) -> list[tuple[LogSpan, list[Snapshot]]]:
        return [(span, bases) for span in self._logged.spans if (bases := span.bases(self._logged.catalog.snapshots))]

    def _current_history(self) -> RevisionHistory | None:
        if not self._snapshots:
            return None
        newest = self._snapshots[-1]
        histories = histories_with(revision_of(newest), self._snapshots, logged={})
        return next((history for history in histories if newest in history.snapshots), None)

    def _snapshot_source(self, snapshot: Snapshot, *, after: int = 0) -> DatabaseRange:
        return DatabaseRange(
            key_range=self._key_range,
            name=f"snapshot {snapshot.id}",
            until=revision_of(snapshot),
            from_argument=str(snapshot.id),
            taken_at=snapshot.taken_at,
            cluster_id=cluster_id_of(snapshot),
            load=lambda: self._load(snapshot),
            oldest_revision=max(after, snapshot.summary.compact_revision),
        )

    def _log_source(self, span: LogSpan, base: Snapshot, until: int) -> LoggedRange:
        return LoggedRange(
            key_range=self._key_range,
            name="the change log",
            until=until,
            from_argument=str(base.id),
            cluster_id=cluster_id_of(base),
            logged=self._logged,
            span=span,
            base_revision=revision_of(base),
            load_base=lambda: self._load(base),
        )

    def _load(self, snapshot: Snapshot) -> DatabaseHistory:
        if self._loaded is None or self._loaded[0] is not snapshot:
            self.close()
            database = self._stack.enter_context(open_stored(snapshot, dependencies=self._logged.dependencies))
            self._loaded = snapshot, database.versions
        return self._loaded[1]
