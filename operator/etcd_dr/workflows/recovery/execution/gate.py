"""The executor's gate, which observes the cluster again so that nothing is stopped or destroyed on an old observation.

The gate checks the plan's assumptions (`domain/recovery/execution/assumptions.py`) at these points:

1. Before the recovery starts, and whenever it is resumed before the recovered cluster has been verified.
2. Immediately before the first step that changes the cluster, and before the first that stops or replaces something.
3. After the members have stopped, and before their data is moved. This check counts toward the downtime, so it reads
   only their data directories, and a small database with locks. The other checks use the assessment that made the plan.

Before each phase that replaces something, it also requires the user's consent to the platform's risks (`risks.py`).
Before the first node gets the new data, it waits until the short leases of the old cluster have expired.

After a harmless change, the gate marks the stale parts of the preparation in the journal, and the executor repeats them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from types import UnionType

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.recovery.checks.leases import find_lease_risks, remaining_wait_seconds
from etcd_dr.domain.recovery.checks.risks import raise_unless_ignored
from etcd_dr.domain.recovery.execution.assumptions import AssumptionCheck
from etcd_dr.domain.recovery.execution.journal import STALE_FACT, EntryKind, StepFacts
from etcd_dr.domain.recovery.plan import PlanFacts, extract_stopped_facts
from etcd_dr.domain.recovery.steps import (
    BuildData,
    CopyDataStep,
    Disruption,
    PlanStep,
    ProtectWorkloads,
    StageData,
    StopEtcd,
    TakeSnapshot,
    UploadSource,
)
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP, SAFETY_FACTOR
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import NodeUnreachable, PlanStale
from etcd_dr.hints import ShellCommand, hint, problem_advice
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.steps.data_directories import MIN_REVISION_FACT, starting_revision
from etcd_dr.workflows.recovery.steps.disk_budget import require_disk_space
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.workload_step import (
    HOLDERS_FACT,
    has_unconfirmed_locks,
    have_holders_changed,
    is_protection_stale,
)

ReadPlanFacts = Callable[[], PlanFacts]
_GRACE_SECONDS = 10.0
"""How long a change must last. A member that restarts, or an election, is briefly indistinguishable from a failure."""
_MIN_OBSERVATIONS = 2  # A single observation can outlast the grace period if a node is unreachable.
_POLL_INTERVAL_SECONDS = 1.0
_REVISION_MARGIN = MIN_BUMP // 2
"""The number of writes that a running cluster can accept before it stops, without overtaking the new data."""
_DATA_PREPARATION = ProtectWorkloads | UploadSource | BuildData | StageData


class Gate:
    """Guards one run of a recovery.

    The checks raise PlanStale if an assumption is false, and another EtcdDrError if they cannot observe the cluster.
    """

    def __init__(self, execution: RecoveryExecution, read_facts: ReadPlanFacts) -> None:
        self._execution = execution
        self._read_facts = read_facts
        self._current = execution.plan.facts
        self._first_revision: int | None = None
        self._is_observation_current = False
        self._has_compared_workloads = False
        self._has_switched = False
        self._stopped_nodes: list[str] = []

    def check_start(self) -> None:
        """Check a plan that has not started. Nothing is written to the journal."""
        self._observe()

    def check_resume(self) -> None:
        if not self._is_needed():
            return
        self._observe()
        position = self._execution.position
        if position.has_installed_data or not position.disruptive_steps:
            return
        # Without quorum the data has not changed, and after a stop every step extends the outage. In both cases, only
        # the copies of the old data are renewed. They must be complete, and on this machine.
        repeats_all = self._current.has_quorum and position.disruption < Disruption.STOP
        self._repeat_preparation(
            PlanStep if repeats_all else CopyDataStep | TakeSnapshot, "the recovery was interrupted"
        )
        self._raise_bump(self._current, margin=_REVISION_MARGIN)
        if position.disruption is Disruption.NONE and position.done:
            require_disk_space(self._execution)

    def admit(self, phase: Sequence[PlanStep]) -> bool:
        """Return whether the phase can run now. If it cannot, earlier steps have become pending again."""
        disruption = max(step.disruption for step in phase)
        if self._stopped_nodes and not any(isinstance(step, StopEtcd) for step in phase):
            if not self._check_stopped_members():
                return False
        elif disruption > Disruption.NONE and not self._has_switched and self._is_needed() and not self._check_switch():
            return False

        if disruption is Disruption.REPLACE:
            execution = self._execution
            raise_unless_ignored(platform_steps(execution.plan.platform).find_risks(execution), execution.position)
        if disruption > Disruption.NONE:
            self._require_consent_to_block()
        if any(step.installed_member for step in phase):
            self._await_leases()
        self._has_switched |= disruption >= Disruption.STOP
        self._is_observation_current &= all(step.id in self._execution.checked for step in phase)
        self._stopped_nodes += [step.node for step in phase if isinstance(step, StopEtcd)]
        return True

    def _require_consent_to_block(self) -> None:
        """The user has been asked about the keys that the plan names, but the protection step can find others."""
        execution = self._execution
        planned = execution.plan.clients
        if planned is None or not planned.possible_data:
            risks = [risk for risk in find_lease_risks(execution.position) if not risk.consents <= execution.consents]
            raise_unless_ignored(risks, execution.position)

    def _await_leases(self) -> None:
        execution = self._execution
        seconds = remaining_wait_seconds(
            execution.position, execution.recorder.entries, now=execution.context.clock.now()
        )
        if seconds:
            execution.ports.on_wait(
                f"etcd stays down for another {format_duration(seconds)}, until the leases of the old cluster have "
                "expired. Otherwise, a lock could get a second holder"
            )
            execution.ports.pause(seconds)

    def _is_needed(self) -> bool:
        position = self._execution.position
        if position.is_verified:
            return False
        has_changed_cluster = any(step.disruption > Disruption.NONE for step in position.done)
        return position.plan.expected is not None or bool(position.disruptive_steps) or not has_changed_cluster

    def _check_switch(self) -> bool:
        is_stale = self._is_protection_stale()  # This comes first, because it takes longer than the observation.
        if not self._is_observation_current:
            self._observe()
        if is_stale:
            self._repeat_preparation(PlanStep, "the workloads or locks have changed")
        is_stale |= self._raise_bump(self._current, margin=_REVISION_MARGIN)
        if is_stale:
            require_disk_space(self._execution)
        else:
            self._warn_about_old_safety_snapshot()
        return not is_stale

    def _check_stopped_members(self) -> bool:
        execution = self._execution
        nodes, self._stopped_nodes = self._stopped_nodes, []
        if not any(step.disruption is Disruption.REPLACE for step in execution.position.pending):
            return True

        def read_data(node: str) -> DataState | None:
            return execution.node(node).inspect(deadline=execution.limits.node_deadline).data

        data = run_all(read_data, nodes, limit=execution.limits.parallel_steps)
        final = extract_stopped_facts(execution.plan, dict(zip(nodes, data, strict=True)))
        if changes := self._compare(final).describe_changes():
            raise _stale_error(changes)
        for member in final.members:
            if member.revision is not None and member.data == execution.plan.facts.cluster_id:
                execution.final_revisions[member.node] = member.revision
        has_lock_moved = self._has_lock_moved()
        if has_lock_moved:
            self._repeat_preparation(_DATA_PREPARATION, "a lock has changed hands")
        return not self._raise_bump(final, margin=0) and not has_lock_moved

    def _observe(self) -> None:
        clock = self._execution.context.clock
        started_at = clock.monotonic()
        observations = 0
        while True:
            self._current = self._read_facts()
            observations += 1
            check = self._compare(self._current)
            changes = check.describe_changes()
            unknowns = check.describe_unknowns()
            if not changes and not unknowns:
                break
            if observations >= _MIN_OBSERVATIONS and clock.monotonic() - started_at >= _GRACE_SECONDS:
                has_started = self._execution.recorder.progress.started_at is not None
                advice = problem_advice(self._current.access_problems.get("", "")) if unknowns else ""
                if unknowns and has_started:
                    next_step = advice or hint("Check the nodes:", ShellCommand("etcd-dr doctor"))
                    raise NodeUnreachable("; ".join(unknowns), next_step=next_step)
                raise _stale_error(changes + unknowns, advice=advice)
            self._execution.ports.pause(_POLL_INTERVAL_SECONDS)
        self._is_observation_current = True
        if self._first_revision is None:
            self._first_revision = self._current.served_revision

    def _compare(self, current: PlanFacts) -> AssumptionCheck:
        execution = self._execution
        cluster_id = (
            platform_steps(execution.plan.platform).cluster_id(execution)
            if execution.plan.expected is not None
            else None
        )
        return AssumptionCheck(execution.position, current, None if cluster_id is None else format_etcd_id(cluster_id))

    # Refreshing the preparation

    def _is_protection_stale(self) -> bool:
        """Compare the workloads once in a run, because those of a busy cluster never stop changing."""
        execution = self._execution
        step = execution.plan.protection_step
        if step is None or self._has_compared_workloads or step not in execution.position.done:
            return False
        has_workloads = step.is_kubernetes and any(member.is_current for member in step.members)
        if not execution.position.will_remove_data or not (has_workloads or has_unconfirmed_locks(step, execution)):
            return False
        self._has_compared_workloads = True
        self._is_observation_current = False
        return is_protection_stale(step, execution)

    def _has_lock_moved(self) -> bool:
        """Compare the locks with the stopped members' data, because they can change hands until the last moment."""
        execution = self._execution
        step = execution.plan.protection_step
        if step is None or HOLDERS_FACT not in (execution.facts_of(ProtectWorkloads) or {}):
            return False
        if any(started.removes_data for started in execution.position.started):
            return False
        return have_holders_changed(step, execution)

    def _repeat_preparation(self, step_type: type[PlanStep] | UnionType, reason: str) -> None:
        started = self._execution.position.started
        emptied_nodes = {step.node for step in started if step.removes_data}

        def can_repeat(step: PlanStep) -> bool:
            if isinstance(step, TakeSnapshot):
                return self._current.has_quorum
            return not (isinstance(step, CopyDataStep) and step.node in emptied_nodes)

        steps = [step for step in started if isinstance(step, step_type) and step.can_become_stale and can_repeat(step)]
        mark_stale(steps, self._execution, reason=reason)

    def _raise_bump(self, current: PlanFacts, *, margin: int) -> bool:
        """Have the data built again if clients may see its revision on the old cluster. Return whether that is so."""
        execution = self._execution
        position = execution.position
        revision = starting_revision(execution)
        if revision is None or position.has_installed_data or revision > current.served_revision + margin:
            return False
        # The margin grows with the writes, so that the next preparation is not overtaken too.
        new_writes = max(0, current.served_revision - (self._first_revision or current.served_revision))
        min_revision = current.served_revision + MIN_BUMP + SAFETY_FACTOR * new_writes
        steps = [
            step
            for step in execution.plan.steps
            if isinstance(step, BuildData) or (isinstance(step, UploadSource | StageData) and step in position.started)
        ]
        reason = f"clients may have seen revision {current.served_revision}, so the bump is increased"
        mark_stale(steps, execution, reason=reason, facts={MIN_REVISION_FACT: min_revision})
        return True

    def _warn_about_old_safety_snapshot(self) -> None:
        execution = self._execution
        step = execution.plan.safety_snapshot_step
        if step is None or self._current.has_quorum or not execution.position.will_remove_data:
            return
        saved = execution.recorder.progress.facts.get(step.id, {}).get("revision")
        reached = max((member.revision or 0 for member in self._current.members), default=0)
        if isinstance(saved, int) and reached > saved:
            execution.ports.warn(
                f"the safety snapshot ends at revision {saved}, and the cluster has no quorum for a new one. The "
                f"writes up to revision {reached} are kept only in the members' old data."
            )


def mark_stale(
    steps: Iterable[PlanStep], execution: RecoveryExecution, *, reason: str, facts: StepFacts | None = None
) -> None:
    """Make steps pending again, also for a later run.

    The last step is marked first, so that an interruption never leaves a finished step whose input is pending.
    """
    for step in reversed(list(steps)):
        execution.recorder.write(EntryKind.INTENT, step=step, detail=reason, facts={STALE_FACT: True, **(facts or {})})
    execution.shared_restore.reset()


def _stale_error(changes: Sequence[str], *, advice: str = "") -> PlanStale:
    return PlanStale(f"the plan is out of date: {'; '.join(changes)}", next_step=advice)
