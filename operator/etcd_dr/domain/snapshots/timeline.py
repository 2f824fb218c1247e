"""Decides what "latest" means: the newest data of the history that the user wants.

A history is a sequence of snapshots in which each continues the data of the one before. `build_timeline` reads the
snapshots in order, and finds the breaks between histories:

- A recovery starts a new history on purpose. So does any other restore, unless it is known to lack stored data.
- Any other break stays open until the user accepts the new history, the earlier data returns, or the new history has
  been in use for 30 days. While a break is open, the histories on both sides of it are plausible.
- A safety snapshot has the data that the user wanted to discard. If no recovery follows it, the rollback was aborted,
  and the user may still want the data from before it.

The number of keys is not evidence, because an emptied cluster can soon have more keys than the lost one. Manually
imported snapshots belong to no history.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from functools import cached_property

from etcd_dr.domain.clock_skew import MAX_SYNCED_CLOCK_SKEW
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.snapshots.manifest import have_no_member_in_common
from etcd_dr.domain.snapshots.revision_bump import (
    is_restored,
    may_be_restored_from,
    revision_of,
    share_raft_log,
    share_restore,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

_ACCEPT_AFTER = timedelta(days=30)
_ROLLBACK_EXPIRES_AFTER = timedelta(days=7)
_EXTERNAL_JOB_SPREAD = timedelta(minutes=5)
_INDEX_TOLERANCE = 10
"""The tolerance, in Raft entries, for comparing a member's revision with its applied index.

