"""Accounts for the writes that the old cluster accepts while the new data is prepared.

The new revision must exceed every revision that a client has seen. The bump is adjusted right before the data is built,
and is compared with each member's final revision after etcd has stopped.
"""

from __future__ import annotations

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import MemberStatus, format_etcd_id
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP, SAFETY_FACTOR
from etcd_dr.errors import EtcdError, NodeError, PlanStale
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import planned_bump

_STATUS_TIMEOUT_SECONDS = 2.0


def is_preparing(execution: RecoveryExecution) -> bool:
    """Return whether the plan prepares its data in advance, and has not stopped anything yet."""
    is_prepared_early = any(isinstance(step, steps.CheckNewWrites) for step in execution.plan.steps)
    return is_prepared_early and not any(step.interrupts_service for step in execution.started_steps())


def check_new_writes(step: steps.CheckNewWrites, execution: RecoveryExecution) -> StepFacts:
    plan = execution.plan

    def read_status(endpoint: str) -> MemberStatus | None:
        try:
            with execution.member(endpoint) as member:
                return member.status(deadline=_STATUS_TIMEOUT_SECONDS)
        except EtcdError:
            return None

    statuses = filter(None, run_all(read_status, step.endpoints))
    revisions = [s.revision for s in statuses if s.leader_id and format_etcd_id(s.cluster_id) == plan.facts.cluster_id]
    new_writes = max(revisions, default=0) - (plan.highest_revision_seen or 0)
    if new_writes <= 0:
        return {}
    if plan.facts.standing in (QuorumStatus.MAY_RETURN, QuorumStatus.LOST_FOR_GOOD):
        raise PlanStale(
            "the cluster has regained quorum, and has accepted writes that this plan would discard",
            subject=plan.cluster,
        )
    facts: StepFacts = {"new_writes": new_writes}
    bump = planned_bump(execution)
    if bump and SAFETY_FACTOR * new_writes > MIN_BUMP:  # The plan's own margin is at least `MIN_BUMP`.
        facts["bump_revision"] = bump + SAFETY_FACTOR * new_writes
    return facts


def check_final_revision(node: str, execution: RecoveryExecution) -> StepFacts:
    """Return the last revision of a stopped member that was serving, from which the report counts the lost writes."""
    built = execution.facts_of(steps.BuildData)
    if built is None or execution.plan.facts.standing != QuorumStatus.HELD:
        return {}
    try:
        data = execution.node(node).inspect(deadline=execution.limits.node_deadline).data
    except NodeError:
        return {}  # The report shows the data loss as unknown.
    if data is None or data.peek is None or format_etcd_id(data.cluster_id or 0) != execution.plan.facts.cluster_id:
        return {}
    if planned_bump(execution) and data.peek.revision >= int(built["revision"] or 0):
        raise PlanStale(
            f"the old cluster has reached revision {data.peek.revision}, but the new data starts at revision "
            f"{built['revision']}, so watchers would miss changes",
            subject=node,
        )
    return {"final_revision": data.peek.revision}
