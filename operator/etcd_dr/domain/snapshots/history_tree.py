"""The histories of a cluster and its clones. Each history is a branch that forks from an earlier one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import takewhile
from operator import attrgetter

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause
from etcd_dr.domain.snapshots.machines import MachineMatch, MemberUrls, match_machines
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery, RecoveryEnd
from etcd_dr.domain.snapshots.snapshot import Snapshot

_ACCEPT_AFTER = timedelta(days=30)
_MAX_COUNTED_INTERVAL = timedelta(days=7)
"""A jump of the clock looks like one long interval between two snapshots, so no interval may count for more."""


@dataclass(eq=False)
class HistoryBranch:
    """One history. See `Ancestry` for the fields with the same names.

    - `snapshots` are ordered oldest first, and omit any snapshot that is behind an earlier one.
    - `before` is the best snapshot of `parent` at the time of the fork.
    - `wanted_from` is the first snapshot that shows that the user wants this history.
    - `established_by` is the parent of the snapshot that first showed 30 days of backups.
    - `backed_up_for` is how long a history that lacks data had been backed up when its last snapshot was taken.
    - `is_undecided` is true if `clone` only separates the history from its rival, and the user may want either.
    """

    id: str
    fork: Fork | None = None
    parent: HistoryBranch | None = field(default=None, repr=False)
    before: Snapshot | None = field(default=None, repr=False)
    clone: str | None = None
    is_inferred: bool = False
    snapshots: list[Snapshot] = field(default_factory=list, repr=False)
    accepted_by: str | None = None
    wanted_from: Snapshot | None = field(default=None, repr=False)
    established_by: str | None = None
    backed_up_for: timedelta = timedelta(0)
    chosen_by: str | None = None
    is_undecided: bool = False

    @property
    def tip(self) -> Snapshot:
        return self.snapshots[-1]

    @property
    def best(self) -> Snapshot:
        """The newest snapshot, preferring verified ones, and then those that are not safety snapshots."""
        return max(reversed(self.snapshots), key=lambda s: (s.is_verified, not s.summary.is_safety_snapshot))

    @property
    def started_at(self) -> datetime:
        """The time of the first snapshot, even if it was pruned or taken with a slow clock."""
        return SnapshotId.parse(max(self.id, self.fork.after) if self.fork is not None else self.id).taken_at

    @property
    def lacks_data(self) -> bool:
        """Whether the history lacks data of its parent, and no recovery explains that."""
        return self.fork is not None and self.fork.cause.is_unintended and self.parent is not None

    @property
    def is_disputed(self) -> bool:
        return self.lacks_data and self.wanted_from is None

    @property
    def rival(self) -> str | None:
        return self.fork.rival if self.fork is not None else None

    @property
    def is_unconfirmed_move(self) -> bool:
        """Whether the only member has another address now. A copy of its disk looks the same until both are backed up."""
        if self.fork is None or self.fork.cause is not ForkCause.CLONE or self.clone or self.accepted_by or self.rival:
            return False
        return not self.snapshots or self.tip.confirmed_at - self.started_at < _ACCEPT_AFTER

    def lineage(self) -> Iterator[HistoryBranch]:
        """Yield this history and its ancestors, newest first."""
        branch: HistoryBranch | None = self
        while branch is not None:
            yield branch
            branch = branch.parent

    def plausible(self) -> list[HistoryBranch]:
        """Return this history and the ancestors that the user may want instead, oldest first."""
        branches = []
        for branch in self.lineage():
            branches.append(branch)
            if not branch.is_disputed:
                break
        return branches[::-1]

    def continued(self) -> Ancestry:
        """Return the ancestry that the history's next snapshot inherits."""
        return Ancestry(
            parent=self.tip.summary.id,
            history=self.id,
            fork=self.fork,
            accepted_by=self.accepted_by,
            chosen_by=self.chosen_by,
            clone=None if self.is_undecided else self.clone,
            backed_up_seconds=int(self.backed_up_for.total_seconds())
            if self.lacks_data and not self.accepted_by
            else None,
        )

    def count_backup_time(self, snapshot: Snapshot, ancestry: Ancestry) -> timedelta:
        """Update `backed_up_for`, and return the part of it that does not rest on this snapshot's date alone."""
        if ancestry.parent is None or ancestry.history == snapshot.summary.id:
            return timedelta(0)
        parent_at = SnapshotId.parse(ancestry.parent).taken_at
        # The interval is negative after a fast clock has been corrected.
        interval = max(-_MAX_COUNTED_INTERVAL, min(snapshot.summary.taken_at - parent_at, _MAX_COUNTED_INTERVAL))
        if ancestry.backed_up_seconds is None or self.is_inferred:
            # Earlier releases accepted the history with one snapshot. Keep that result unless its date is implausible.
            self.backed_up_for = min(parent_at, snapshot.taken_at) - self.started_at + interval
            return self.backed_up_for
        until_parent = timedelta(seconds=ancestry.backed_up_seconds)
        self.backed_up_for = until_parent + interval
        return min(until_parent, self.backed_up_for)


