"""Searches a cluster's history for the past states, deletions and versions of one key range."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import NamedTuple, TypeVar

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
from etcd_dr.domain.text import format_count
from etcd_dr.errors import (
    EtcdDrError,
    KeyNotFound,
    RevisionUnavailable,
    SnapshotNotFound,
)
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.history.cluster import MAX_LISTED_SOURCES, MAX_SEARCHED_SNAPSHOTS, ClusterHistory, CompactedState
from etcd_dr.workflows.history.sources import FIRST_REVISION, ClusterSource, DatabaseSource, RangeSource
from etcd_dr.workflows.keys.past import PastRange, open_key_table

_Result = TypeVar("_Result")
_COMPACTION_RETRIES = 2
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

    `searches_store` extends the history of the primary source backward with the change log and the stored snapshots.
    """

    key_range: KeyRange
    sources: ClusterHistory[RangeSource]
    stack: ExitStack
    scratch: ScratchSpace
    context: Context
    searches_store: bool = True

    def final_state(self) -> PastRange:
        """Return the newest state in the primary source."""

        def read() -> PastRange:
            source = self._open_primary()
            return self._read_state(source, source.until)

        return _retry_after_compaction(read)

    def at_revision(self, revision: int) -> PastRange:
        """Return the state at exactly this revision. Raises SnapshotNotFound if no source contains it."""
        past = self.sources.read_at(
            revision, partial(self._read_state, revision=revision), partial(self._read_compacted, revision=revision)
        )
        if past is None:
            self.sources.raise_if_incomplete()
            raise SnapshotNotFound(
                f"revision {revision} is not available in {self.sources.format_searched()}",
                next_step=self._older_source_hint(),
            )
        primary = self.sources.primary
        if isinstance(primary, ClusterSource) and past.source != primary.name:
            with self.sources.skip_if_unreadable("etcd"):
                self._warn_if_diverged(past, primary)
        return past

    def _read_compacted(self, source: RangeSource, revision: int) -> CompactedState[PastRange] | None:
        versions = list(source.state_at(self.key_range, source.after)) if self.key_range.is_single_key else []
        if not versions:
            return None
        return CompactedState(self._read_state(source, revision, versions), versions[0].revision)

    def _warn_if_diverged(self, past: PastRange, primary: ClusterSource) -> None:
        current = primary.client.read_range(self.key_range, keys_only=True)
        if past.revision > primary.until or not all(
            can_follow(version, past.keys.get(version.key), revision=past.revision) for version in current
        ):
            self.sources.warn(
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
                error = next(iter(self.sources.failures.values()), None)
            sources.append(source)
            timeline.add_older(period)
            if timeline.has_newest_deletion:
                if self.searches_store and self.sources.open_store is not None and period.after > FIRST_REVISION:
                    unsearched_until = period.after
                break
        if not timeline.groups:
            self.sources.raise_if_incomplete()
            raise self._no_deletion_error(leased_count=len(timeline.missing_leased_keys))
        newest, *older = (_summarize(group, sources) for group in timeline.groups)
        is_likely_partial = newest.key_count > 1 or newest.revision_before == sources[-1].after
        if not timeline.has_newest_deletion and is_likely_partial:
            self.sources.warn(
                f"the available history starts at revision {sources[-1].after}. If the deletion started earlier, the "
                "keys that it deleted first are not included."
            )
        others = tuple(other for other in older if other.missing_count)
        return _LastDeletion(sources[timeline.groups[0].period_index], newest, others, unsearched_until, error)

    def _warn_of_inferred(self, past: PastRange, deletion: RangeDeletion, ignored_revisions: Sequence[range]) -> None:
        self.sources.warn(
            f"the deletion itself is no longer in the available history. Using {past.headline}, the newest known "
            "state that has the keys. Changes between this state and the deletion are unknown."
        )
        if any(own.start <= deletion.last_revision and deletion.first_revision < own.stop for own in ignored_revisions):
            self.sources.warn("an earlier key restore or undo ran in the same period, and may have deleted these keys")

    def _no_deletion_error(self, *, leased_count: int) -> KeyNotFound:
        details = [
            f"no deletion found in {self.sources.format_searched()}",
            *map(str, self.sources.gaps[:MAX_LISTED_SOURCES]),
        ]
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
            if not sources and since is not None and self.sources.store is not None:
                floor = self.sources.store.revision_before(since, source)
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
            self.sources.raise_if_incomplete()
        if since is not None and any(key.at is None for key in keys):
            self.sources.warn("deletions without a recorded time are included, although they may be older than --since")
        leased_count = sum(revision > floor for revision in timeline.missing_leased_keys.values())
        newest = sources[0]
        return DeletedKeys(
            tuple(keys),
            tuple(deletions),
            newest.name,
            newest.until,
            tuple(self.sources.searched),
            tuple(self.sources.gaps),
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
            self.sources.raise_if_incomplete()
        is_truncated = limit is not None and len(revisions) > limit
        revisions = revisions[:limit]
        times = self._times_of((revision, key) for revision in revisions if entries[revision].at is None)
        timed = tuple(
            replace(entries[revision], at=times.get(revision, entries[revision].at)) for revision in revisions
        )
        return KeyHistoryResult(key, timed, tuple(self.sources.searched), tuple(self.sources.gaps), is_truncated)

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
        store = self.sources.store if self.searches_store else None
        for source in store.newest_first() if store is not None else ():
            if newer is not None and source.after >= newer.after:
                continue
            snapshot_count += isinstance(source, DatabaseSource)
            if snapshot_count > MAX_SEARCHED_SNAPSHOTS:
                reason = f"the search stopped after {format_count(MAX_SEARCHED_SNAPSHOTS, 'snapshot')}"
                break
            if (older := self._read_older(source, newer, read)) is not None:
                yield older
                newer = older.period
        if newer is None:
            self.sources.raise_if_incomplete()
            raise self.sources.no_source_error()
        if newer.after > FIRST_REVISION:
            self.sources.gaps.append(HistoryGap(reason, FIRST_REVISION + 1, newer.after))

    def _read_primary(self, read: _PeriodReader) -> _SourcePeriod | None:
        if self.sources.open_primary is not None:
            with self.sources.skip_if_unreadable("etcd"):
                primary = _retry_after_compaction(lambda: read(self._open_primary(), None))
                source = primary.source
                self.sources.searched.append(source.describe())
                if source.damage is not None and source.damage.lost:
                    self.sources.gaps.append(
                        HistoryGap(
                            f"the database is damaged, so changes in {source.damage.format_lost()} may be missing"
                        )
                    )
                elif not (source.is_complete_at(source.after) and source.is_complete_at(source.until)):
                    self.sources.gaps.append(
                        HistoryGap("the WAL is incomplete, so some keys and deletions may be missing")
                    )
                return primary
        return None

    def _read_older(
        self, source: RangeSource, newer: HistoryPeriod | None, read: _PeriodReader
    ) -> _SourcePeriod | None:
        until = source.until if newer is None else min(source.until, newer.after)
        with self.sources.skip_if_unreadable(source.name):
            older = read(source, until)
            if newer is not None and not older.period.can_precede(newer):
                self.sources.gaps.append(
                    HistoryGap(f"skipped {source.describe()}, which is from a different history of the cluster")
                )
                return None
            if newer is not None and until < newer.after:
                self.sources.gaps.append(HistoryGap(_COMPACTED, until + 1, newer.after))
            self.sources.searched.append(source.describe(until))
            return older
        return None

    def _read_period(
        self, source: RangeSource, until: int | None, *, with_values: bool, ignored_revisions: Sequence[range]
    ) -> _SourcePeriod:
        self.context.raise_if_cancelled()
        until = until or source.until
        initial = {
            version.key: ObservedChange.of(version, with_values=with_values)
            for version in source.state_at(self.key_range, source.after)
        }
        changes = (
            source.changes(self.key_range, until, self.scratch, with_values=with_values) if until > source.after else ()
        )
        kept: Sequence[ObservedChange] = ()
        if self.key_range.is_single_key:
            changes = kept = list(changes)
        period = HistoryPeriod.replay(
            initial, changes, after=source.after, until=until, ignored_revisions=ignored_revisions
        )
        return _SourcePeriod(source, period, kept)

    def _read_state(self, source: RangeSource, revision: int, versions: Sequence[KeyVersion] = ()) -> PastRange:
        keys = self.stack.enter_context(
            open_key_table(versions or source.state_at(self.key_range, revision), scratch=self.scratch)
        )
        is_complete = bool(versions) or source.is_complete_at(revision)
        if source.damage is not None and source.damage.affects(0, revision):
            is_complete = False  # The damage was reported when the source was opened.
        elif not is_complete:
            self.sources.warn(
                f"the state at revision {revision} was reconstructed from an incomplete WAL. Keys may be missing, and "
                "revision numbers may differ from those that etcd assigned."
            )
        taken_at = source.taken_at if revision == source.until else None
        pinned = PastQuery(from_=source.from_argument, revision=revision)
        return PastRange(
            self.key_range,
            keys,
            source.name,
            revision,
            taken_at,
            source.cluster_id,
            is_complete,
            pinned,
            damage=source.damage,
        )

    def _times_of(self, changes: Iterable[tuple[int, bytes]]) -> dict[int, datetime]:
        if self.searches_store and (wanted := set(changes)) and self.sources.store is not None:
            with self.sources.skip_if_unreadable("the times in the change log"):
                return self.sources.store.times_of(self.key_range, wanted)
        return {}

    def _open_primary(self) -> RangeSource:
        if self.sources.open_primary is None:
            raise self.sources.no_source_error()
        return self.stack.enter_context(self.sources.open_primary())

    def _older_source_hint(self) -> str:
        if self.sources.open_store is None and not self.sources.is_explicit:
            return "To search the backups, specify --store PLACE."
        return "A member's write-ahead log may still contain compacted changes. To search it, specify --from DATA_DIR."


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