It is needed because etcd does not read the two values atomically.
"""


class BreakCause(Enum):
    LOSS = auto()
    """The cluster was bootstrapped again, or continues from an old copy of its data directory."""
    OLDER_RESTORE = auto()
    """The cluster was restored to an older state without a revision bump."""
    ROLLBACK = auto()
    """A rollback has taken its safety snapshot."""

    @property
    def event(self) -> str:
        return _EVENTS[self]


_EVENTS = {
    BreakCause.LOSS: "the cluster lost its data and was bootstrapped again, or continued from an old copy of its data",
    BreakCause.OLDER_RESTORE: "the cluster was restored to an older state outside etcd-dr, or continued from an old "
    "copy of its data",
    BreakCause.ROLLBACK: "a rollback was started but not finished",
}


@dataclass(frozen=True, slots=True)
class HistoryBreak:
    """The point at which a history ends. `last` is the best snapshot before it, and `first` is the first one after it.

    `resolved_by` is the snapshot from which on the wanted history is known again.
    """

    cause: BreakCause
    last: Snapshot
    first: Snapshot
    resolved_by: Snapshot | None = None

    @property
    def description(self) -> str:
        first_keys = format_count(self.first.summary.live_keys, "key")
        last_keys = format_count(self.last.summary.live_keys, "key")
        return (
            f"{self.cause.event}. The last snapshot before that is {self.last.id}, with {last_keys}, and the first "
            f"snapshot after it is {self.first.id}, with {first_keys}"
        )

    @property
    def accept_hint(self) -> str:
        if self.first.summary.is_safety_snapshot:
            command = ShellCommand("etcd-dr snapshot save --accept-new-cluster-id")
            return hint("If this was intentional, accept the new history:", command)
        return hint(
            "If this was intentional, accept the new history by pinning its first snapshot:",
            ShellCommand(f"etcd-dr snapshot pin {self.first.id}"),
        )

    def precedes(self, snapshot: Snapshot) -> bool:
        """Return whether the snapshot was taken after this break, and before the break was resolved."""
        if self.resolved_by is not None and snapshot.order >= self.resolved_by.order:
            return False
        return snapshot.order >= self.first.order and not snapshot.summary.is_imported


@dataclass(frozen=True, slots=True)
class History:
    """The snapshots that may be restored by default if the user wants this history, oldest first.

    `ended_by` is the open break after these snapshots, if any.
    """

    snapshots: tuple[Snapshot, ...]
    ended_by: HistoryBreak | None = None

    @property
    def newest_verified(self) -> Snapshot | None:
        return next((snapshot for snapshot in reversed(self.snapshots) if snapshot.is_verified), None)


@dataclass(frozen=True)
class Timeline:
    """A cluster's snapshots and the breaks between them, oldest first.

    `start` is the first snapshot after the last recovery or resolved break. Earlier snapshots may have data that the
    user has discarded. `outdated_ids` are the snapshots with an earlier state than a preceding snapshot of the same
    history. The class does not use `__slots__`, because it has cached properties.
    """

    snapshots: tuple[Snapshot, ...]
    breaks: tuple[HistoryBreak, ...] = ()
    start: Snapshot | None = None
    outdated_ids: frozenset[str] = frozenset()

    @cached_property
    def open_breaks(self) -> tuple[HistoryBreak, ...]:
        return tuple(entry for entry in self.breaks if entry.resolved_by is None)

    @property
    def unexplained_break(self) -> HistoryBreak | None:
        """The first open break that etcd-dr did not cause. A loss takes precedence."""
        return self.loss or self._first_open(BreakCause.OLDER_RESTORE)

    @property
    def loss(self) -> HistoryBreak | None:
        return self._first_open(BreakCause.LOSS)

    @property
    def aborted_rollback(self) -> HistoryBreak | None:
        return self._first_open(BreakCause.ROLLBACK)

    def _first_open(self, cause: BreakCause) -> HistoryBreak | None:
        return next((entry for entry in self.open_breaks if entry.cause is cause), None)

    def is_after_loss(self, snapshot: Snapshot) -> bool:
        return self.loss is not None and self.loss.precedes(snapshot)

    def is_rollback_given_up(self, started_at: datetime) -> bool:
        """Return whether the user has accepted the data that a rollback was to discard."""
        later = (snapshot for snapshot in self.snapshots if snapshot.taken_at > started_at)
        return any(_accepts(snapshot, BreakCause.ROLLBACK, since=started_at) for snapshot in later)

    def is_irrelevant(self, snapshot: Snapshot) -> bool:
        """Return whether a snapshot is outdated or precedes a resolved break, so that it shows no loss of data."""
        if snapshot.summary.id in self.outdated_ids:
            return True
        return any(entry.resolved_by is not None and snapshot.order < entry.first.order for entry in self.breaks)

    @cached_property
    def latest(self) -> Snapshot | None:
        """The newest verified snapshot of the history that the user most likely wants.

        A loss is assumed to be an accident, and a restore to be intentional. If that history has no verified snapshot,
        this is the next best one. A recovery does not assume anything, and uses `plausible_histories` instead.
        """
        return next((snapshot for snapshot in self.by_preference if snapshot.is_verified), None)

    @cached_property
    def by_preference(self) -> tuple[Snapshot, ...]:
        """All snapshots, starting with the best default. Snapshots that are equally suitable are newest first."""

        def rank(snapshot: Snapshot) -> tuple[bool, bool]:
            return self.is_after_loss(snapshot), not self._is_regular(snapshot)

        newest_first = reversed(self.snapshots)
        return tuple(sorted(newest_first, key=rank))

    def plausible_histories(self, *, is_rollback: bool) -> tuple[History, ...]:
        """Return the histories that the user may want to restore, oldest first. There is always at least one.

        `is_rollback` is true if the user asks to discard the cluster's current data. The safety snapshot of an earlier
        attempt is then no alternative. In any other restore, it may have the newest data, and a regular snapshot after
        it shows that the user has kept that data.
        """
        histories: list[History] = []
        for group, ended_by in zip(self.split_at_open_breaks(), (*self.open_breaks, None), strict=True):
            current = [snapshot for snapshot in group if self._is_current(snapshot)]
            history = History(tuple(filter(self._is_regular, current)), ended_by)
            previous = histories[-1] if histories else None
            if previous is None:
                histories.append(history if current or ended_by is None else History((ended_by.last,), ended_by))
            elif history.newest_verified is None:
                histories.append(history if is_rollback else History(tuple(current), ended_by))
            elif is_rollback or previous.ended_by is None or previous.ended_by.cause is not BreakCause.ROLLBACK:
                histories.append(history)
            else:
                histories[-1] = History((*previous.snapshots, *history.snapshots), ended_by)
        return (histories[0], *filter(_has_keys, histories[1:]))

    def split_at_open_breaks(self) -> list[list[Snapshot]]:
        """Return the snapshots before the first open break, and then those after each open break."""
        groups: list[list[Snapshot]] = [[] for _ in range(len(self.open_breaks) + 1)]
        for snapshot in self.snapshots:
            groups[sum(entry.precedes(snapshot) for entry in self.open_breaks)].append(snapshot)
        return groups

    def _is_regular(self, snapshot: Snapshot) -> bool:
        return not snapshot.summary.is_safety_snapshot and snapshot.summary.id not in self.outdated_ids

    def _is_current(self, snapshot: Snapshot) -> bool:
        return self.start is None or snapshot.order >= self.start.order


def _has_keys(history: History) -> bool:
    newest = history.newest_verified
    return newest is not None and newest.summary.live_keys > 0


def build_timeline(snapshots: Iterable[Snapshot]) -> Timeline:
    """Find the histories of a cluster's snapshots, which must be ordered oldest first."""
    listed = tuple(snapshots)
    reader = _TimelineReader()
    for snapshot in listed:
        reader.add(snapshot)
    return Timeline(listed, tuple(reader.breaks), reader.start, frozenset(reader.outdated_ids))


