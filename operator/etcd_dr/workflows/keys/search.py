"""Searches the history of a key range: first etcd's own history, then the change log and the stored snapshots.

Older sources are opened only if the newer ones do not have the answer. An unreadable source is reported and skipped. If
the search then finds nothing, it fails with that source's error. A missing etcd permission always fails the search.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property, partial
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.history import (
    DeletedKey,
    DeletedKeys,
    HistoryGap,
    KeyHistoryEntry,
    KeyHistoryResult,
    PastQuery,
    RangeDeletion,
)
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.timeline import DeletionTimeline, HistoryPeriod, ObservedChange, RemovalGroup, can_follow
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    KeyNotFound,
    LocalStorageFull,
    RevisionUnavailable,
    SnapshotNotFound,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.keys.past import PastRange, open_key_table
from etcd_dr.workflows.keys.range_sources import FIRST_REVISION, ClusterRange, DatabaseRange, RangeSource
from etcd_dr.workflows.keys.windows import MAX_SEARCHED_SNAPSHOTS, no_source_error

if TYPE_CHECKING:
    from etcd_dr.workflows.keys.stored_ranges import StoredRanges  # Loads numpy.

_Result = TypeVar("_Result")
_COMPACTION_RETRIES = 2
_MAX_LISTED_SOURCES = 6
_COMPACTED = "they were compacted, and no searched source contains them"


class _SourcePeriod(NamedTuple):
    """A period with its source. `changes` is kept only for a single key, oldest first."""

    source: RangeSource
    period: HistoryPeriod
    changes: Sequence[ObservedChange]


_PeriodReader = Callable[[RangeSource, int | None], _SourcePeriod]


class _LastDeletion(NamedTuple):
    """The most recent deletion and its source. `PastRange` describes the other fields."""

    source: RangeSource
    deletion: RangeDeletion
    others: tuple[RangeDeletion, ...]
    unsearched_until: int
    newer_source_error: EtcdDrError | None


@dataclass
class RangeSearch:
    """One search. The keys that it returns can be read until `stack` is closed.

    `open_primary` opens the running cluster or the source that the user specified. If `is_explicit` is set, no
    other source can replace it, although the change log can continue it. `searches_store` extends its history backward
    with the change log and the stored snapshots.
    """

    key_range: KeyRange
    open_primary: Callable[[], RangeSource] | None
    open_store: Callable[[], StoredRanges] | None
    stack: ExitStack
    scratch: ScratchSpace
    context: Context
    warn: Callable[[str], object]
    is_explicit: bool = False
    searches_store: bool = True
    _searched: list[str] = field(default_factory=list)
    _gaps: list[HistoryGap] = field(default_factory=list)
    _failures: dict[str, EtcdDrError] = field(default_factory=dict)

    def final_state(self) -> PastRange:
        """Return the newest state in the primary source."""

        def read() -> PastRange:
            if self.open_primary is None:
                raise no_source_error(is_configured=False)
            source = self.open_primary()
            return self._read_state(source, source.until)

        return _retry_after_compaction(read)

    def at_revision(self, revision: int) -> PastRange:
        """Return the state at exactly this revision. Raises SnapshotNotFound if no source contains it."""
        primary = None
        if self.open_primary is not None:
            with self._skip_if_unreadable("etcd"):
                primary = self.open_primary()
                if (past := self._try_revision(primary, revision)) is not None:
                    return past
        sources: Iterable[RangeSource] = ()
        if (store := self._store) is not None:
            if self.is_explicit and primary is not None:
                sources = store.following(primary.from_argument or "")
            else:
                sources = store.containing(revision)
        for source in sources:
            with self._skip_if_unreadable(source.name):
                if (past := self._try_revision(source, revision)) is not None:
                    self._warn_if_diverged(past, primary)
                    return past
        self._raise_if_incomplete()
        if store is not None and not self.is_explicit:
            self._searched += [source.describe() for source in store.newest_first()]
        raise SnapshotNotFound(
            f"revision {revision} is not available in {self._format_searched()}", next_step=self._older_source_hint()
        )

    def _try_revision(self, source: RangeSource, revision: int) -> PastRange | None:
        try:
            if source.after <= revision <= source.until:
                return self._read_state(source, revision)
            if self.key_range.is_single_key and revision < source.after:
                # Compaction keeps the last version of each key, which may be old enough.
                versions = [version for version in source.state_at(source.after) if version.revision <= revision]
                if versions:
                    return self._read_state(source, revision, versions)
        except RevisionUnavailable:
            self._searched.append(escape_unprintable(f"{source.name} (compacted during the search)"))
        else:
            self._searched.append(source.describe())
        return None

    def _warn_if_diverged(self, past: PastRange, primary: RangeSource | None) -> None:
        if not isinstance(primary, ClusterRange):
            return
        current = primary.client.read_range(self.key_range, keys_only=True)
        if past.revision > primary.until or not all(
            can_follow(version, past.keys.get(version.key), revision=past.revision) for version in current
        ):
            self.warn(
                f"{past.headline} is not part of the running cluster's history. The cluster may have been restored or "
                "replaced since then."
            )

    def before_deletion(self, ignored_revisions: Sequence[range] = ()) -> PastRange:
        """Return the state just before the most recent deletion. Raises KeyNotFound if none is found."""

        def read() -> PastRange:
            last = self._find_last_deletion(ignored_revisions)
            past = self._read_state(last.source, last.deletion.revision_before)
            if not last.deletion.is_exact:
                self._warn_of_inferred(past, last.deletion, ignored_revisions)
            return replace(
                past,
                deletion=last.deletion,
                other_deletions=last.others,
                unsearched_until=last.unsearched_until,
                newer_source_error=last.newer_source_error,
            )

        return _retry_after_compaction(read)

    def _find_last_deletion(self, ignored_revisions: Sequence[range]) -> _LastDeletion:
        timeline = DeletionTimeline(ignored_revisions)
        sources = []
        unsearched_until = 0
        error = None
        for source, period, _ in self._periods(ignored_revisions=ignored_revisions):
            if not timeline.groups:
                error = next(iter(self._failures.values()), None)
            sources.append(source)
            timeline.add_older(period)
            if timeline.has_newest_deletion:
                if self.searches_store and self.open_store is not None and period.after > FIRST_REVISION:
                    unsearched_until = period.after
                break
        if not timeline.groups:
            self._raise_if_incomplete()
            raise self._no_deletion_error(leased_count=len(timeline.missing_leased_keys))
        newest, *older = (_summarize(group, sources) for group in timeline.groups)
        is_likely_partial = newest.key_count > 1 or newest.revision_before == sources[-1].after
        if not timeline.has_newest_deletion and is_likely_partial:
            self.warn(
                f"the available history starts at revision {sources[-1].after}. If the deletion started earlier, the "
                "keys that it deleted first are not included."
            )
        others = tuple(other for other in older if other.missing_count)
        return _LastDeletion(sources[timeline.groups[0].period_index], newest, others, unsearched_until, error)

    def _warn_of_inferred(self, past: PastRange, deletion: RangeDeletion, ignored_revisions: Sequence[range]) -> None:
        self.warn(
            f"the deletion itself is no longer in the available history. Using {past.headline}, the newest known "
            "state that has the keys. Changes between this state and the deletion are unknown."
        )
        if any(own.start <= deletion.last_revision and deletion.first_revision < own.stop for own in ignored_revisions):
            self.warn("an earlier key restore or undo ran in the same period, and may have deleted these keys")

    def _no_deletion_error(self, *, leased_count: int) -> KeyNotFound:
        details = [f"no deletion found in {self._format_searched()}", *map(str, self._gaps[:_MAX_LISTED_SOURCES])]
        if leased_count:
            details.append(f"ignored {format_count(leased_count, 'deleted key')} that had a lease")
        return KeyNotFound(
            "; ".join(details),
            subject=str(self.key_range),
            next_step=hint("Check the spelling of the key or prefix.", self._older_source_hint()),
        )

    def deleted(self, since: datetime | None = None, *, with_values: bool = False) -> DeletedKeys:
        """Return the keys that are still deleted. `since` excludes only deletions that are known to be older."""
        timeline = DeletionTimeline()
        sources: list[RangeSource] = []
        floor = 0
        for source, period, _ in self._periods(with_values=with_values):
            if not sources and since is not None and self._store is not None:
                floor = self._store.revision_before(since, source)
            sources.append(source)
            timeline.add_older(period)
            if period.after <= floor:
                break
        times = self._times_of(
            (request.revision, request.writes[0].version.key)
            for group in timeline.groups
            for request in group.requests
            if request.writes and request.at is None and request.revision > floor
        )
        keys: list[DeletedKey] = []
        deletions = []
        for group in timeline.groups:
            deletion = _summarize(group, sources)
            deletion = replace(deletion, at=deletion.at or times.get(deletion.first_revision))
            missing: list[DeletedKey] = []
            for request in group.requests:
                at = request.at or times.get(request.revision)
                if request.revision > floor and (since is None or at is None or at >= since):
                    missing += (
                        DeletedKey(write.version, write.size_bytes, request.revision, at, deletion)
                        for write in request.writes
                    )
            if missing:
                keys += sorted(missing, key=lambda deleted: deleted.last_version.key)
                deletions.append(deletion)
        if not keys:
            self._raise_if_incomplete()
        if since is not None and any(key.at is None for key in keys):
            self.warn("deletions without a recorded time are included, although they may be older than --since")
        leased_count = sum(revision > floor for revision in timeline.missing_leased_keys.values())
        newest = sources[0]
        return DeletedKeys(
            tuple(keys),
            tuple(deletions),
            newest.name,
            newest.until,
            tuple(self._searched),
            tuple(self._gaps),
            leased_count,
        )

    def history(self, *, limit: int | None = None, until: int | None = None) -> KeyHistoryResult:
        """Return the newest `limit` versions and deletions of a single key, up to the revision `until`."""
        key = self.key_range.prefix
        entries: dict[int, KeyHistoryEntry] = {}
        revisions: list[int] = []
        newer = None
        for source, period, changes in self._periods(with_values=True):
            if newer is not None and period.deleted_before(newer):
                recreated = newer.initial.get(key)
                latest = recreated.version.create_revision - 1 if recreated else newer.after
                entries[latest] = KeyHistoryEntry(
                    KeyVersion(key, latest, None), source.name, is_exact=latest == period.until + 1
                )
            for version, _, at in (*period.initial.values(), *changes):
                if version.revision not in entries or at is not None:
                    entries[version.revision] = KeyHistoryEntry(version, source.name, at)
            newer = period
            revisions = sorted((revision for revision in entries if until is None or revision <= until), reverse=True)
            if limit is not None and len(revisions) > limit:
                break
        if not revisions:
            self._raise_if_incomplete()
        is_truncated = limit is not None and len(revisions) > limit
        revisions = revisions[:limit]
        times = self._times_of((revision, key) for revision in revisions if entries[revision].at is None)
        timed = tuple(
            replace(entries[revision], at=times.get(revision, entries[revision].at)) for revision in revisions
        )
        return KeyHistoryResult(key, timed, tuple(self._searched), tuple(self._gaps), is_truncated)

    def _periods(
        self, *, with_values: bool = False, ignored_revisions: Sequence[range] = ()
    ) -> Iterator[_SourcePeriod]:
        """Yield at least one period. Periods are from one history, do not overlap, and are ordered newest first."""
        newer = None
        read = partial(self._read_period, with_values=with_values, ignored_revisions=ignored_revisions)
        if (primary := self._read_primary(read)) is not None:
            yield primary
            newer = primary.period
            if newer.after == FIRST_REVISION:
                return
        reason = _COMPACTED
        snapshot_count = 0
        store = self._store if self.searches_store else None
        for source in store.newest_first() if store is not None else ():
            if newer is not None and source.after >= newer.after:
                continue
            snapshot_count += isinstance(source, DatabaseRange)
            if snapshot_count > MAX_SEARCHED_SNAPSHOTS:
                reason = f"the search stopped after {format_count(MAX_SEARCHED_SNAPSHOTS, 'snapshot')}"
                break
            if (older := self._read_older(source, newer, read)) is not None:
                yield older
                newer = older.period
        if newer is None:
            self._raise_if_incomplete()
            raise no_source_error(is_configured=self.open_store is not None)
        if newer.after > FIRST_REVISION:
            self._gaps.append(HistoryGap(reason, FIRST_REVISION + 1, newer.after))

    def _read_primary(self, read: _PeriodReader) -> _SourcePeriod | None:
        if (open_primary := self.open_primary) is not None:
            with self._skip_if_unreadable("etcd"):
                primary = _retry_after_compaction(lambda: read(open_primary(), None))
                source = primary.source
                self._searched.append(source.describe())
                if not (source.is_complete_at(source.after) and source.is_complete_at(source.until)):
                    self._gaps.append(HistoryGap("the WAL is incomplete, so some keys and deletions may be missing"))
                return primary
        return None

    def _read_older(
        self, source: RangeSource, newer: HistoryPeriod | None, read: _PeriodReader
    ) -> _SourcePeriod | None:
        until = source.until if newer is None else min(source.until, newer.after)
        with self._skip_if_unreadable(source.name):
            older = read(source, until)
            if newer is not None and not older.period.can_precede(newer):
                self._gaps.append(
                    HistoryGap(f"skipped {source.describe()}, which is from a different history of the cluster")
                )
                return None
            if newer is not None and until < newer.after:
                self._gaps.append(HistoryGap(_COMPACTED, until + 1, newer.after))
            self._searched.append(source.describe(until))
            return older
        return None

    def _read_period(
        self, source: RangeSource, until: int | None, *, with_values: bool, ignored_revisions: Sequence[range]
    ) -> _SourcePeriod:
        self.context.raise_if_cancelled()
        until = until or source.until
        initial = {
            version.key: ObservedChange.of(version, with_values=with_values)
            for version in source.state_at(source.after)
        }
        changes = source.changes(until, self.scratch, with_values=with_values) if until > source.after else ()
        kept: Sequence[ObservedChange] = ()
        if self.key_range.is_single_key:
            changes = kept = list(changes)
        period = HistoryPeriod.replay(
            initial, changes, after=source.after, until=until, ignored_revisions=ignored_revisions
        )
        return _SourcePeriod(source, period, kept)

    def _read_state(self, source: RangeSource, revision: int, versions: Sequence[KeyVersion] = ()) -> PastRange:
        keys = self.stack.enter_context(open_key_table(versions or source.state_at(revision), scratch=self.scratch))
        is_complete = bool(versions) or source.is_complete_at(revision)
        if not is_complete:
            self.warn(
                f"the state at revision {revision} was reconstructed from an incomplete WAL. Keys may be missing, and "
                "revision numbers may differ from those that etcd assigned."
            )
        taken_at = source.taken_at if revision == source.until else None
        pinned = PastQuery(from_=source.from_argument, revision=revision)
        return PastRange(self.key_range, keys, source.name, revision, taken_at, source.cluster_id, is_complete, pinned)

    def _times_of(self, changes: Iterable[tuple[int, bytes]]) -> dict[int, datetime]:
        if self.searches_store and (wanted := set(changes)) and self._store is not None:
            with self._skip_if_unreadable("the times in the change log"):
                return self._store.times_of(wanted)
        return {}

    @cached_property
    def _store(self) -> StoredRanges | None:
        if self.open_store is not None:
            with self._skip_if_unreadable("the store"):
                store = self.open_store()
                if count := store.unusable_count:
                    self._gaps.append(HistoryGap(f"skipped {format_count(count, 'damaged or untrusted snapshot')}"))
                return store
        return None

    @contextmanager
    def _skip_if_unreadable(self, name: str) -> Iterator[None]:
        try:
            yield
        except (AccessDenied, Cancelled, LocalStorageFull, UsageError):
            raise
        except EtcdDrError as error:
            if self.is_explicit or self.open_store is None:
                raise
            if name not in self._failures:
                self._failures[name] = error
                self.warn(escape_unprintable(f"cannot read {name}: {error}"))
                self._gaps.append(HistoryGap(f"{name} could not be read"))

    def _raise_if_incomplete(self) -> None:
        """Raise the error of the first unreadable source, so that a failed search never looks like an empty result."""
        if self._failures:
            raise next(iter(self._failures.values()))
        if self.open_primary is None and self.open_store is None:
            raise no_source_error(is_configured=False)

    def _format_searched(self) -> str:
        names = list(dict.fromkeys(self._searched))
        if len(names) > _MAX_LISTED_SOURCES:
            names[_MAX_LISTED_SOURCES:] = [format_count(len(names) - _MAX_LISTED_SOURCES, "older source")]
        return " or ".join(names) or "the store, which has no usable snapshots"

    def _older_source_hint(self) -> str:
        wal = "A member's write-ahead log may still contain compacted changes. To search it, specify --from DATA_DIR."
        if self.open_store is None:
            return hint("To search a backup, specify --store PLACE or --from FILE.", wal)
        return hint(
            wal,
            "To read a snapshot instead, specify only --from SNAPSHOT. List the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        )


def _retry_after_compaction(read: Callable[[], _Result]) -> _Result:
    """Call `read` again if etcd compacts the revisions that it is reading."""
    for _ in range(_COMPACTION_RETRIES):
        with suppress(RevisionUnavailable):
            return read()
    return read()


def _summarize(group: RemovalGroup, sources: Sequence[RangeSource]) -> RangeDeletion:
    source = sources[group.period_index]
    return RangeDeletion(
        first_revision=group.first_revision,
        last_revision=group.requests[0].revision,
        key_count=sum(request.key_count for request in group.requests),
        missing_count=sum(len(request.writes) for request in group.requests),
        last_write=max(request.last_write for request in group.requests),
        at=group.requests[-1].at,
        is_exact=group.is_exact,
        source=source.name,
        from_argument=source.from_argument,
    )
