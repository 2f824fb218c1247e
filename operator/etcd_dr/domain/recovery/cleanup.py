"""Decides whether the data that a recovery has left behind also exists elsewhere.

Two kinds of evidence count. A higher revision alone proves nothing, because a restore bumps the revision.

- Records. Another database has the last write of the old data, and agrees with it at every other sampled revision.
- The journal. The recovery has kept the data, and the other database descends from the recovery's result. Only this
  evidence outlasts the compaction of the last write.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import PurePosixPath

from etcd_dr.domain.database import HashKv
from etcd_dr.domain.nodes.leftover_data import RECOVERY_PATH_MARKER
from etcd_dr.domain.nodes.old_files import OldFiles, OldKind
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState, StepFacts
from etcd_dr.domain.recovery.plan import MemberFact, Plan
from etcd_dr.domain.recovery.record_samples import RecordSample, record_revision
from etcd_dr.domain.recovery.reporting.report import ENCRYPTED_SUFFIX
from etcd_dr.domain.recovery.undo import discarded_members
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class DataSample:
    """The newest and the oldest records of old data, after its WAL was applied. It has none if the data has no keys."""

    records: RecordSample = field(repr=False)  # Records can contain secrets.
    hash_kv: HashKv | None

    @property
    def revision(self) -> int:
        """The revision of the last write."""
        return record_revision(max(self.records))

    @property
    def revisions(self) -> set[int]:
        return set(map(record_revision, self.records))

    def is_continued_by(self, other: RecordSample) -> bool:
        """Return whether the database with the `other` records has every write of this data."""
        common = self.records.keys() & other.keys()
        return max(self.records) in common and all(self.records[key] == other[key] for key in common)


@dataclass(frozen=True, slots=True)
class CleanupEntry:
    """The decision about one item.

    `snapshot_id` is the snapshot on which the decision depends, if any. `is_only_copy` is set if no other copy is known,
    so that the item is deletable only if the user allows the loss. `remedy` makes it deletable without a loss.
    """

    files: OldFiles
    is_deletable: bool
    reason: str
    remedy: str = ""
    snapshot_id: str = ""
    is_only_copy: bool = False

    @property
    def discard_hint(self) -> str:
        if self.is_deletable or not self.is_only_copy:
            return ""
        return hint(
            "If you do not need what this recovery has left, delete it permanently:",
            ShellCommand(f"etcd-dr recover clean {self.files.recovery_id} --allow-data-loss"),
        )


@dataclass(frozen=True, slots=True)
class EndedRecovery:
    """A recovery that has finished or was aborted, or that the user has left unfinished and followed with another."""

    plan: Plan
    progress: JournalProgress

    @property
    def ended_at(self) -> datetime:
        return self.progress.finished_at or self.plan.made_at

    @property
    def final_snapshot_ids(self) -> set[str]:
        taken = self._facts_of(steps.TakeSnapshot, without=self.plan.safety_snapshot_step)
        last = taken[-1:] if self.plan.expected is None else taken  # A replacement also takes a snapshot first.
        return {str(facts["snapshot_id"]) for facts in last if facts.get("snapshot_id")}

    @property
    def can_be_undone(self) -> bool:
        return self.progress.state is RecoveryState.FINISHED and bool(discarded_members(self.plan, self.progress))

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
        if files.kind is not OldKind.DATA:
            return None
        name = PurePosixPath(files.paths[0]).name.removesuffix(ENCRYPTED_SUFFIX).removesuffix(".tar")
        return next((member for member in self.plan.facts.members if member.node == (files.node or name)), None)

    def has_dropped_v2_keys(self, files: OldFiles) -> bool:
        """A new cluster has no keys in the v2 API, and neither has a snapshot."""
        member = self.member_of(files)
        return self.plan.expected is not None and member is not None and member.has_v2_keys

    def has_kept(self, files: OldFiles) -> bool:
        """Return whether the recovery has compared this data with the data that it kept, and has found no loss."""
        plan = self.plan
        member = self.member_of(files)
        if member is None or self.progress.state is not RecoveryState.FINISHED or plan.chosen.loss != NO_LOSS:
            return False
        is_compared = member.verdict != MemberVerdict.FOREIGN and member.data not in ("empty", "unseen")
        is_rebuilt = plan.method is RecoveryMethod.REBUILD and not plan.facts.has_quorum
        return is_compared and self._is_unchanged(files) and (plan.method is RecoveryMethod.REPLACE or is_rebuilt)

    def has_found_unused(self, files: OldFiles) -> bool:
        """Return whether the files are only those that etcd creates if it starts but cannot join its cluster."""
        member = self.member_of(files)
        return member is not None and member.data == "empty" and self._is_unchanged(files)

    def was_built_from(self, sample: DataSample) -> bool:
        hash_kv = sample.hash_kv
        if hash_kv is None or self.progress.state is not RecoveryState.FINISHED:
            return False
        sources = (*self._facts_of(steps.FetchSurvivor), *self._facts_of(steps.FetchSnapshot))
        return any((facts.get("hash"), facts.get("revision")) == (hash_kv.hash, hash_kv.revision) for facts in sources)

    def is_ancestor_of(self, *, cluster_id: str | None, member_ids: Collection[str]) -> bool:
        """Return whether a cluster has an ID that only this recovery's result can have passed on.

        The other IDs are derived from the nodes' settings, so a cluster that starts again on empty disks has them too.
        """
        expected = self.plan.expected
        if expected is not None:
            return bool(self._facts_of(steps.BuildData)) and cluster_id == expected.cluster_id
        return any(facts.get("member_id") in member_ids for facts in self._facts_of(steps.AddLearner))

    def _is_unchanged(self, files: OldFiles) -> bool:
        return files.modified_at is None or files.modified_at <= self.ended_at

    def _facts_of(self, kind: type[steps.PlanStep], *, without: steps.PlanStep | None = None) -> list[StepFacts]:
        done = (step for step in self.plan.steps if step.id in self.progress.done and step is not without)
        return [self.progress.facts.get(step.id, {}) for step in done if isinstance(step, kind)]
