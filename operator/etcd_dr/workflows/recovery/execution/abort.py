"""Decides what an abort undoes, before it changes anything, and then undoes it.

An abort never stops a cluster that works unless it can finish:

- It needs every node that it has to change, except the lost ones. If a node is unreachable, the abort only does what
  brings the old cluster back without harm, and stays unfinished.
- If lost nodes or missing data keep the old cluster from regaining quorum, it does not discard better data. It refers
  to `recover resume` if that can work. Otherwise, it ends the recovery and leaves that data in place.
- The old cluster has its old locks, so it starts only after the holders in the new cluster have given up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache

from etcd_dr.domain.clients.leases import MAX_WAIT_SECONDS
from etcd_dr.domain.cluster import format_etcd_id, quorum_size
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryState, StepFacts, names_in
from etcd_dr.domain.recovery.execution.lost_nodes import (
    abort_command,
    find_resume_obstacle,
    has_intact_majority,
    lost_nodes_hint,
    may_be_serving,
    resume_command,
    without_nodes,
)
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import PlanFacts, aside_suffix
from etcd_dr.domain.recovery.steps import Disruption, PlanStep
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import EtcdDrError, NodeError, NodeUnreachable, RecoveryError, StepFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.execution.abort_leases import await_leases, read_lock_seconds, record_leases
from etcd_dr.workflows.recovery.execution.foreign_data import (
    describe_foreign_data,
    find_nodes_with_foreign_data,
    is_safe_to_undo,
)
from etcd_dr.workflows.recovery.execution.gate import ReadPlanFacts
from etcd_dr.workflows.recovery.execution.run_steps import find_steps_to_undo, group_by_phase, run_step, undo_phase
from etcd_dr.workflows.recovery.execution.silent_nodes import (
    check_declarations,
    data_by_node,
    find_silent_nodes,
    inspect_nodes,
)
from etcd_dr.workflows.recovery.steps.data_directories import starting_revision
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

_FOREIGN_NODES_FACT = "foreign_nodes"
_KEPT_NODES_FACT = "kept_nodes"
_EMPTY_NODES_FACT = "nodes_without_old_data"


@dataclass(frozen=True, slots=True)
class AbortScope:
    """What an abort will do.

    Attributes:
        lost: The nodes that were declared lost, and have not come back.
        foreign: The nodes on which someone else has installed data.
        kept: The nodes that keep the recovery's data, because the old cluster cannot return.
        without_old_data: The nodes whose old data has been deleted.
        unfinished: The error to raise after the steps, if an unreachable node still has to be undone.
    """

    steps: Sequence[PlanStep]
    lost: Sequence[str] = ()
    foreign: Sequence[str] = ()
    kept: Sequence[str] = ()
    without_old_data: Sequence[str] = ()
    unfinished: EtcdDrError | None = None

    @property
    def facts(self) -> StepFacts:
        """The facts for the journal's last entry."""
        nodes = {
            _FOREIGN_NODES_FACT: self.foreign,
            _KEPT_NODES_FACT: self.kept,
            _EMPTY_NODES_FACT: self.without_old_data,
        }
        return {name: ", ".join(names) for name, names in nodes.items() if names}

    @classmethod
    def recorded_in(cls, entry: JournalEntry) -> AbortScope:
        return cls(
            steps=(),
            foreign=names_in(entry.facts, _FOREIGN_NODES_FACT),
            kept=names_in(entry.facts, _KEPT_NODES_FACT),
            without_old_data=names_in(entry.facts, _EMPTY_NODES_FACT),
        )

    def describe_data_left_in_place(self, position: RecoveryPosition) -> str:
        if self.foreign:
            return describe_foreign_data(self.foreign, position)
        if not self.kept:
            return ""
        return (
            "The cluster cannot return to its earlier state, so the abort only ends the recovery. The current data "
            f"stays in place on {', '.join(self.kept)}"
        )


