"""Determines what a finished recovery has discarded, and what its undo adds to the plan of an ordinary restore."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.members.v2_keys import export_hint
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState, StepFacts, names_in
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import MemberFact, Plan
from etcd_dr.domain.recovery.planned_undo import INCOMPLETE_CHECK, LATER_RECOVERY_CHECK, PlannedUndo
from etcd_dr.domain.recovery.planning.v2_plan import with_v2_loss
from etcd_dr.domain.recovery.steps import (
    CopyDataStep,
    FetchSnapshot,
    FetchSurvivor,
    PlanStep,
    ReplaceFiles,
    SetDataAside,
    VerifyClusterStep,
)
from etcd_dr.domain.text import format_count, format_duration, format_timestamp
from etcd_dr.hints import ShellCommand, hint

_V2_KEYS_WARNING = hint(
    "the undo does not restore the keys of the v2 API, which only the members' old data directories have",
    export_hint(""),
)


@dataclass(frozen=True, slots=True)
class DiscardedData:
    """What is known about the state that a recovery has replaced.

    Attributes:
        revisions: The last known revision of each node whose old data the recovered cluster lacks, highest first.
        is_final: Whether the highest of these revisions is known to include every acknowledged write.
        cluster_id: The ID of the replaced cluster, if it is known.
        replaced_files: The control-plane files that the recovery has overwritten.
        run_by: The `user@host` that ran the recovery, and that may have copies of the old data.
    """

    undo: PlannedUndo
    revisions: Mapping[str, int | None] = field(default_factory=dict)
    is_final: bool = False
    cluster_id: str | None = None
    safety_snapshot_id: str = ""
    replaced_files: tuple[str, ...] = ()
    run_by: str = ""

    @property
    def highest_revision(self) -> int | None:
        return max(filter(None, self.revisions.values()), default=None)


def describe_discarded_data(plan: Plan, progress: JournalProgress) -> DiscardedData:
    """Describe a finished recovery that has created a new cluster."""
    final_revisions = _final_revisions(plan, progress)
    members = discarded_members(plan, progress)
    revisions = {member.node: final_revisions.get(member.node, member.revision) for member in members}
    verification = next(_facts_of(plan, progress, VerifyClusterStep), {})
    replaced = (path for facts in _facts_of(plan, progress, ReplaceFiles) for path in names_in(facts, "replaced"))
    undo = PlannedUndo(
        recovery_id=plan.recovery_id,
        discarded_at=progress.started_at or plan.made_at,
        restored_revision=_restored_revision(plan, progress),
        start_revision=_number(verification, "revision") if verification.get("is_as_predicted") else None,
        has_changed_version=any(step.kind == "switch-manifests" for step in plan.steps),
        lacks_v2_keys=any(member.has_v2_keys for member in plan.facts.members),
    )
    return DiscardedData(
        undo,
        dict(sorted(revisions.items(), key=lambda item: -(item[1] or 0))),
        is_final=_is_final(plan, members, final_revisions),
        cluster_id=plan.facts.cluster_id,
        safety_snapshot_id=str(_safety_snapshot(plan, progress).get("snapshot_id", "")),
        replaced_files=tuple(dict.fromkeys(replaced)),
        run_by=plan.made_by,
    )


def discarded_members(plan: Plan, progress: JournalProgress) -> tuple[MemberFact, ...]:
    """Return the members whose old data may have writes that a finished recovery has discarded.

    If the cluster had quorum, only the members that served its data count. Damaged data of an unknown revision does not.
    """
    if progress.state is not RecoveryState.FINISHED or plan.expected is None:
        return ()
    kept = {step.node for step in plan.steps if isinstance(step, SetDataAside | CopyDataStep)}
    members = [member for member in plan.facts.members if member.node in kept and member.data != "empty"]
    if plan.method is RecoveryMethod.REBUILD:
        members = [member for member in members if member.name != plan.chosen.target]
    final_revisions = _final_revisions(plan, progress)
    restored = _restored_revision(plan, progress) or 0
    revisions = {member.node: final_revisions.get(member.node, member.revision) for member in members}
    has_no_loss = plan.chosen.loss.revisions == 0
    if plan.facts.has_quorum:
        serving = tuple(member for member in members if member.verdict == MemberVerdict.ANSWERS)
        return () if has_no_loss and all(revisions[member.node] == restored for member in serving) else serving
    readable = [member for member in members if revisions[member.node] is not None]
    if plan.replaces_viable_cluster and not has_no_loss:  # The revisions may be from different histories.
        return tuple(readable)
    return tuple(member for member in readable if (revisions[member.node] or 0) > restored)


def undo_command(plan: Plan, progress: JournalProgress) -> ShellCommand | None:
    """Return the command that undoes a recovery, or None if it has discarded no data that was kept."""
    if not discarded_members(plan, progress):
        return None
    safety = _safety_snapshot(plan, progress)
    trust = f" --trust-unsigned {safety['snapshot_id']}" if safety.get("unsigned") else ""
    return ShellCommand(f"{format_undo_command(plan.recovery_id).text}{trust}")


def format_undo_command(recovery_id: str) -> ShellCommand:
    return ShellCommand(f"etcd-dr recover undo {recovery_id} --allow-data-loss")


def undo_hint(command: ShellCommand | None) -> str:
    if command is None:
        return ""
    return hint("To return to the discarded data, run:", command)


def _facts_of(plan: Plan, progress: JournalProgress, *step_types: type[PlanStep]) -> Iterator[StepFacts]:
    done = (step for step in plan.steps if isinstance(step, step_types) and step.id in progress.done)
    return (progress.facts[step.id] for step in done)


def _number(facts: StepFacts, name: str) -> int | None:
    value = facts.get(name)
    return value if isinstance(value, int) else None


def _safety_snapshot(plan: Plan, progress: JournalProgress) -> StepFacts:
    step = plan.safety_snapshot_step
    return progress.facts.get(step.id, {}) if step is not None else {}


def _restored_revision(plan: Plan, progress: JournalProgress) -> int | None:
    fetched = _number(next(_facts_of(plan, progress, FetchSnapshot, FetchSurvivor), {}), "revision")
    return fetched or (plan.source.revision if plan.source is not None else None)


def _final_revisions(plan: Plan, progress: JournalProgress) -> dict[str, int]:
    """Return the revision of each node's data when it was moved aside or copied."""
    revisions = {}
    for step in plan.steps:
        facts = progress.facts.get(step.id, {}) if isinstance(step, SetDataAside | CopyDataStep) else {}
        if (revision := _number(facts, "final_revision") or _number(facts, "revision")) is not None:
            revisions[step.node] = revision
    return revisions


