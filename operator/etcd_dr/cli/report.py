"""The `etcd-dr report` command, which writes and signs a monthly backup report for each cluster."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from etcd_dr import __version__
from etcd_dr.adapters.local_files import PartFiles, make_directory, put_over, translated
from etcd_dr.adapters.signatures import named_signer
from etcd_dr.cli.cluster_access import Place, open_place
from etcd_dr.cli.config import retention_words
from etcd_dr.cli.output import STYLE_OF, Output, Page, document_text, facts, hint_block
from etcd_dr.cli.process import whoami
from etcd_dr.cli.run import Run
from etcd_dr.commands import Report
from etcd_dr.config.fields import check_time_zone
from etcd_dr.config.layers import CLUSTER_VARIABLE, STORE_VARIABLE
from etcd_dr.documents.monthly_report import (
    FailedReportDocument,
    MonthlyReportDocument,
    ReportRunDocument,
    ReportSignerDocument,
    WrittenReportDocument,
)
from etcd_dr.domain.readiness.report import Month, MonthlyReport, ReportOrigin, ReportSigner, with_signer
from etcd_dr.domain.readiness.report_rules import judge_month
from etcd_dr.domain.signatures import SIGNERS_NAME, principal
from etcd_dr.errors import Cancelled, EtcdDrError, UsageError
from etcd_dr.web.monthly_report import render_report
from etcd_dr.workflows.readiness.report import read_month, write_report
from etcd_dr.workflows.readiness.terms import report_terms


@dataclass(frozen=True, slots=True)
class Written:
    """A monthly report and the files that it was written to. The HTML page is the last file."""

    report: MonthlyReport
    signer: ReportSigner | None
    files: tuple[Path, ...]


def report(invocation: Run, options: Report) -> int:
    month = _month(options.month, options.time_zone, invocation)
    written: list[Written] = []
    failures: list[tuple[str, EtcdDrError]] = []
    clusters = _clusters(invocation)
    for name in clusters:
        cluster_invocation = Run(invocation.options.replace(cluster=name), invocation.process)
        try:
            with open_place(cluster_invocation) as access:
                written.append(
                    _write(cluster_invocation, access, month, options.to.absolute(), overwrite=options.overwrite)
                )
        except Cancelled:
            raise
        except EtcdDrError as error:
            if len(clusters) == 1:
                raise
            failures.append((name or "", error))
    _tell_written(invocation, month, options.to, written, failures)
    return failures[0][1].exit_status if failures else 0


def _month(text: str | None, time_zone: str, invocation: Run) -> Month:
    now = invocation.context().clock.now()
    try:
        zone = check_time_zone(time_zone)
    except ValueError as error:
        raise UsageError(str(error), subject="--time-zone") from error
    try:
        return Month.of(now, zone).previous if text is None else Month.parse(text, now=now, time_zone=zone)
    except ValueError as error:
        raise UsageError(str(error), subject="--month") from error


def _clusters(invocation: Run) -> list[str | None]:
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


def _write(invocation: Run, access: Place, month: Month, directory: Path, *, overwrite: bool) -> Written:
    target = access.target
    config = invocation.config()
    is_configured = config is not None and any(cluster.name == access.cluster for cluster in config.clusters)
    month_facts = read_month(access.archive, month)
    report = judge_month(month_facts, report_terms(target, month_facts, is_described=is_configured))
    signer = _signer(access)
    origin = ReportOrigin(
        made_by=whoami(),
        tool_version=__version__,
        store=access.store.url(access.layout.root),
        retention=retention_words(target.retention) if is_configured else "",
        signer=signer,
    )
    name = f"etcd-backups-{month}-{access.cluster}"
    bodies = {
        ".json": document_text(Output.JSON, MonthlyReportDocument.of(report, origin).to_dict()).encode(),
        ".html": render_report(report, origin, file=f"{name}.html").encode(),
    }
    with translated(directory, next_step="Specify another directory with --to."):
        make_directory(directory)
    files = write_report(
        name,
        bodies,
        directory,
        signatures=access.store.signatures if signer else None,
        sink=PartFiles(),
        overwrite=overwrite,
    )
    if signer is not None:
        _name_signer(directory / SIGNERS_NAME, signer)
    return Written(report, signer, files)


def _signer(access: Place) -> ReportSigner | None:
    """Return the signer for the report, or None if no signing key is configured."""
    key = access.store.signatures.own_key
    trust = access.target.trust
    if not key or trust is None or trust.signing_key is None:
        return None
    return ReportSigner(principal(named_signer(key, trust.signing_key).name), key)


def _name_signer(path: Path, signer: ReportSigner) -> None:
    """Add the signer to the `allowed_signers` file for `ssh-keygen`, keeping the keys of earlier reports."""
    with translated(path, next_step="Specify another directory with --to."):
        before = path.read_text(encoding="utf-8") if path.exists() else ""
        after = with_signer(before, signer)
        if after != before:
            put_over(path, after.encode())


def _tell_written(
    invocation: Run, month: Month, directory: Path, written: list[Written], failures: list[tuple[str, EtcdDrError]]
) -> None:
    signer = next((result.signer for result in written if result.signer is not None), None)
    document = ReportRunDocument(
        month=str(month),
        directory=str(directory.absolute()),
        signer=None if signer is None else ReportSignerDocument.of(signer),
        reports=[WrittenReportDocument.of(result.report, result.files) for result in written],
        refused=[FailedReportDocument.of(name, error) for name, error in failures],
    )

    def page() -> Page:
        yield f"{month.name}, {month.time_zone}"
        for result in written:
            verdict = (result.report.answer.words, STYLE_OF[result.report.answer])
            page_file = str(directory / result.files[-1].name)
            yield ["", facts([(result.report.cluster, verdict), ("", result.report.summary), ("", page_file)])]
        for name, error in failures:
            yield [
                "",
                f"cannot create the report for {name}: {error}",
                hint_block(invocation.paste.completed(error.next_step), label="  next: "),
            ]
        if written and signer is None:
            yield ["", "Not signed, because no signing key is configured. See `etcd-dr docs create-a-report`."]
        elif signer is not None:
            yield [
                "",
                (
                    f"Signed by {signer.name}. Each file has a .sig file next to it. Use {SIGNERS_NAME} to verify "
                    "the signatures."
                ),
            ]
            yield [
                "Send this public key to the auditor once. Do not use the same channel as for the reports:",
                (signer.key, "whole"),
            ]

    invocation.answer(document, page)