@dataclass(slots=True)
class _TimelineReader:
    """Follows the snapshots from oldest to newest. `current` has the snapshots since the last break or recovery."""

    breaks: list[HistoryBreak] = field(default_factory=list)
    start: Snapshot | None = None
    outdated_ids: set[str] = field(default_factory=set)
    current: list[Snapshot] = field(default_factory=list)

    def add(self, snapshot: Snapshot) -> None:
        if not self._shows_history(snapshot):
            return
        if not self.current:
            self.current = [snapshot]
            return
        previous = self.current[-1]
        if _is_outdated(snapshot, previous):
            self.outdated_ids.add(snapshot.summary.id)
            return

        cause = _find_break(previous, snapshot, has_diverged=self._has_diverged(snapshot))
        is_new_history = cause is not None or not share_raft_log(previous, snapshot)
        unexplained = next((entry for entry in self._open_breaks() if entry.cause is not BreakCause.ROLLBACK), None)
        if unexplained is not None and _brings_back(snapshot, unexplained.last, previous, is_new=is_new_history):
            self._start_over(snapshot, earlier=[unexplained.last])
        elif cause is not None:
            self.breaks.append(HistoryBreak(cause, _best_of(self.current), snapshot))
            self.current = [snapshot]
        elif is_new_history and (unexplained is None or snapshot.summary.is_confirmed):
            self._start_over(snapshot, earlier=self.current)
        else:
            if unexplained is None and not previous.summary.is_safety_snapshot:
                self._note_rollback(snapshot, earlier=self.current)
            self.current.append(snapshot)
        self._resolve_accepted(snapshot)

    def _shows_history(self, snapshot: Snapshot) -> bool:
        """Return False for a snapshot that may not have this cluster's data. Damage in the store does not matter."""
        consistency = snapshot.newest_results.get(VerificationLevel.CONSISTENT)
        if snapshot.summary.is_imported or (consistency and consistency.result is VerificationResult.FAILED):
            return False
        return not (self.current and _are_different_clusters(self.current[-1], snapshot))

    def _has_diverged(self, snapshot: Snapshot) -> bool:
        other_id = snapshot.summary.diverges_from
        return other_id is not None and any(other.summary.id == other_id for other in self.current)

    def _open_breaks(self) -> list[HistoryBreak]:
        return [entry for entry in self.breaks if entry.resolved_by is None]

    def _note_rollback(self, snapshot: Snapshot, *, earlier: Sequence[Snapshot]) -> None:
        if snapshot.summary.is_safety_snapshot:
            self.breaks.append(HistoryBreak(BreakCause.ROLLBACK, _best_of(earlier), snapshot))

    def _start_over(self, snapshot: Snapshot, *, earlier: Sequence[Snapshot]) -> None:
        """Start a history that the user wants. `earlier` are the snapshots that its data probably came from."""
        for entry in self._open_breaks():
            self._resolve(entry, snapshot)
        self._note_rollback(snapshot, earlier=earlier)
        self.start = snapshot
        self.current = [snapshot]

    def _resolve_accepted(self, snapshot: Snapshot) -> None:
        for entry in self._open_breaks():
            if _accepts(snapshot, entry.cause, since=entry.first.taken_at):
                self._resolve(entry, snapshot)
                if entry.cause is not BreakCause.ROLLBACK:
                    self.start = entry.first

    def _resolve(self, entry: HistoryBreak, snapshot: Snapshot) -> None:
        index = next(index for index, other in enumerate(self.breaks) if other is entry)
        if entry.cause is BreakCause.ROLLBACK:
            del self.breaks[index]
        else:
            self.breaks[index] = replace(entry, resolved_by=snapshot)


def _accepts(snapshot: Snapshot, cause: BreakCause, *, since: datetime) -> bool:
    """Return whether the user has accepted the data after a break, explicitly or by continuing to use it."""
    limit = _ROLLBACK_EXPIRES_AFTER if cause is BreakCause.ROLLBACK else _ACCEPT_AFTER
    return is_confirmed(snapshot) or snapshot.taken_at - since >= limit


def _best_of(snapshots: Sequence[Snapshot]) -> Snapshot:
    return max(reversed(snapshots), key=lambda entry: (entry.is_verified, not entry.summary.is_safety_snapshot))


