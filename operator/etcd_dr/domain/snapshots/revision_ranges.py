"""The revisions that each history of the tree has written.

A history that starts without a revision bump reuses the revision numbers after the data that it started from. Each
history of the tree has a range, and so does each new Raft log within a history. This module estimates where a range
leaves its predecessor, and prefers an estimate that is too low: a revision is then reported as ambiguous, and never
read from the wrong history.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from types import MappingProxyType

from etcd_dr.domain.snapshots.ancestry import Fork, ForkCause, Relation
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.snapshots.revision_bump import (
    WrittenRevisions,
    restored_revision,
    revision_of,
    share_raft_log,
    written_ranges,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot


@dataclass(frozen=True, eq=False)
class RevisionRange:
    """One history's snapshots, oldest first, and the revisions that it has written.

    The history also has the data of `source`, up to the revision `inherited`.
    """

    snapshots: tuple[Snapshot, ...]
    written: WrittenRevisions
    source: RevisionRange | None = None
    inherited: int = 0

    def __contains__(self, snapshot: Snapshot) -> bool:
        return snapshot.summary.id in self.snapshot_ids

    def shared_with(self, snapshot: Snapshot) -> int | None:
        """Return the last revision that this history has in common with the snapshot's, or None if they are the same."""
        if snapshot in self or snapshot.summary.is_imported:
            return None
        if self.source is None:
            return self.written.after
        shared = self.source.shared_with(snapshot)
        return self.inherited if shared is None else min(shared, self.inherited)

    def excludes(self, snapshot: Snapshot, revision: int) -> bool:
        """Return whether this history lacks the data that the snapshot's history had at `revision`."""
        shared = self.shared_with(snapshot)
        return shared is not None and revision > shared

    def reuses(self, snapshot: Snapshot, revision: int) -> bool:
        """Return whether this history lacks that data, and no revision bump keeps it from using the number again."""
        return revision > self.written.after and self.excludes(snapshot, revision)

    def supersedes(self, snapshot: Snapshot, revision: int, *, at: datetime) -> bool:
        """Return whether this history had replaced that data by the time `at`."""
        last = self.last_by(at)
        return last is not None and snapshot.order < last.order and self.excludes(snapshot, revision)

    def last_by(self, time: datetime) -> Snapshot | None:
        return next((snapshot for snapshot in reversed(self.snapshots) if snapshot.taken_at <= time), None)

    @cached_property
    def snapshot_ids(self) -> frozenset[str]:
        return frozenset(snapshot.summary.id for snapshot in self.snapshots)


def revision_ranges(
    tree: HistoryTree, snapshots: Sequence[Snapshot], *, logged: Mapping[str, int] = MappingProxyType({})
) -> list[RevisionRange]:
    """Return the range of each history that has any of the snapshots, in the order of their first snapshots.

    `snapshots` are ordered oldest first. `logged` maps a snapshot's ID to the last revision of its change log.
    """
    written = dict(zip((snapshot.summary.id for snapshot in snapshots), written_ranges(snapshots), strict=True))
    ranges: list[RevisionRange] = []
    newest: dict[HistoryBranch | None, RevisionRange] = {}

    def range_with(snapshot_id: str, fallback: HistoryBranch | None) -> RevisionRange | None:
        by_branch = newest.get(tree.branch_of.get(snapshot_id, fallback))
        return next((entry for entry in ranges if snapshot_id in entry.snapshot_ids), by_branch)

    for branch, own in _group_by_history(tree, snapshots):
        first = own[0]
        raft_log = written[first.summary.id]
        fork = branch.fork if branch is not None else None
        source = newest.get(branch)
        if source is not None:  # The restore lost no snapshot's data, but may have lost writes in the change log.
            shared = revision_of(source.snapshots[-1])
            after = max(shared, restored_revision(raft_log, [shared]))
            inherited = shared if after > source.written.up_to else after
        elif branch is None or fork is None or not ranges:
            # The oldest history also represents its ancestors, whose snapshots were pruned.
            after = inherited = raft_log.after if ranges else 0
        else:
            source = range_with(fork.after, branch.parent)
            after = _last_revision_before(first, raft_log, fork, source)
            inherited = after
            recovery = next((entry for entry in tree.recoveries if entry.id == fork.recovery), None)
            if source is not None and _has_moved(first, source):
                inherited = revision_of(first)
                after = min(source.written.up_to, inherited)
            elif recovery is not None and recovery.revision is not None:
                source = range_with(recovery.snapshot_id, branch.parent)
                inherited = recovery.revision
            elif source is not None and _hides_origin(fork, source, after=after):
                inherited = fork.shared_revision or 0
        up_to = max(max(revision_of(snapshot), logged.get(snapshot.summary.id, 0)) for snapshot in own)
        newest[branch] = RevisionRange(tuple(own), WrittenRevisions(after, up_to), source, inherited)
        ranges.append(newest[branch])
    return ranges