def check_abort(execution: RecoveryExecution, read_facts: ReadPlanFacts, assume_lost: Sequence[str] = ()) -> AbortScope:
    """Return what an abort would do now. Nothing is changed.

    Raises NodeUnreachable or RecoveryError if the abort must not start, and UsageError for a false declaration.
    """
    observe = cache(read_facts)  # Most aborts need only the inspections.
    lost = _find_lost_nodes(execution, observe, assume_lost)
    execution = replace(execution, plan=without_nodes(execution.plan, execution.recorder.progress, lost))
    position = execution.position
    to_undo = [step for step in find_steps_to_undo(execution) if step.node not in lost]
    needed = {node for step in to_undo if not step.can_become_stale for node in step.affected_nodes}
    if position.plan.expected is None and any(map(_adds_voter, to_undo)):  # Its removal must not cost the quorum.
        needed |= {m.node for m in position.plan.facts.members if m.verdict == MemberVerdict.ANSWERS} - {*lost}
    reports = inspect_nodes(needed, execution.ports)
    unreachable = _find_unreachable(reports, position)
    data = data_by_node(reports)
    foreign = find_nodes_with_foreign_data(position, data)
    empty = [] if foreign else [name for name, state in data.items() if _lacks_old_data(name, state, position)]

    unfinished = None
    if unreachable:
        if not foreign and not _can_start_without([*unreachable, *lost], empty, position, observe):
            raise _unreachable_error(unreachable, position, lost, observe(), is_refused=True)
        aborting = replace(position, progress=replace(position.progress, state=RecoveryState.ABORTING))
        unfinished = _unreachable_error(unreachable, aborting, lost, observe(), is_refused=False)
        to_undo = [step for step in to_undo if unreachable.keys().isdisjoint(step.affected_nodes)]
    if foreign:
        return AbortScope([s for s in to_undo if is_safe_to_undo(s, foreign)], lost, foreign, unfinished=unfinished)
    if position.plan.expected is None:
        return replace(_scope_in_same_cluster(to_undo, lost, position, observe), unfinished=unfinished)

    gone = [*lost, *empty]
    if gone and not has_intact_majority(position.plan.facts, without=gone) and _has_better_data(execution, data, gone):
        reason = f"the old cluster cannot regain quorum without the data of {', '.join(gone)}"
        _raise_if_resumable(reason, execution, lost, observe)
        if kept := [name for name, state in data.items() if _is_new_data(state, position)]:
            to_undo = [step for step in to_undo if is_safe_to_undo(step, kept)]
            return AbortScope(to_undo, lost, kept=kept, unfinished=unfinished)
    if (
        position.has_started_etcd
        and (seconds := read_lock_seconds(execution, data, is_stopped=False)) > MAX_WAIT_SECONDS
    ):
        reason = f"a client can rely on a lock in the new cluster for {format_duration(seconds)} after etcd has stopped"
        _raise_if_resumable(reason, execution, lost, observe)
    # etcd would bootstrap a second cluster in an empty directory.
    to_undo = [step for step in to_undo if not (isinstance(step, steps.StopEtcd) and step.node in empty)]
    return AbortScope(to_undo, lost, without_old_data=empty, unfinished=unfinished)


def undo_recovery(scope: AbortScope, execution: RecoveryExecution) -> None:
    """Undo the steps. `execution` must have the plan without the lost nodes. Raises StepFailed, Cancelled or Busy."""
    if scope.kept:  # The next assessment would otherwise take the kept data for another cluster's.
        for step in execution.position.pending:
            if isinstance(step, steps.AcceptClusterId):
                run_step(step, execution)
    for phase in reversed(group_by_phase(scope.steps)):
        if any(isinstance(step, steps.PlaceData) for step in phase):
            record_leases(execution, [step.node for step in phase])
        if any(isinstance(step, steps.StopEtcd) for step in phase) and not (scope.kept or scope.foreign):
            await_leases(execution)
        undo_phase(phase, execution)


def _find_lost_nodes(execution: RecoveryExecution, observe: ReadPlanFacts, names: Sequence[str]) -> list[str]:
    """A node that has come back since its declaration is undone with the others, because it may run the new data."""
    earlier = execution.recorder.progress.lost_nodes
    if not (earlier or names):
        return []
    declared = check_declarations(names, execution.plan, execution.ports, observe())
    silent = find_silent_nodes(execution.plan, execution.ports, observe())
    return list(dict.fromkeys([*(node for node in earlier if node in silent), *declared]))


def _starts_member(step: PlanStep) -> bool:
    return isinstance(step, steps.StartEtcd) or _adds_voter(step)


def _adds_voter(step: PlanStep) -> bool:
    return isinstance(step, steps.PromoteLearner) or bool(step.joining_peer_urls)


def _find_unreachable(reports: Mapping[str, NodeReport | NodeError], position: RecoveryPosition) -> dict[str, str]:
    """Return the cause for each node that cannot be changed. A pod on a dead machine has a report, but no data."""
    plan = position.plan
    seen = {m.node for m in plan.facts.members if m.data != "unseen" and m.node not in plan.new_machines}
    causes = {}
    for name, report in reports.items():
        if isinstance(report, NodeError):
            causes[name] = report.message
        elif report.data is None and name in seen and plan.method is not RecoveryMethod.RESERVE:
            causes[name] = report.unknown_reason or "its data cannot be inspected"
    return causes


def _lacks_old_data(name: str, data: DataState, position: RecoveryPosition) -> bool:
    plan = position.plan
    had_data = any(member.node == name and member.data != "empty" for member in plan.facts.members)
    moves = (step for step in plan.steps if isinstance(step, steps.SetDataAside) and step.node == name)
    was_moved = any(position.progress.facts.get(step.id, {}).get("aside") for step in moves)
    is_aside = any(path.endswith(aside_suffix(plan.recovery_id)) for path in data.set_aside)
    is_replaced = data.is_empty or _is_new_data(data, position)
    return plan.expected is not None and had_data and was_moved and is_replaced and not is_aside


