"""Adds the consequences of a restore or rebuild to its plan, before the user confirms it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.workload_plan import partial_restore_hint, with_comparison
from etcd_dr.domain.recovery.steps import FetchSnapshot, FetchSurvivor, ProtectWorkloads
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.steps.compare_clients import examine_survivor
from etcd_dr.workflows.recovery.steps.compare_workloads import Comparison, compare_workloads
from etcd_dr.workflows.recovery.steps.disk_budget import (
    fetch_for_preview,
    require_workspace_bytes,
    reserved_workspace_bytes,
)
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.steps.source_data import database_for_checks, planned_source_bytes


def preview_workloads(
    plan: Plan, assessment: Assessment, options: PlanOptions, ports: RecoveryPorts, *, is_fetched: bool = False
) -> Plan:
    """Return the plan with its consequences. Unless the restore point `is_fetched`, it is downloaded temporarily."""
    step = plan.protection_step
    if step is None:
        return plan
    if plan.method is RecoveryMethod.REBUILD:
        # Few Kubernetes clusters share their etcd, so their data is not downloaded twice. The gate asks if necessary.
        is_kubernetes = assessment.platform.planning.stores_kubernetes(assessment)
        return plan if is_kubernetes else _preview_rebuild(step, plan, assessment, ports)
    try:
        with _open_execution(plan, ports, keeps_files=is_fetched) as execution:
            if not is_fetched:
                fetch = next(fetch for fetch in plan.steps if isinstance(fetch, FetchSnapshot))
                fetch_for_preview(fetch, execution, assessment)
            reserved_bytes = reserved_workspace_bytes(ports.workspaces, assessment)
            comparison = compare_workloads(step, execution, reserved_bytes=reserved_bytes)
    except Cancelled:
        raise
    except EtcdDrError as error:  # The plan may be run on another machine, which has the key and the space.
        comparison = Comparison.failed(plan, error)
    is_rollback = assessment.has_quorum and options.selector is not None and not options.match_snapshot_version
    # What a diverged cluster lacks may never have existed in it, so no deletion can be undone.
    advice = partial_restore_hint(plan, comparison.discarded) if is_rollback and not comparison.has_diverged else ""
    discarded = comparison.discarded if step.is_kubernetes or options.selector is not None else None
    return with_comparison(plan, comparison.impact, comparison.clients.impact, discarded, advice=advice)


def preview_skipped_rebuild(plan: Plan, assessment: Assessment, ports: RecoveryPorts) -> Plan:
    """Examine the data that `preview_workloads` skips, for a plan whose approval is the only chance to consent."""
    step = plan.protection_step
    is_skipped = plan.method is RecoveryMethod.REBUILD and assessment.platform.planning.stores_kubernetes(assessment)
    return _preview_rebuild(step, plan, assessment, ports) if step is not None and is_skipped else plan


def _preview_rebuild(step: ProtectWorkloads, plan: Plan, assessment: Assessment, ports: RecoveryPorts) -> Plan:
    fetch = next(fetch for fetch in plan.steps if isinstance(fetch, FetchSurvivor))
    replay = assessment.member(fetch.member).replay
    if replay is not None and replay.status is not None and not replay.status.lease_count:
        return plan  # The assessment has read the files of the stopped member.
    try:
        with _open_execution(plan, ports, keeps_files=False) as execution:
            reserved_bytes = reserved_workspace_bytes(ports.workspaces, assessment)
            require_workspace_bytes(
                ports.workspaces, planned_source_bytes(execution) or 0, reserved_bytes=reserved_bytes
            )
            path = database_for_checks(execution)
            impact = examine_survivor(path, is_exact=step.is_exact, stop=ports.context.raise_if_cancelled).impact
    except Cancelled:
        raise
    except (EtcdDrError, MalformedProtobuf) as error:  # A copy of a running member's file can be inconsistent.
        note = escape_unprintable(f"the keys are examined only during the recovery: {error}")
        impact = ClientImpact(is_examined=False, notes=(note,))
    return plan.replace(clients=impact) if impact.may_have_leases else plan


@contextmanager
def _open_execution(plan: Plan, ports: RecoveryPorts, *, keeps_files: bool) -> Iterator[RecoveryExecution]:
    with ExitStack() as cleanup:
        if not keeps_files:
            cleanup.callback(ports.workspaces.discard_later(plan.recovery_id))
        with ports.workspaces.acquire(plan.recovery_id) as workspace:
            recorder = JournalRecorder(plan, None, ports.context, by=plan.made_by)
            yield RecoveryExecution(plan, replace(ports, no_store_writes=True), workspace, recorder)