def _is_final(plan: Plan, members: Sequence[MemberFact], final_revisions: Mapping[str, int]) -> bool:
    """A member that the recovery has stopped has written every applied entry to its database.

    After a crash, the WAL can have more. A copy of a running member can be outdated.
    """
    stopped = {step.node for step in plan.steps if isinstance(step, SetDataAside)} & final_revisions.keys()
    return plan.facts.has_quorum and bool(members) and all(member.node in stopped for member in members)


def with_undo(plan: Plan, undo: PlannedUndo | None, assessment: Assessment) -> Plan:
    """Make a restore the undo of a recovery. If the user has chosen another method, the plan is unchanged."""
    if undo is None or plan.method is not RecoveryMethod.RESTORE:
        return plan
    chosen = plan.chosen
    if (loss := _undo_loss(undo, assessment)) is not None:
        chosen = with_v2_loss(chosen.model_copy(update={"loss": loss}), assessment)
    warnings = [undo.missing] if undo.missing and not undo.obstacles else []
    if undo.lacks_v2_keys:
        warnings.append(_V2_KEYS_WARNING)
    update = {
        "summary": f"undo recovery {undo.recovery_id}: {chosen.summary}",
        "warnings": (*warnings, *chosen.warnings),
        "selection_warnings": (*warnings, *chosen.selection_warnings),
        "reasons": (*warnings, *chosen.reasons),
    }
    return plan.model_copy(update={"undo": undo, "chosen": chosen.model_copy(update=update)})


def _undo_loss(undo: PlannedUndo, assessment: Assessment) -> Loss | None:
    """Count the writes of the recovered cluster. Return None if it may no longer be the one that is running."""
    revision = max((member.revision or 0 for member in assessment.members if member.is_live), default=0)
    is_intact = assessment.has_quorum and assessment.regression is None and not assessment.data_conflict
    if undo.later_recoveries or not is_intact or undo.start_revision is None or revision < undo.start_revision:
        return None
    return _loss_since(undo.discarded_at, revision - undo.start_revision, now=assessment.assessed_at)


def _loss_since(time: datetime, revisions: int, *, now: datetime) -> Loss:
    seconds = max(0.0, (now - time).total_seconds())
    text = (
        f"up to {format_duration(seconds)} of writes (all writes since the recovery of {format_timestamp(time)}), "
        f"currently {format_count(revisions, 'revision')}"
    )
    return Loss(seconds=seconds, revisions=revisions, text=text)


def find_undo_risks(position: RecoveryPosition) -> Iterator[Risk]:
    """Yield the reasons why an undo that has not started may not return to the state that the user expects."""
    undo = position.plan.undo
    if undo is None or position.progress.started_at is not None:
        return
    if last := undo.superseded_by:
        yield Risk(
            code=LATER_RECOVERY_CHECK,
            summary=f"recovery {last} has replaced the data since, and this undo also discards its result",
            details=hint("To undo only the last recovery, run:", format_undo_command(last)),
            question="Undo the earlier recovery?",
            consents=frozenset(),
        )
    if undo.obstacles:
        yield Risk(
            code=INCOMPLETE_CHECK,
            summary=undo.missing,
            details=hint(*undo.obstacles),
            question="Continue without those writes?",
            consents=frozenset(),
        )
