"""`etcd-dr restore --dry-run`: checks the prerequisites of a restore, even on a healthy cluster."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, hint_block, table
from etcd_dr.cli.recovery.parameters import RestoreOptions
from etcd_dr.cli.recovery.session_setup import NodeSearch, open_session
from etcd_dr.cli.snapshots.rebuild_status import rebuild_headline, rebuild_reasons
from etcd_dr.documents.kit import CheckDocument, CheckResult
from etcd_dr.documents.rebuild import RebuildStatusDocument
from etcd_dr.documents.recovery import RestoreDryRunDocument
from etcd_dr.domain.findings import Finding, Severity, worst_severity
from etcd_dr.domain.readiness.kit import failed_check, passed_check
from etcd_dr.domain.readiness.rebuild import RebuildStatus, evaluate_rebuild, without_usable_snapshot
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import PassedDryRun
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import hint, problem_advice, problem_summary
from etcd_dr.wiring.members import node_access
from etcd_dr.wiring.recovery import restore_check_ports
from etcd_dr.workflows.readiness.settings import remote_stores
from etcd_dr.workflows.recovery.prerequisites import (
    RestoreCheckPorts,
    check_healthy_talos,
    check_ownership,
    check_plan,
    check_prerequisites,
    check_snapshot_data,
)
from etcd_dr.workflows.recovery.session import RecoveryChoice, RecoveryOverview, RecoverySession

_VERDICTS = {
    CheckResult.PASSED: "This machine is ready to run a restore.",
    CheckResult.WARNING: "This machine is ready to run a restore, but check the warnings.",
    CheckResult.FAILED: "This machine is not ready to run a restore.",
}


def check_restore(invocation: Invocation, options: RestoreOptions, choice: RecoveryChoice) -> int:
    # Restoring a healthy cluster requires --allow-data-loss. Assume that flag, so that the plan matches a real restore.
    choice = replace(choice, options=replace(choice.options, roll_back=True))
    with open_session(
        invocation,
        state_dir=options.state_dir,
        changes_cluster=True,
        nodes=NodeSearch.CHECKED,
        new_nodes=options.new_node,
    ) as session:
        cluster = session.cluster
        overview = session.assess(choice)
        for candidate in overview.candidates:
            for warning in candidate.selection_warnings:
                invocation.warn_about_selection(invocation.hints.complete(warning))
        results, verified = _run_checks(session, choice, overview)
        checks = [_format_check(check, invocation) for check in results]
        rebuild = _evaluate_rebuild(session, verified)
    document = RestoreDryRunDocument(
        cluster=cluster,
        result=CheckResult.worst_of(checks),
        checks=list(map(CheckDocument.of, checks)),
        rebuild=RebuildStatusDocument.of(rebuild),
    )
    invocation.print_result(document, _page(invocation, document, rebuild if verified is not None else None))
    return worst_severity(checks).exit_status


def _page(invocation: Invocation, report: RestoreDryRunDocument, rebuild: RebuildStatus | None) -> Page:
    rows = [(check.name, (check.result.value, STATUS_STYLES[check.result]), check.detail) for check in report.checks]
    yield table(("CHECK", "RESULT", "DETAIL"), rows)
    for check in report.checks:
        if check.next_step:
            yield ["", hint_block(check.next_step, label=f"next ({check.name}): ")]
    if rebuild is not None:
        yield ""
        yield from rebuild_headline(rebuild)
        yield from rebuild_reasons(invocation, rebuild)
    yield ["", (f"{_VERDICTS[report.result]} The cluster was not changed.", STATUS_STYLES[report.result])]


def _evaluate_rebuild(session: RecoverySession, verified: Snapshot | None) -> RebuildStatus:
    if verified is None:
        return without_usable_snapshot(is_certain=False)
    return evaluate_rebuild(verified, remote_stores=remote_stores(session.target))


def _format_check(check: Finding, invocation: Invocation) -> Finding:
    next_step = hint(problem_advice(check.summary), check.next_step)
    return replace(check, summary=problem_summary(check.summary), next_step=invocation.hints.complete(next_step))


def _run_checks(
    session: RecoverySession, choice: RecoveryChoice, overview: RecoveryOverview
) -> tuple[list[Finding], Snapshot | None]:
    """Return the checks, and the snapshot if it is a backup of this cluster that was downloaded and verified."""
    ports = restore_check_ports(session.target, session.archive, state_dir=session.state_dir)
    checks = list(
        check_prerequisites(
            overview.result,
            overview.restored_snapshot,
            overview.candidates,
            ports=ports,
            node_error=session.node_error,
            must_bump=not choice.options.no_bump,
            is_locked=overview.lock is not None,
        )
    )
    if overview.assessment.is_talos:
        checks.append(_check_talos_role(session, overview.assessment))
    snapshot = overview.restored_snapshot
    if snapshot is None:
        return checks, None
    mismatch = check_ownership(overview.assessment, snapshot, ports, allows_foreign=choice.options.foreign_snapshot)
    if mismatch is not None:
        checks.append(mismatch)
    if worst_severity(checks) is not Severity.CRITICAL:
        checks += _check_plan(session, choice, overview, snapshot, ports)
    if worst_severity(checks) is Severity.CRITICAL:
        return checks, None
    # The nodes that were checked for another cluster's snapshot are not the nodes of the store's cluster.
    dry_run = None if mismatch else PassedDryRun(at=session.context.clock.now(), by=session.author)
    is_own_store = not overview.assessment.store_ownership.is_foreign
    data_check, verified = check_snapshot_data(snapshot, dry_run, ports, record=is_own_store)
    return [*checks, data_check], None if mismatch else verified


def _check_plan(
    session: RecoverySession,
    choice: RecoveryChoice,
    overview: RecoveryOverview,
    snapshot: Snapshot,
    ports: RestoreCheckPorts,
) -> Iterator[Finding]:
    try:
        if overview.assessment.is_talos and overview.assessment.has_quorum:
            yield from check_healthy_talos(overview.assessment, snapshot, ports)
        else:
            yield from check_plan(
                overview.candidates, lambda method: session.plan(overview, choice.options, method), ports
            )
    except EtcdDrError as error:
        yield failed_check("plan", str(error), error.next_step)


def _check_talos_role(session: RecoverySession, assessment: Assessment) -> Finding:
    # Lost machines and machines in maintenance mode cannot accept a talosconfig.
    unconfigured = {member.node for member in assessment.members if member.talos is None and assessment.new_machines}
    for node in node_access(session.target, session.context):
        if node.failure is not None and node.name.removesuffix(":50000") not in unconfigured:
            return failed_check("talosconfig", node.failure.message, node.failure.next_step)
    return passed_check("talosconfig", "the talosconfig has the os:admin role")