def _group_by_history(
    tree: HistoryTree, snapshots: Sequence[Snapshot]
) -> list[tuple[HistoryBranch | None, list[Snapshot]]]:
    """Return the snapshots of each history, and split them at each restore that the tree does not show.

    A snapshot that the tree omits as inconsistent goes with its predecessor. Imports belong to no history.
    """
    groups: list[tuple[HistoryBranch | None, list[Snapshot]]] = []
    open_groups: dict[HistoryBranch | None, list[Snapshot]] = {}
    branch = next(filter(None, (tree.branch_of.get(snapshot.summary.id) for snapshot in snapshots)), None)
    for snapshot in snapshots:
        if snapshot.summary.is_imported:
            continue
        branch = tree.branch_of.get(snapshot.summary.id, branch)
        own = open_groups.get(branch)
        if own is None or (snapshot.summary.id in tree.branch_of and _is_restored_since(own[-1], snapshot)):
            own = open_groups[branch] = []
            groups.append((branch, own))
        own.append(snapshot)
    return groups


def _is_restored_since(last: Snapshot, snapshot: Snapshot) -> bool:
    """A snapshot with a lower revision in the same history is from a lagging member."""
    return not share_raft_log(last, snapshot) and revision_of(snapshot) >= revision_of(last)


def _hides_origin(fork: Fork, source: RevisionRange, *, after: int) -> bool:
    """Return whether a revision bump outside etcd-dr hides which data of `source` a history has started from."""
    if fork.recovery is not None:
        return False
    if fork.shared_revision is not None and any(
        fork.shared_revision < revision_of(snapshot) <= after for snapshot in source.snapshots
    ):
        return True
    return after >= source.written.up_to if fork.cause.is_unintended else after > source.written.up_to


def _last_revision_before(first: Snapshot, written: WrittenRevisions, fork: Fork, source: RevisionRange | None) -> int:
    """Estimate the revision from which the history of `first` started."""
    earlier = [snapshot for snapshot in source.snapshots if snapshot.order < first.order] if source is not None else []
    if not earlier:
        return written.after
    if fork.shared_revision is not None:
        return max(written.after, fork.shared_revision)
    last = revision_of(earlier[-1])
    ancestry = first.summary.ancestry
    if fork.cause.is_unintended or (ancestry is not None and ancestry.relation is Relation.FORKS):
        return restored_revision(written, (known for known in map(revision_of, earlier) if known < last))
    return restored_revision(written, map(revision_of, earlier))


def _has_moved(first: Snapshot, source: RevisionRange) -> bool:
    """Return whether the cluster of `source` continues at another address, with all of its data."""
    ancestry = first.summary.ancestry
    if ancestry is None or ancestry.fork is None or ancestry.fork.cause is not ForkCause.CLONE:
        return False
    last = source.snapshots[-1]
    return ancestry.relation is not Relation.FORKS and last.order < first.order and share_raft_log(last, first)
