"""Decides whether the data that a recovery has left behind also exists elsewhere.

The journal is the evidence, because the recovery has compared the members' data and has recorded what it kept. The data
itself is not read: a busy cluster compacts the records that could be compared within minutes. A higher revision alone
proves nothing, because a restore bumps the revision.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto
from pathlib import PurePosixPath

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.nodes.leftover_data import RECOVERY_PATH_MARKER
from etcd_dr.domain.nodes.old_files import OldFiles, OldKind
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState, StepFacts
from etcd_dr.domain.recovery.plan import MemberFact, Plan
from etcd_dr.domain.recovery.reporting.report import ENCRYPTED_SUFFIX
from etcd_dr.domain.recovery.undo import DiscardedData, describe_discarded_data
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint


class DeletionLoss(Enum):
    """What the deletion of an item can lose, which determines the consent that it needs."""

    NOTHING = auto()
    LAST_WRITES = auto()
    """The writes at the end of data that exists elsewhere. A cluster that is always writing usually leaves some."""
    ONLY_COPY = auto()
    """Anything. The user must select the recovery."""


@dataclass(frozen=True, slots=True)
class CleanupEntry:
    """The decision about one item.

    `snapshot_id` is the snapshot on which the decision depends, if any. `remedy` makes the item deletable without a loss.
    """

    files: OldFiles
    is_deletable: bool
    reason: str
    remedy: str = ""
    snapshot_id: str = ""
    loss: DeletionLoss = DeletionLoss.NOTHING

    @property
    def discard_hint(self) -> str:
        if self.is_deletable or self.loss is DeletionLoss.NOTHING:
            return ""
        if self.loss is DeletionLoss.LAST_WRITES:
            return hint(
                "If you do not need the last writes, delete them permanently:",
                ShellCommand("etcd-dr recover clean --allow-data-loss"),
            )
        return hint(
            f"If you do not need what recovery {self.files.recovery_id} has left, delete it permanently:",
            ShellCommand(f"etcd-dr recover clean {self.files.recovery_id} --allow-data-loss"),
        )


@dataclass(frozen=True, slots=True)
class EndedRecovery:
    """A recovery that has finished or was aborted, or that the user has left unfinished and followed with another."""

    plan: Plan
    progress: JournalProgress

    @property
    def is_finished(self) -> bool:
        return self.progress.state is RecoveryState.FINISHED

    @property
    def ended_at(self) -> datetime:
        return self.progress.finished_at or self.plan.made_at

    @property
    def discarded(self) -> DiscardedData:
        return describe_discarded_data(self.plan, self.progress)

    @property
    def has_chosen_another_history(self) -> bool:
        """Whether the recovery has rebuilt the cluster from a member that had diverged from the others."""
        diverged = (member.name for member in self.plan.facts.members if member.verdict == MemberVerdict.FOREIGN)
        return self.plan.method is RecoveryMethod.REBUILD and self.plan.chosen.target in diverged

    def replaced_files(self, node: str) -> set[str]:
        replacements = (step for step in self.plan.steps if isinstance(step, steps.ReplaceFiles) and step.node == node)
        return {path for step in replacements for path in step.files}

    def is_join_backup(self, files: OldFiles) -> bool:
        """Return whether the files are etcd's configuration from before the recovery added the settings of a join."""
        original = files.paths[0].rpartition(RECOVERY_PATH_MARKER)[0]
        joins = (step for step in self.plan.steps if isinstance(step, steps.StartEtcd) and step.joins)
        is_joined = any(step.node == files.node for step in joins)
        return files.kind is OldKind.FILE and is_joined and original not in self.replaced_files(files.node)

    def member_of(self, files: OldFiles) -> MemberFact | None:
        """Return the member whose data from before the recovery the files are, or are a copy of."""
        name = PurePosixPath(files.paths[0]).name.removesuffix(ENCRYPTED_SUFFIX).removesuffix(".tar")
        return next((member for member in self.plan.facts.members if member.node == (files.node or name)), None)

    def is_ancestor_of(self, *, cluster_id: str | None, member_ids: Collection[str]) -> bool:
        """Return whether a cluster has an ID that only this recovery's result can have passed on.

        The other IDs are derived from the nodes' settings, so a cluster that starts again on empty disks has them too.
        """
        if self.plan.expected is not None:
            return bool(self._facts_of(steps.BuildData)) and cluster_id == self.plan.expected.cluster_id
        return any(facts.get("member_id") in member_ids for facts in self._facts_of(steps.AddLearner))

    def is_in_snapshot(self, snapshot: Snapshot) -> bool:
        """Return whether the snapshot was taken of this recovery's result."""
        member_ids = [member.id for member in snapshot.manifest.topology]
        return self.is_ancestor_of(cluster_id=snapshot.summary.cluster_id, member_ids=member_ids)

    def continues(self, earlier: EndedRecovery) -> bool:
        """Return whether this recovery has kept the data with which the earlier one ended."""
        plan = self.plan
        result = earlier.plan.expected or earlier.plan.facts
        if not self.is_finished or plan.made_at <= earlier.plan.made_at or plan.facts.cluster_id != result.cluster_id:
            return False
        if self.has_chosen_another_history:
            return False
        kept_revision = plan.source.revision if plan.source is not None else plan.highest_revision_seen
        return (kept_revision or 0) >= earlier._last_revision

    @property
    def _last_revision(self) -> int:
        verified = (facts.get("revision") for facts in self._facts_of(steps.VerifyClusterStep))
        return max([self.plan.highest_revision_seen or 1, *(number for number in verified if isinstance(number, int))])

    def _facts_of(self, kind: type[steps.PlanStep]) -> list[StepFacts]:
        done = (step for step in self.plan.steps if step.id in self.progress.done and isinstance(step, kind))
        return [self.progress.facts.get(step.id, {}) for step in done]


