"""Adds the consequences of a restore to its plan, before the user confirms it."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace

from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.workload_plan import partial_restore_hint, with_comparison
from etcd_dr.domain.recovery.steps import FetchSnapshot, ProtectWorkloads
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.steps.compare_workloads import Comparison, compare_workloads
from etcd_dr.workflows.recovery.steps.disk_budget import fetch_for_preview, reserved_workspace_bytes
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts


def preview_workloads(
    plan: Plan, assessment: Assessment, options: PlanOptions, ports: RecoveryPorts, *, is_fetched: bool = False
) -> Plan:
    """Return the plan with its consequences. Unless the restore point `is_fetched`, it is downloaded temporarily."""
    step = plan.protection_step
    if step is None:
        return plan
    try:
        comparison = _compare(step, plan, assessment, replace(ports, no_store_writes=True), is_fetched=is_fetched)
    except Cancelled:
        raise
    except EtcdDrError as error:  # The plan may be run on another machine, which has the key and the space.
        comparison = Comparison.failed(plan, error)
    is_rollback = assessment.has_quorum and options.selector is not None and not options.match_snapshot_version
    advice = partial_restore_hint(plan, comparison.discarded) if is_rollback else ""
    discarded = comparison.discarded if step.is_kubernetes or options.selector is not None else None
    return with_comparison(plan, comparison.impact, comparison.clients.impact, discarded, advice=advice)


def _compare(
    step: ProtectWorkloads, plan: Plan, assessment: Assessment, ports: RecoveryPorts, *, is_fetched: bool
) -> Comparison:
    with ExitStack() as cleanup:
        if not is_fetched:
            cleanup.callback(ports.workspaces.discard_later(plan.recovery_id))
        with ports.workspaces.acquire(plan.recovery_id) as workspace:
            recorder = JournalRecorder(plan, None, ports.context, by=plan.made_by)
            execution = RecoveryExecution(plan, ports, workspace, recorder)
            if not is_fetched:
                fetch = next(fetch for fetch in plan.steps if isinstance(fetch, FetchSnapshot))
                fetch_for_preview(fetch, execution, assessment)
            reserved_bytes = reserved_workspace_bytes(ports.workspaces, assessment)
            return compare_workloads(step, execution, reserved_bytes=reserved_bytes)