@dataclass
class HistoryTree:
    """`branches` are ordered by their newest snapshots, and `branch_of` is keyed by snapshot ID.

    Two clusters are *rivals* if a recovery created one on other machines, and the original was backed up afterward.
    Either the recovery was a trial, or lost machines have returned. `rivals` has the current history of each, starting
    with the original's, until the user chooses one or the other has not been backed up for 30 days.
    """

    recoveries: Sequence[RecordedRecovery] = ()
    branches: list[HistoryBranch] = field(default_factory=list)
    branch_of: dict[str, HistoryBranch] = field(default_factory=dict)
    outdated_ids: set[str] = field(default_factory=set)
    rivals: list[HistoryBranch] = field(default_factory=list)

    def current(self, clone: str | None = None) -> HistoryBranch | None:
        """Return the history that the cluster, or the given clone, last had."""
        return next((b for b in reversed(self.branches) if b.clone == clone and not self._is_aborted(b)), None)

    @property
    def heads(self) -> list[HistoryBranch]:
        """The current histories of the cluster and of each clone, starting with the one that was saved last."""
        clones = dict.fromkeys(branch.clone for branch in reversed(self.branches))
        return [head for head in map(self.current, clones) if head is not None]

    @property
    def left_behind(self) -> list[HistoryBranch]:
        """The histories on the machines that the cluster appears to have moved from, starting with the last."""
        current = self.current()
        moves = takewhile(attrgetter("is_unconfirmed_move"), current.lineage() if current is not None else ())
        return [move.parent for move in moves if move.parent is not None]

    def head_on(self, members: Sequence[MemberUrls]) -> HistoryBranch | None:
        """Return the last history of these machines, or None if they are known to be other machines."""
        matches = {
            head: match_machines(head.tip.manifest.topology, members) for head in (*self.heads, *self.left_behind)
        }
        best = max(matches.values(), default=MachineMatch.NONE)
        if best is MachineMatch.UNKNOWN:
            return next((head for head in matches if head.clone is None and matches[head] is best), None)
        return next((head for head in matches if matches[head] is best), None) if best else None

    @property
    def replacements(self) -> Iterator[tuple[HistoryBranch, HistoryBranch]]:
        """Each history that a recent recovery has continued on other machines, with its successor, newest first."""
        if (current := self.current()) is None:
            return
        for new in current.lineage():
            old = new.parent
            if old is None or new.fork is None or current.tip.confirmed_at - new.started_at >= _ACCEPT_AFTER:
                return
            machines = match_machines(old.tip.manifest.topology, new.tip.manifest.topology)
            if machines is MachineMatch.NONE and new.fork.cause is not ForkCause.CLONE and old.clone is None:
                yield old, new

    def find_replacement(self, members: Sequence[MemberUrls]) -> tuple[HistoryBranch, HistoryBranch] | None:
        """Return the entry of `replacements` for these machines, unless they have a later history."""
        for old, new in self.replacements:
            if match_machines(old.tip.manifest.topology, members) > MachineMatch.UNKNOWN:
                return (old, new) if self.head_on(members) is None else None
        return None

    def is_clone_on(self, members: Sequence[MemberUrls]) -> bool:
        """Return whether a cluster on these machines can only be a clone."""
        if (head := self.head_on(members)) is not None:
            return head.clone is not None and not head.is_undecided
        return self.current() is not None and self.find_replacement(members) is None

    def separate_rivals(self, *, outlived: str | None = None) -> None:
        """Make one of each two rivals a clone. Call this after all snapshots have been added.

        `outlived` is a history that counts as a rival of its parent, although no snapshot shows that yet.
        """
        by_id = {branch.id: branch for branch in self.branches}
        if (assumed := by_id.get(outlived or "")) is not None:
            side = [branch for branch in self.branches if branch.clone is None and assumed in branch.lineage()]
            for branch in side:
                branch.clone = assumed.id
                branch.is_undecided = True
            self.rivals += side[-1:]
        for original in sorted(self.branches, key=attrgetter("id"), reverse=True):
            if (recovered := by_id.get(original.rival or "")) is not None:
                self._separate(original, recovered)
        if self.rivals and (current := self.current()) is not None:
            self.rivals.insert(0, current)

    def _separate(self, original: HistoryBranch, recovered: HistoryBranch) -> None:
        sides = {
            root: [b for b in self.branches if b.clone in (None, root.id) and root in b.lineage()]
            for root in (original, recovered)
        }
        heads = {root: b for root, side in sides.items() for b in side if not self._is_aborted(b)}
        if len(heads) < len(sides):
            return
        pairs = (original, recovered), (recovered, original)
        loser = next((root for root, other in pairs if _has_lost(heads[root], to=heads[other])), None)
        for branch in sides[loser or recovered]:
            branch.clone = (loser or recovered).id
            branch.is_undecided = loser is None
        if loser is None:
            self.rivals.append(heads[recovered])
        elif loser is original:  # The original's later rivals lose with it.
            for branch in self.branches:
                branch.is_undecided &= original not in branch.lineage()
            self.rivals = [head for head in self.rivals if head.is_undecided]

    def start(self, history: str, ancestry: Ancestry, *, is_inferred: bool) -> HistoryBranch:
        parent = self._find_parent(ancestry)
        return HistoryBranch(
            history, ancestry.fork, parent, parent.best if parent else None, ancestry.clone, is_inferred
        )

    def add(self, snapshot: Snapshot, branch: HistoryBranch, ancestry: Ancestry) -> None:
        summary = snapshot.summary
        self.branch_of[summary.id] = branch
        if ancestry.clone is None or branch.is_unconfirmed_move or branch.rival:
            branch.clone = ancestry.clone
        branch.chosen_by = ancestry.chosen_by or branch.chosen_by
        branch.accepted_by = ancestry.accepted_by or branch.accepted_by
        if branch.lacks_data:
            is_established = branch.count_backup_time(snapshot, ancestry) >= _ACCEPT_AFTER
            if branch.is_disputed and (branch.accepted_by or snapshot.accepts_history or is_established):
                branch.wanted_from = snapshot
                branch.established_by = ancestry.parent if is_established else None
        if branch.snapshots and summary.revision < branch.tip.summary.revision:
            self.outdated_ids.add(summary.id)
            return
        branch.snapshots.append(snapshot)
        if not self.branches or self.branches[-1] is not branch:
            self._reveal_clone(original=branch)
            self.branches = [*(other for other in self.branches if other is not branch), branch]

    def _reveal_clone(self, *, original: HistoryBranch) -> None:
        """If a history continues on the machines that it seemed to have left, the other machines run a copy."""
        current = self.current()
        if current is not None and original in self.left_behind:
            copies = list(takewhile(lambda branch: branch is not original, current.lineage()))
            for copy in copies:
                copy.clone = copies[-1].id

    def _find_parent(self, ancestry: Ancestry) -> HistoryBranch | None:
        """If the last snapshot before the fork was deleted, use the newest history that existed at that time."""
        if ancestry.fork is None:
            return None
        if (known := self.branch_of.get(ancestry.fork.after)) is not None:
            return known
        forked_at = SnapshotId.parse(ancestry.fork.after).taken_at
        earlier = (b for b in reversed(self.branches) if b.clone == ancestry.clone and b.started_at <= forked_at)
        return next((branch for branch in earlier if not self._is_aborted(branch)), None)

    def _is_aborted(self, branch: HistoryBranch) -> bool:
        return branch.fork is not None and any(
            recovery.id == branch.fork.recovery and recovery.end is RecoveryEnd.ABORTED for recovery in self.recoveries
        )


def _has_lost(head: HistoryBranch, *, to: HistoryBranch) -> bool:
    """Return whether the cluster of `head` counts as a clone of its rival."""
    if head.chosen_by != to.chosen_by:
        return (head.chosen_by or "") < (to.chosen_by or "")
    if head.tip.summary.is_clone != to.tip.summary.is_clone:
        return head.tip.summary.is_clone
    return to.tip.confirmed_at - head.tip.taken_at >= _ACCEPT_AFTER