def _find_break(previous: Snapshot, snapshot: Snapshot, *, has_diverged: bool = False) -> BreakCause | None:
    """Return the reason why `snapshot` lacks data that `previous` has, or None if there is no sign of that."""
    entries = snapshot.summary.consistent_index
    was_restored = is_restored(revision_of(snapshot), entries=entries)
    if not has_diverged and revision_of(snapshot) >= revision_of(previous):
        if entries is None or share_raft_log(previous, snapshot):
            return None
        if was_restored and may_be_restored_from(snapshot, revision_of(previous)):
            return None
    return BreakCause.OLDER_RESTORE if was_restored and not share_restore(previous, snapshot) else BreakCause.LOSS


def _is_outdated(snapshot: Snapshot, previous: Snapshot) -> bool:
    """Return whether a snapshot is behind `previous` although the cluster has lost nothing.

    That happens if the snapshot came from a lagging member, or if the two snapshots were taken at the same time.
    """
    if revision_of(snapshot) >= revision_of(previous) or snapshot.summary.is_confirmed:
        return False
    return snapshot.manifest.may_lag or (share_raft_log(snapshot, previous) and _may_be_concurrent(previous, snapshot))


def _may_be_concurrent(previous: Snapshot, snapshot: Snapshot) -> bool:
    if snapshot.summary.external_file is not None:  # Other tools often run the same schedule on every member.
        return snapshot.taken_at - previous.taken_at <= _EXTERNAL_JOB_SPREAD
    manifest = snapshot.manifest
    started_at = max(snapshot.taken_at, snapshot.finished_at - timedelta(seconds=manifest.duration_seconds))
    skew = timedelta(0) if manifest.taken_by == previous.manifest.taken_by else MAX_SYNCED_CLOCK_SKEW
    return started_at < previous.finished_at + skew


def _brings_back(snapshot: Snapshot, lost: Snapshot, previous: Snapshot, *, is_new: bool) -> bool:
    """Return whether the cluster has the data of `lost` again, as after a manual restore or a remounted disk.

    Revisions alone cannot show that, because the history of `previous` also reaches the lost revision in time. A restore
    counts unless it is known to have used the data of `previous` instead.
    """
    has_caught_up = revision_of(previous) < revision_of(lost) <= revision_of(snapshot)
    if not (is_new or has_caught_up) or _find_break(lost, snapshot) is not None:
        return False
    if _have_same_origin(previous, snapshot):
        return is_new and _have_same_origin(lost, snapshot)
    was_restored = is_new and not share_raft_log(lost, snapshot)
    return was_restored or _have_same_origin(lost, snapshot)


def _have_same_origin(snapshot: Snapshot, other: Snapshot) -> bool:
    content = snapshot.content
    other_content = other.content
    return content is not None and other_content is not None and content.has_same_origin(other_content)


def is_confirmed(snapshot: Snapshot) -> bool:
    """Return whether a user confirmed or pinned the snapshot.

    Automatic pins after a mass deletion do not count. Neither does a pin that only preserves a safety snapshot.
    """
    is_pinned = snapshot.pin is not None and snapshot.pin.fall is None
    return snapshot.summary.is_confirmed or (is_pinned and not snapshot.summary.is_safety_snapshot)


def _are_different_clusters(snapshot: Snapshot, other: Snapshot) -> bool:
    """Return whether the two snapshots are external backups of different clusters."""
    if snapshot.summary.external_file is None or other.summary.external_file is None:
        return False
    return have_no_member_in_common(snapshot.summary.external_topology, other.summary.external_topology)


def is_from_reset_cluster(
    good: Snapshot | None, loss: HistoryBreak | None, *, cluster_id: int, revision: int, entries: int | None
) -> bool:
    """Return whether a member's database comes from a cluster that was bootstrapped again or has otherwise lost data.

    `good` is a snapshot of the original data, and `loss` is the timeline's open loss, if any. `entries` is the
    database's applied Raft index. A cluster that was restored long ago and has not been backed up since is
    indistinguishable from a reset cluster.
    """
    if good is None or good.summary.is_imported:
        return False
    if is_restored(revision, entries=entries):  # It may be an old copy of a cluster that was restored before the loss.
        first = loss.first.summary if loss is not None else None
        return (
            first is not None
            and first.cluster_id == format_etcd_id(cluster_id)
            and is_restored(first.revision, entries=first.consistent_index)
        )
    summary = good.summary
    is_same_id = good.summary.cluster_id in (None, format_etcd_id(cluster_id))
    new_revisions = revision - summary.revision
    index = summary.consistent_index
    # A busy new cluster can overtake the old revision, but it then has too few Raft entries to be a continuation.
    has_entries = entries is None or index is None or new_revisions <= entries - index + _INDEX_TOLERANCE
    return loss is not None or not (is_same_id and new_revisions >= 0 and has_entries)
