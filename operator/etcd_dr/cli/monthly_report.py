"""The `etcd-dr status report` command, which writes and signs a monthly backup report for each cluster."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import click

from etcd_dr import __version__
from etcd_dr.adapters.local_files import AtomicFileSink, make_directory, translate_file_errors, write_atomically
from etcd_dr.adapters.ownership import inherit_owner
from etcd_dr.adapters.signatures import signer_for_key
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.command import Command
from etcd_dr.cli.config import describe_retention
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import STATUS_STYLES, OutputFormat, Page, document_text, hint_block, key_value_table
from etcd_dr.cli.parameters import READABLE_PATH
from etcd_dr.cli.process import whoami
from etcd_dr.config.fields import check_time_zone
from etcd_dr.config.layers import CLUSTER_VARIABLE, STORE_VARIABLE
from etcd_dr.documents.monthly_report import (
    FailedReportDocument,
    MonthlyReportDocument,
    ReportRunDocument,
    ReportSignerDocument,
    WrittenReportDocument,
)
from etcd_dr.domain.monthly_report.report import Month, MonthlyReport, ReportOrigin, ReportSigner, with_signer
from etcd_dr.domain.monthly_report.rules import build_monthly_report
from etcd_dr.domain.signatures import ALLOWED_SIGNERS_NAME, principal
from etcd_dr.errors import Cancelled, EtcdDrError, UsageError
from etcd_dr.web.monthly_report import render_report
from etcd_dr.workflows.monthly_report import read_month, report_settings, write_report

_PARTIAL_REPORTS_HINT = (
    "The reports that were already written are complete. Run the same command again with --overwrite."
)


@dataclass(frozen=True, slots=True)
class WrittenReport:
    """A monthly report and its output files, with the HTML page listed last."""

    report: MonthlyReport
    signer: ReportSigner | None
    files: tuple[Path, ...]


@dataclass(frozen=True, slots=True)
class ReportRun:
    """The reports that one command wrote, and the error of each cluster that has no report."""

    month: Month
    directory: Path
    written: Sequence[WrittenReport]
    failures: Sequence[tuple[str, EtcdDrError]]

    @property
    def signer(self) -> ReportSigner | None:
        return next((result.signer for result in self.written if result.signer is not None), None)


@click.command("status report", cls=Command, when_stopped=_PARTIAL_REPORTS_HINT)
@click.option(
    "--month", "month_text", metavar="YYYY-MM", show_default="the last complete month", help="Month to report on."
)
@click.option(
    "--to",
    type=READABLE_PATH,
    metavar="DIRECTORY",
    default=Path("etcd-dr-reports"),
    show_default=True,
    help="Output directory. It is created if it does not exist.",
)
@click.option(
    "--time-zone",
    metavar="NAME",
    default="UTC",
    show_default=True,
    help="Time zone of the reporting period, such as Europe/Berlin.",
)
@click.option("--overwrite", is_flag=True, help="Overwrite existing reports.")
@pass_invocation
def report(invocation: Invocation, *, month_text: str | None, to: Path, time_zone: str, overwrite: bool) -> int:
    """Write a signed monthly backup report for each cluster.

    A report covers the snapshots, verifications and restores of one month. By default, every configured cluster gets a
    report. To select clusters, specify --cluster NAME,NAME. With --store, the report covers the cluster whose snapshots
    are in that store.

    The command does not modify the store. The exit status indicates only whether the reports were written.

    Examples:
      # Write the reports for last month
      etcd-dr status report

      # Write the report of one cluster for August 2026
      etcd-dr status report --cluster prod --month 2026-08 --to ./reports
    """
    month = _parse_month(month_text, time_zone, invocation)
    written: list[WrittenReport] = []
    failures: list[tuple[str, EtcdDrError]] = []
    clusters = _select_clusters(invocation)
    for name in clusters:
        cluster_invocation = Invocation(replace(invocation.options, cluster=name), invocation.process)
        try:
            with open_cluster(cluster_invocation, all_stores=True) as access:
                written.append(
                    _write_cluster_report(cluster_invocation, access, month, to.absolute(), overwrite=overwrite)
                )
        except Cancelled:
            raise
        except EtcdDrError as error:
            if len(clusters) == 1:
                raise
            failures.append((name or "", error))
    run = ReportRun(month, to, written, failures)
    invocation.print_result(_run_document(run), _run_page(invocation, run))
    return failures[0][1].exit_status if failures else 0


def _parse_month(text: str | None, time_zone: str, invocation: Invocation) -> Month:
    now = invocation.context().clock.now()
    try:
        zone = check_time_zone(time_zone)
    except ValueError as error:
        raise UsageError(str(error), subject="--time-zone") from error
    try:
        return Month.of(now, zone).previous if text is None else Month.parse(text, now=now, time_zone=zone)
    except ValueError as error:
        raise UsageError(str(error), subject="--month") from error


def _select_clusters(invocation: Invocation) -> list[str | None]:
    """Return the names of the clusters to report on. A None entry selects the default cluster."""
    if invocation.options.cluster is not None:
        return [name.strip() for name in invocation.options.cluster.split(",") if name.strip()] or [None]
    is_target_specified = (
        invocation.options.store
        or invocation.environment.get(STORE_VARIABLE)
        or invocation.environment.get(CLUSTER_VARIABLE)
    )
    config = None if is_target_specified else invocation.config()
    return [cluster.name for cluster in config.clusters] if config is not None and config.clusters else [None]


def _write_cluster_report(
    invocation: Invocation, access: ClusterAccess, month: Month, directory: Path, *, overwrite: bool
) -> WrittenReport:
    target = access.target
    config = invocation.config()
    is_configured = config is not None and any(cluster.name == access.cluster for cluster in config.clusters)
    month_facts = read_month(access.archive, month)
    report = build_monthly_report(month_facts, report_settings(target, month_facts, is_configured=is_configured))
    signer = _report_signer(access)
    origin = ReportOrigin(
        created_by=whoami(),
        tool_version=__version__,
        store=access.store.url(access.layout.root),
        retention=describe_retention(target.retention) if is_configured else "",
        signer=signer,
    )
    name = f"etcd-backups-{month}-{access.cluster}"
    bodies = {
        ".json": document_text(OutputFormat.JSON, MonthlyReportDocument.of(report, origin), ascii_only=False).encode(),
        ".html": render_report(report, origin, file=f"{name}.html").encode(),
    }
    with translate_file_errors(directory, next_step="Specify another directory with --to."):
        make_directory(directory)
    files = write_report(
        name,
        bodies,
        directory,
        signatures=access.store.signatures if signer else None,
        sink=AtomicFileSink(),
        overwrite=overwrite,
    )
    if signer is not None:
        _add_allowed_signer(directory / ALLOWED_SIGNERS_NAME, signer)
    return WrittenReport(report, signer, files)


def _report_signer(access: ClusterAccess) -> ReportSigner | None:
    key = access.store.signatures.public_key
    if not key:
        return None
    key_file = access.target.store_keys.signing_key
    return ReportSigner(principal(signer_for_key(key, key_file).name if key_file is not None else ""), key)


def _add_allowed_signer(path: Path, signer: ReportSigner) -> None:
    """Add the signer's public key to the `allowed_signers` file that `ssh-keygen` uses to verify reports.

    Keys that are already in the file are kept, so that earlier reports can still be verified.
    """
    with translate_file_errors(path, next_step="Specify another directory with --to."):
        before = path.read_text(encoding="utf-8") if path.exists() else ""
        after = with_signer(before, signer)
        if after != before:
            write_atomically(path, after.encode())
            inherit_owner(path)


def _run_document(run: ReportRun) -> ReportRunDocument:
    return ReportRunDocument(
        month=str(run.month),
        directory=str(run.directory.absolute()),
        signer=None if run.signer is None else ReportSignerDocument.of(run.signer),
        reports=[WrittenReportDocument.of(result.report, result.files) for result in run.written],
        refused=[FailedReportDocument.of(name, error) for name, error in run.failures],
    )


def _run_page(invocation: Invocation, run: ReportRun) -> Page:
    signer = run.signer
    yield f"{run.month.name}, {run.month.time_zone}"
    for result in run.written:
        verdict = (result.report.verdict.label, STATUS_STYLES[result.report.verdict])
        page_file = str(run.directory / result.files[-1].name)
        yield [
            "",
            key_value_table([(result.report.cluster, verdict), ("", result.report.summary), ("", page_file)]),
        ]
    for name, error in run.failures:
        yield [
            "",
            f"cannot create the report for {name}: {error}",
            hint_block(invocation.hints.complete(error.next_step), label="  next: "),
        ]
    if run.written and signer is None:
        yield ["", "Not signed, because no signing key is configured. See `etcd-dr docs create-a-report`."]
    elif signer is not None:
        yield [
            "",
            (
                f"Signed by {signer.name}. Each file has a .sig file next to it. Use {ALLOWED_SIGNERS_NAME} to verify "
                "the signatures."
            ),
        ]
        yield [
            "Send this public key to the auditor once. Do not use the same channel as for the reports:",
            (signer.key, "whole"),
        ]