@dataclass(frozen=True, slots=True)
class CleanupRules:
    """The state of a cluster with quorum.

    `snapshots` are verified and trusted, oldest first. `undecryptable_ids` are those for which no key is available.
    """

    assessment: Assessment
    recoveries: Mapping[str, EndedRecovery]
    snapshots: Sequence[Snapshot]
    undecryptable_ids: Collection[str] = ()

    def decide(self, files: OldFiles) -> CleanupEntry:
        recovery = self.recoveries.get(files.recovery_id)
        if files.obstacle:
            advice = "etcd-dr deletes only its own unused files. Resolve this, then run the command again."
            return CleanupEntry(files, is_deletable=False, reason=files.obstacle, remedy=advice)
        if recovery is None:
            advice = "Specify the store or the --state-dir that has the recovery's journal."
            return _only_copy(files, "the journal of its recovery was not found, so it may be unfinished", advice)
        if not recovery.progress.state.is_terminal:
            return _only_copy(files, "its recovery was never finished, although a later one was")
        if reason := _describe_lack_of_data(files, recovery):
            return CleanupEntry(files, is_deletable=True, reason=reason)
        if files.kind is OldKind.FILE:
            advice = "If you need the file, move it to another path."
            return _only_copy(files, "it differs from the current file", advice)
        if files.kind is OldKind.ABANDONED_DATA or not recovery.is_finished:
            return _only_copy(files, "its recovery was interrupted, and it may have writes that the cluster lacks")
        return self._decide_about_data(files, recovery)

    def _decide_about_data(self, files: OldFiles, recovery: EndedRecovery) -> CleanupEntry:
        plan = recovery.plan
        member = recovery.member_of(files)
        if files.modified_at is not None and files.modified_at > recovery.ended_at:
            return _only_copy(files, "it was modified after the recovery")
        if member is None or member.data == "unseen":
            return _only_copy(files, "the recovery has not compared it with the cluster's data")
        if member.data == "empty":
            return CleanupEntry(files, is_deletable=True, reason="it has no keys")
        if member.verdict == MemberVerdict.FOREIGN or recovery.has_chosen_another_history:
            return _only_copy(files, "the members had different histories")
        if member.has_v2_keys and plan.expected is not None:
            return _only_copy(files, "it has keys in the v2 API, which no snapshot contains")
        discarded = recovery.discarded
        is_ahead = (member.revision or 0) > (discarded.highest_revision or 0)
        if plan.facts.has_quorum and discarded.revisions and discarded.safety_snapshot_id and not is_ahead:
            return self._compare_with_safety_snapshot(files, discarded)
        return self._compare_with_result(files, recovery, member)

    def _compare_with_safety_snapshot(self, files: OldFiles, discarded: DiscardedData) -> CleanupEntry:
        snapshot_id = discarded.safety_snapshot_id
        snapshot = next((snapshot for snapshot in self.snapshots if snapshot.summary.id == snapshot_id), None)
        if snapshot is None:
            return _only_copy(files, f"the stores have no verified and trusted safety snapshot {snapshot_id}")
        if snapshot_id in self.undecryptable_ids:
            advice = "Specify the private key of that snapshot with --identity."
            return _only_copy(files, f"no available key decrypts the safety snapshot {snapshot_id}", advice)
        later = (discarded.highest_revision or 0) - snapshot.summary.revision
        if discarded.is_final and later <= 0:
            return _has_copy(files, snapshot_id)
        writes = format_count(later, "revision") if discarded.is_final else "any writes"
        return _has_copy(files, snapshot_id, lacks=f"{writes} that the old cluster accepted during the recovery")

    def _compare_with_result(self, files: OldFiles, recovery: EndedRecovery, member: MemberFact) -> CleanupEntry:
        plan = recovery.plan
        loss = plan.chosen.loss
        is_rebuild = plan.method is RecoveryMethod.REBUILD
        discarded = recovery.discarded.revisions
        has_later_writes = member.node in discarded or (plan.facts.has_quorum and bool(discarded))
        if has_later_writes or not (is_rebuild or loss.revisions == 0):
            return _only_copy(files, f"the recovery has not kept all of its data (data loss: {loss.label})")
        snapshot_id = self._find_result(recovery)
        if snapshot_id is None:
            return _only_copy(files, "neither the cluster nor a usable snapshot descends from its recovery")
        if is_rebuild and plan.facts.has_quorum:
            return _has_copy(files, snapshot_id, lacks="any writes that the old cluster accepted during the recovery")
        # A running member has applied every write that it knows to be committed. Otherwise, its WAL can have more.
        was_running = is_rebuild and member.verdict == MemberVerdict.ANSWERS
        if loss == NO_LOSS or was_running or plan.method is RecoveryMethod.RESTORE:
            return _has_copy(files, snapshot_id)
        return _has_copy(files, snapshot_id, lacks=f"what the recovery has lost (data loss: {loss.label})")

    def _find_result(self, recovery: EndedRecovery) -> str | None:
        """Return "" if the cluster descends from the recovery, or else the ID of the newest snapshot that does, if any."""
        line = [recovery]
        for later in sorted(self.recoveries.values(), key=lambda other: other.plan.made_at):
            if any(map(later.continues, line)):
                line.append(later)
        live = self.assessment
        cluster_id = format_etcd_id(live.cluster_id) if live.cluster_id is not None else None
        member_ids = [format_etcd_id(member.id) for member in live.members if member.id is not None]
        if any(other.is_ancestor_of(cluster_id=cluster_id, member_ids=member_ids) for other in line):
            return ""
        usable = (
            snapshot for snapshot in reversed(self.snapshots) if snapshot.summary.id not in self.undecryptable_ids
        )
        return next((s.summary.id for s in usable if any(other.is_in_snapshot(s) for other in line)), None)


def _describe_lack_of_data(files: OldFiles, recovery: EndedRecovery) -> str:
    """Return why the files have no content of their own, or an empty string if they may have some."""
    if files.kind is OldKind.WORKING_COPY:
        return "it is a working copy"
    if files.is_blank:
        return "it equals the current file" if files.kind is OldKind.FILE else "it has no data"
    return "the recovery has changed only the settings for joining" if recovery.is_join_backup(files) else ""


def _has_copy(files: OldFiles, snapshot_id: str, *, lacks: str = "") -> CleanupEntry:
    reason = f"snapshot {snapshot_id} has its data" if snapshot_id else "the cluster has its data"
    if not lacks:
        return CleanupEntry(files, is_deletable=True, reason=reason, snapshot_id=snapshot_id)
    reason = f"{reason}, except {lacks}"
    return CleanupEntry(
        files, is_deletable=False, reason=reason, snapshot_id=snapshot_id, loss=DeletionLoss.LAST_WRITES
    )


def _only_copy(files: OldFiles, cause: str, remedy: str = "") -> CleanupEntry:
    reason = f"it may be the only copy, because {cause}"
    return CleanupEntry(files, is_deletable=False, reason=reason, remedy=remedy, loss=DeletionLoss.ONLY_COPY)
