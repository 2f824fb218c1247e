"""Decides what "latest" means: the newest data of the history that the user wants.

That is normally the current history (`history_tree.py`). If it lacks data of an earlier history and the user has not
accepted it, there is a break, and the histories on both sides are plausible. A safety snapshot has the data that a
rollback was to discard, so it is never the default.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from itertools import takewhile

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.ancestry import Fork, ForkCause
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.tree_reader import read_tree
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, hint

ACCEPT_COMMAND = ShellCommand("etcd-dr snapshot save --accept-new-cluster-id")
ACCEPT_HINT = hint("If this was intentional, accept the cluster's current data:", ACCEPT_COMMAND)
_EVENTS = {
    ForkCause.LOSS: "the cluster lost its data and was bootstrapped again, or continued from an old copy of its data",
    ForkCause.OLDER_RESTORE: "the cluster was restored to an older state outside etcd-dr, or continued from an old "
    "copy of its data",
}


@dataclass(frozen=True, slots=True)
class HistoryBreak:
    """A fork that lost data. `last` is the best snapshot before it, and `first` is the oldest one after it."""

    fork: Fork
    last: Snapshot
    first: Snapshot

    @classmethod
    def before(cls, branch: HistoryBranch) -> HistoryBreak | None:
        if branch.fork is None or branch.before is None or not branch.lacks_data:
            return None
        return cls(branch.fork, branch.before, branch.snapshots[0])

    @property
    def cause(self) -> ForkCause:
        return self.fork.cause

    @property
    def description(self) -> str:
        first_keys = format_count(self.first.summary.live_keys, "key")
        last_keys = format_count(self.last.summary.live_keys, "key")
        until = self.fork.logged_until
        logged = "" if until is None else f". The change log has the lost writes up to {format_timestamp(until)}"
        return (
            f"{_EVENTS[self.cause]}. The last snapshot before that is {self.last.id}, with {last_keys}, and the first "
            f"snapshot after it is {self.first.id}, with {first_keys}{logged}"
        )

    @property
    def restore_command(self) -> ShellCommand:
        until = self.fork.logged_until
        point = self.last.id if until is None else f"--at {format_rfc3339(until)}"
        return ShellCommand(f"etcd-dr restore {point} --allow-data-loss")


@dataclass(frozen=True, slots=True)
class History:
    """The snapshots that may be restored by default if the user wants this history, oldest first.

    `event` separates it from the preceding alternative. `uses_change_log` is false if the change log would lead to the
    data that a rollback was to discard.
    """

    snapshots: tuple[Snapshot, ...]
    event: str = ""
    uses_change_log: bool = True

    @property
    def newest_verified(self) -> Snapshot | None:
        return next((snapshot for snapshot in reversed(self.snapshots) if snapshot.is_verified), None)


@dataclass(frozen=True)
class Timeline:
    """The snapshots of the cluster or of one clone, oldest first, and its current history.

    The class does not use `__slots__`, because it has cached properties.
    """

    snapshots: tuple[Snapshot, ...]
    tree: HistoryTree
    head: HistoryBranch | None

    @cached_property
    def plausible_branches(self) -> list[HistoryBranch]:
        return self.head.plausible() if self.head is not None else []

    @cached_property
    def open_breaks(self) -> tuple[HistoryBreak, ...]:
        return tuple(filter(None, map(HistoryBreak.before, self.plausible_branches[1:])))

    @property
    def unexplained_break(self) -> HistoryBreak | None:
        """The first open break. A loss takes precedence."""
        return self.loss or next(iter(self.open_breaks), None)

    @cached_property
    def loss(self) -> HistoryBreak | None:
        return next((entry for entry in self.open_breaks if entry.cause is ForkCause.LOSS), None)

    @cached_property
    def discarded_by_rollback(self) -> tuple[Snapshot, ...]:
        """The safety snapshots that no other snapshot follows, so that the rollback has probably not finished."""
        if self.head is None or self.open_breaks:
            return ()
        return tuple(takewhile(lambda s: s.summary.is_safety_snapshot, reversed(self.head.snapshots)))[::-1]

    def is_after_loss(self, snapshot: Snapshot) -> bool:
        return self.loss is not None and self._breaks_before(snapshot) >= self._breaks_before(self.loss.first)

    def is_accepted_since(self, time: datetime) -> bool:
        """Return whether the user has accepted the cluster's data after that time."""
        accepted_by = self.head.accepted_by if self.head is not None else None
        if accepted_by is not None and SnapshotId.parse(accepted_by).taken_at > time:
            return True
        return any(snapshot.accepts_history and snapshot.taken_at > time for snapshot in self.snapshots)

    def is_irrelevant(self, snapshot: Snapshot) -> bool:
        """Return whether the cluster is not expected to have the snapshot's data."""
        branch = self.tree.branch_of.get(snapshot.summary.id)
        return snapshot.summary.id in self.tree.outdated_ids or (branch is not None and branch not in self._relevant)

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

        def rank(snapshot: Snapshot) -> tuple[bool, bool, bool]:
            return self.is_after_loss(snapshot), not self._is_regular(snapshot), self.is_irrelevant(snapshot)

        newest_first = reversed(self.snapshots)
        return tuple(sorted(newest_first, key=rank))

    def plausible_histories(self, *, is_rollback: bool) -> tuple[History, ...]:
        """Return the histories that the user may want to restore, oldest first. There is always at least one.

        `is_rollback` is true if the user asks to discard the cluster's current data. The safety snapshot of an earlier
        attempt is then no alternative. In any other restore, it may have the newest data.
        """
        first, *later = (tuple(filter(self._is_current, group)) for group in self.split_at_open_breaks())
        regular = tuple(filter(self._is_regular, first))
        if first and not regular and self.head is not None and self.head.clone is None:
            regular = tuple(filter(None, [self.plausible_branches[0].before]))  # The history has only safety snapshots.
        alternatives = []
        for entry, group in zip(self.open_breaks, later, strict=True):
            history = History(tuple(filter(self._is_regular, group)), _EVENTS[entry.cause])
            alternatives.append(history if is_rollback or history.newest_verified else History(group, history.event))
        if not is_rollback:
            alternatives.append(History(self.discarded_by_rollback, "a rollback was started but not finished"))
        return (History(regular, uses_change_log=not self.discarded_by_rollback), *filter(_has_keys, alternatives))

    def split_at_open_breaks(self) -> list[list[Snapshot]]:
        """Return the snapshots before the first open break, and then those after each open break."""
        groups: list[list[Snapshot]] = [[] for _ in range(len(self.open_breaks) + 1)]
        for snapshot in self.snapshots:
            groups[self._breaks_before(snapshot)].append(snapshot)
        return groups

    def _breaks_before(self, snapshot: Snapshot) -> int:
        if not self.open_breaks or snapshot.summary.is_imported:
            return 0
        branch = self.tree.branch_of.get(snapshot.summary.id)
        if branch in self.plausible_branches:
            return self.plausible_branches.index(branch)
        return sum(snapshot.order > earlier.tip.order for earlier in self.plausible_branches[:-1])

    @cached_property
    def _relevant(self) -> set[HistoryBranch]:
        def back_to_accepted_loss() -> Iterator[HistoryBranch]:
            for branch in self.head.lineage() if self.head is not None else ():
                yield branch
                if branch.lacks_data and branch not in self.plausible_branches[1:]:
                    return

        return set(back_to_accepted_loss())

    @cached_property
    def before_move(self) -> list[HistoryBranch]:
        """The histories at the member's earlier addresses, while it is unconfirmed that it has moved."""
        return self.tree.left_behind if self.head is self.tree.current() else []

    def _is_regular(self, snapshot: Snapshot) -> bool:
        return not snapshot.summary.is_safety_snapshot and snapshot.summary.id not in self.tree.outdated_ids

    def _is_current(self, snapshot: Snapshot) -> bool:
        if (branch := self.tree.branch_of.get(snapshot.summary.id)) is not None:
            return branch in self.plausible_branches or branch in self.before_move
        oldest = next(iter(self.plausible_branches), None)
        return oldest is None or oldest.parent is None or snapshot.order >= oldest.snapshots[0].order


def _has_keys(history: History) -> bool:
    newest = history.newest_verified
    return newest is not None and newest.summary.live_keys > 0


def build_timeline(snapshots: Iterable[Snapshot]) -> Timeline:
    """Return the timeline of snapshots that are ordered oldest first. `Catalog.timeline` also knows the recoveries."""
    listed = tuple(snapshots)
    tree = read_tree(listed)
    return Timeline(listed, tree, next(iter(tree.heads), None))