def _is_new_data(data: DataState, position: RecoveryPosition) -> bool:
    expected = position.plan.expected
    return (
        expected is not None and data.cluster_id is not None and format_etcd_id(data.cluster_id) == expected.cluster_id
    )


def _can_start_without(
    absent: Sequence[str], empty: Sequence[str], position: RecoveryPosition, observe: ReadPlanFacts
) -> bool:
    """Return whether undoing the other nodes stops no working cluster, and brings back the only one that can serve."""
    if position.disruption < Disruption.REPLACE and not any(map(_starts_member, position.started)):
        return True
    expected = position.plan.expected
    if expected is None or not has_intact_majority(position.plan.facts, without=[*absent, *empty]):
        return False
    if not position.has_started_etcd:
        return True
    absent_members = [member for member in expected.members if member.node in absent]
    return len(absent_members) < quorum_size(len(expected.members)) and not may_be_serving(observe())


def _scope_in_same_cluster(
    to_undo: Sequence[PlanStep], lost: Sequence[str], position: RecoveryPosition, observe: ReadPlanFacts
) -> AbortScope:
    """After a loss, the cluster needs every voter that the recovery has started, and may have no quorum for a change."""
    if not lost:
        return AbortScope(to_undo)
    has_promoted = any(isinstance(step, steps.PromoteLearner) for step in position.started)
    starts = (step for step in to_undo if isinstance(step, steps.StartEtcd) and (has_promoted or not step.joins))
    if kept := [step.node for step in (*starts, *(step for step in to_undo if step.joining_peer_urls))]:
        return AbortScope([step for step in to_undo if isinstance(step, steps.FenceWriters)], lost, kept=kept)
    if not observe().has_quorum:
        to_undo = [step for step in to_undo if step.node and not isinstance(step, steps.MemberStep)]
    return AbortScope(to_undo, lost)


def _has_better_data(execution: RecoveryExecution, data: Mapping[str, DataState], gone: Sequence[str]) -> bool:
    """Return whether the new data has been in use, or is the last copy of a surviving member's data."""
    position = execution.position
    if any(isinstance(step, steps.FetchSurvivor) and step.node in gone for step in position.done):
        return True
    if not position.has_started_etcd:
        return False
    first_revision = starting_revision(execution)
    revisions = [state.peek.revision for state in data.values() if state.peek and _is_new_data(state, position)]
    has_writes = first_revision is None or max(revisions, default=0) > first_revision
    return has_writes or any(isinstance(step, steps.AwaitMembersStep) for step in position.done)


def _raise_if_resumable(reason: str, execution: RecoveryExecution, lost: Sequence[str], observe: ReadPlanFacts) -> None:
    """Refer to `recover resume`, unless that cannot work or has just failed. The abort is then the only way out."""
    position = execution.position
    if find_resume_obstacle(position, lost, observe()) or _has_resume_failed(execution, lost):
        return
    raise RecoveryError(
        f"cannot abort the recovery, because {reason}",
        subject=f"recovery {execution.recovery_id}",
        next_step=hint(
            "Nothing was changed. Finish the recovery instead:",
            resume_command(position, lost),
            "If you do not want its result, go back afterward:",
            ShellCommand("etcd-dr recover undo"),
        ),
    )


def _has_resume_failed(execution: RecoveryExecution, lost: Sequence[str]) -> bool:
    kinds = [entry.kind for entry in execution.recorder.entries]
    if EntryKind.RESUMED not in kinds or not set(lost) <= set(execution.recorder.progress.lost_nodes):
        return False
    since_resume = kinds[len(kinds) - kinds[::-1].index(EntryKind.RESUMED) :]
    return EntryKind.FAILED in since_resume or EntryKind.STOPPED in since_resume


def _unreachable_error(
    causes: Mapping[str, str],
    position: RecoveryPosition,
    lost: Sequence[str],
    current: PlanFacts,
    *,
    is_refused: bool,
) -> EtcdDrError:
    details = "; ".join(f"{name}: {cause}" for name, cause in causes.items())
    error_type = NodeUnreachable if is_refused else StepFailed
    problem = "cannot abort the recovery" if is_refused else "the abort is unfinished"
    silent = [*causes, *(node for node in lost if node not in position.progress.lost_nodes)]
    return error_type(
        f"{problem}, because not all nodes are reachable ({details})",
        subject=f"recovery {position.plan.recovery_id}",
        next_step=hint(
            "Nothing was changed." if is_refused else "The steps on the other nodes were undone.",
            lost_nodes_hint(position, silent, current),
            "Otherwise, restore access to the nodes, and abort again:",
            abort_command(position, lost),
        ),
        context={"node": next(iter(causes)), "error_code": NodeUnreachable.code},
    )
