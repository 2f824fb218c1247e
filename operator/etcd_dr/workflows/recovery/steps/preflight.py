"""The preflight step: checks the store, this machine and the nodes against the needs of a plan's steps.

A check that cannot be made is reported as skipped, and does not block the recovery.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import PurePosixPath

from etcd_dr.concurrency import run_all
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.readiness.kit import passed_check, skipped_check
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks import blockers
from etcd_dr.domain.recovery.checks.needs import Needs
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.execution.journal import JournalProgress, StepFacts
from etcd_dr.errors import Cancelled, EtcdDrError, NodeError
from etcd_dr.hints import hint
from etcd_dr.ports.control_plane import CheckableNode
from etcd_dr.workflows.dependencies import ensure_configured
from etcd_dr.workflows.nodes.examine_setup import examine_setup
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.data_directories import check_restore_tool
from etcd_dr.workflows.recovery.steps.disk_budget import check_disk_space
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.settings_trial import LOG_FINDINGS, describe_trial, try_etcd_settings
from etcd_dr.workflows.snapshots.commit import check_can_store
from etcd_dr.workflows.store_writes import write_to_each_store

_RECHECK_SECONDS = 2.0


def preflight(step: steps.Preflight, execution: RecoveryExecution) -> StepFacts:
    return check_needs(step, execution, CheckResults(raises=True))


def check_needs(step: steps.Preflight, execution: RecoveryExecution, checks: CheckResults) -> StepFacts:
    facts = check_this_machine(step, execution, checks)
    problems = _check_nodes(execution)
    if any(problem.severity is Severity.CRITICAL for problem in problems):
        # A crash-looping etcd holds its port for a moment, and a restarting unit is briefly inactive.
        execution.ports.pause(_RECHECK_SECONDS)
        problems = _check_nodes(execution)
    checks.add(*problems)
    return facts


def check_this_machine(step: steps.PreflightStep, execution: RecoveryExecution, checks: CheckResults) -> StepFacts:
    """Check the store, the restore tool and the disk space, and return the tool's version."""
    facts: StepFacts = {}
    with checks.attempt("journal"):
        checks.add(_check_can_save(execution))
    with checks.attempt("etcd tools"):
        facts = check_restore_tool(execution)
    check_disk_space(step, execution, checks)
    return facts


def _check_can_save(execution: RecoveryExecution) -> Finding:
    archive = execution.ports.shared_archive
    tools = execution.ports.tools
    if archive is None:
        reason = "the store may belong to another cluster" if execution.plan.is_store_foreign else "writes are disabled"
        return skipped_check("journal", f"the recovery does not write to the store, because {reason}")
    if execution.ports.skips_snapshots or not any(
        isinstance(step, steps.TakeSnapshot) for step in execution.plan.steps
    ):
        return skipped_check("journal", "the recovery tests its write access when it acquires the recovery lock")
    try:
        ensure_configured(tools.encoder)  # Load the keys once for all stores.
        writes = write_to_each_store(
            archive, lambda store: check_can_store(tools.with_archive(store)), description="a snapshot"
        )
        next(writes)
    except EtcdDrError as error:
        error.next_step = hint(
            error.next_step,
            "Nothing has been changed. The recovery needs to write its lock, its journal and a new snapshot to the "
            "store. To continue without them, make sure that no one else is recovering this cluster, and add "
            "--no-store-writes to the command.",
        )
        raise
    return passed_check("journal", "the recovery lock and journal can be written to the store")


def _check_nodes(execution: RecoveryExecution) -> list[Finding]:
    plan = execution.plan
    needs = needs_by_node(plan.steps, plan.platform)
    reports, findings = examine_nodes(execution, list(needs))

    def check(report: NodeReport) -> list[Finding]:
        return list(_check_node(report, needs[report.name], findings, execution))

    results = run_all(check, reports, limit=execution.limits.parallel_steps)
    unique = {problem.identity: problem for problems in results for problem in problems}
    return [blockers.with_override(problem, plan) for problem in unique.values()]


def examine_nodes(execution: RecoveryExecution, names: list[str]) -> tuple[tuple[NodeReport, ...], tuple[Finding, ...]]:
    """Return the reports of the named nodes that can be examined, and the findings of `doctor`'s rules on them."""
    reports = examine_setup(execution.ports.control_plane, names)
    now = execution.context.clock.now()
    return reports, evaluate(HostsObservation(now, platform=execution.plan.platform, nodes=reports))


def _check_node(
    report: NodeReport, needs: Needs, findings: tuple[Finding, ...], execution: RecoveryExecution
) -> Iterator[Finding]:
    plan = execution.plan
    node = execution.node(report.name)
    failure = report.failure.message if report.failure is not None else ""
    is_deferred = blockers.is_repaired_manually(plan, report.name)
    if isinstance(node, CheckableNode):
        try:
            unmet = node.find_unmet_needs(
                programs=sorted(needs.programs),
                directories=_data_directories(report) if needs.writes_data else (),
                controls_etcd=needs.controls_etcd and not is_deferred,
                images=sorted(needs.images),
                deadline=execution.limits.copy_deadline(0) if needs.images else execution.limits.node_deadline,
            )
            yield from blockers.describe_unmet_needs(report, unmet)
        except NodeError as error:
            failure = error.message
    if failure:
        yield skipped_check(f"node {report.name}", f"not all checks could be made: {failure}")
    trial = try_etcd_settings(report.name, plan.steps, execution)
    if trial is not None and trial.is_accepted is not None:
        findings = tuple(finding for finding in findings if finding.code not in LOG_FINDINGS)
    findings = tuple(finding for finding in findings if not _is_fence_taken_over(finding, execution))
    is_blank = report.name in get_platform(plan.platform).checks.blank_nodes(plan)
    if not is_deferred and not is_blank:
        yield from blockers.check_findings(plan, report, needs, findings, now=execution.context.clock.now())
    yield from describe_trial(report.name, trial, execution)


def _is_fence_taken_over(finding: Finding, execution: RecoveryExecution) -> bool:
    """A fence still blocks the plan if its recovery may be unfinished, for example on a machine without the store."""
    fenced_nodes = {step.node for step in execution.plan.steps if isinstance(step, steps.FenceWriters)}
    if finding.code != "recovery.fence" or finding.member not in fenced_nodes:
        return False
    try:
        entries = execution.ports.journal.entries(str(finding.evidence["recovery"]))
    except Cancelled:
        raise
    except EtcdDrError:
        return False
    return JournalProgress.of(entries).state.is_terminal


def _data_directories(report: NodeReport) -> list[str]:
    """Return the directories in which etcd's files are moved and created."""
    launch = report.etcd
    if launch is None:
        return []
    return [launch.data_dir, *([str(PurePosixPath(launch.wal_dir).parent)] if launch.wal_dir else [])]
