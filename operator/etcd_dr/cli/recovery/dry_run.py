"""Prints the checks of `etcd-dr restore --dry-run`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, hint_block, table
from etcd_dr.cli.recovery.pages import clients_page, workloads_page
from etcd_dr.cli.snapshots.reprovision_status import reprovision_headline, reprovision_reasons
from etcd_dr.documents.kit import CheckDocument, CheckResult
from etcd_dr.documents.recovery import RestoreDryRunDocument
from etcd_dr.documents.reprovision import ReprovisionStatusDocument
from etcd_dr.domain.findings import Finding, worst_severity
from etcd_dr.domain.readiness.kit import warning_check
from etcd_dr.domain.readiness.reprovision import ReprovisionStatus, evaluate_reprovision, without_usable_snapshot
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.workflows.readiness.settings import remote_stores
from etcd_dr.workflows.recovery.restore import RestoreChecks
from etcd_dr.workflows.recovery.session import RecoverySession

_VERDICTS = {
    CheckResult.PASSED: "This machine is ready to run a restore.",
    CheckResult.WARNING: "This machine is ready to run a restore, but check the warnings.",
    CheckResult.FAILED: "This machine is not ready to run a restore.",
}


def print_dry_run(invocation: Invocation, session: RecoverySession, result: RestoreChecks, *, verbose: bool) -> int:
    """Print the checks, and return the exit status."""
    checks = [_format_check(check, invocation) for check in (*result.checks, *_check_outage(invocation))]
    reprovision = _evaluate_reprovision(session, result)
    document = RestoreDryRunDocument(
        cluster=session.cluster,
        result=CheckResult.worst_of(checks),
        checks=list(map(CheckDocument.of, checks)),
        reprovision=ReprovisionStatusDocument.of(reprovision),
        workloads=result.workloads,
        clients=result.clients,
    )
    is_stored = result.verified is not None and not session.backup_id
    invocation.print_result(document, _page(invocation, document, reprovision if is_stored else None, verbose=verbose))
    return worst_severity(checks).exit_status


def _check_outage(invocation: Invocation) -> Iterator[Finding]:
    """Warn that the dry run has used settings that are unavailable while the Kubernetes API is down."""
    if (release := invocation.release) is None:
        return
    files = ", ".join(release.settings_missing_from_url)
    yield warning_check(
        "outage",
        "the store's settings and credentials came from the Kubernetes API, which is down in an outage",
        hint(
            "Keep the store's credentials and the following command outside the cluster.",
            f"Add these settings to the store's URL: {files}." if files else "",
            "To test them, export the credentials and run:",
            ShellCommand("etcd-dr restore --dry-run"),
        ),
    )


def _page(
    invocation: Invocation, report: RestoreDryRunDocument, reprovision: ReprovisionStatus | None, *, verbose: bool
) -> Page:
    rows = [(check.name, (check.result.value, STATUS_STYLES[check.result]), check.detail) for check in report.checks]
    yield table(("CHECK", "RESULT", "DETAIL"), rows)
    printed: dict[str, str] = {}
    for check in report.checks:
        if check.next_step and check.next_step not in printed.get(check.name, ""):
            printed[check.name] = check.next_step
            yield ["", hint_block(check.next_step, label=f"next ({check.name}): ")]
    if report.workloads is not None:
        yield workloads_page(report.workloads, verbose=verbose)
    yield clients_page(report.clients, verbose=verbose)
    if reprovision is not None:
        yield ""
        yield from reprovision_headline(reprovision)
        yield from reprovision_reasons(invocation, reprovision)
    yield ["", (f"{_VERDICTS[report.result]} The cluster was not changed.", STATUS_STYLES[report.result])]


def _evaluate_reprovision(session: RecoverySession, result: RestoreChecks) -> ReprovisionStatus:
    if result.verified is None:
        return without_usable_snapshot(is_certain=False)
    return evaluate_reprovision(result.verified, result.snapshots, remote_stores=remote_stores(session.target))


def _format_check(check: Finding, invocation: Invocation) -> Finding:
    next_step = hint(problem_advice(check.summary), check.next_step)
    summary = problem_summary(check.headline)
    return replace(check, summary=summary, member=None, next_step=invocation.hints.complete(next_step))
