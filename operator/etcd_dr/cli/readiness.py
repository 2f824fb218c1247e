"""The commands that show whether a cluster is prepared for recovery.

These commands read the store, so they work while etcd is down. `etcd-dr readiness` also checks the nodes if node access
is configured.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from etcd_dr import __version__, commands
from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.adapters.local_files import PartFiles, make_directory, put_over, translated
from etcd_dr.adapters.manual import Manual
from etcd_dr.adapters.packed_program import find_program
from etcd_dr.adapters.signatures import named_signer, trusted_signers
from etcd_dr.cli.config import retention_words
from etcd_dr.cli.output import STYLE_OF, Cell, HintBlock, Output, Page, document_text, facts, hint_block, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, open_place
from etcd_dr.cli.snapshots.verify import drill_table
from etcd_dr.commands import Objectives, Report
from etcd_dr.config.fields import check_time_zone
from etcd_dr.config.layers import CLUSTER_VARIABLE, STORE_VARIABLE
from etcd_dr.config.load import named_files, shareable_yaml
from etcd_dr.documents.kit import CreatedKitDocument, KitCheckDocument, KitCheckReportDocument
from etcd_dr.documents.monthly_report import (
    FailedReportDocument,
    MonthlyReportDocument,
    ReportRunDocument,
    ReportSignerDocument,
    WrittenReportDocument,
)
from etcd_dr.documents.readiness import ObjectivesDocument, ReadinessDocument
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.readiness.kit import CONFIG_NAME, NODES_CHECK, KitCheck, KitFacts, KitFile, KitResult, worst
from etcd_dr.domain.readiness.objectives import ObjectivesReport, ObjectiveStatus
from etcd_dr.domain.readiness.report import (
    Month,
    MonthlyReport,
    ReportOrigin,
    ReportSigner,
    with_signer,
)
from etcd_dr.domain.readiness.report_rules import judge_month
from etcd_dr.domain.readiness.rpo_history import RpoHistory
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessFacts, Weight, judge_readiness
from etcd_dr.domain.signatures import SIGNERS_NAME, principal
from etcd_dr.domain.snapshots.keys import needed_keys
from etcd_dr.domain.text import ago, duration, long_duration, moment
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, MemberUnreachable, NodeError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.web.monthly_report import render_report
from etcd_dr.wiring.members import node_access, tripwire_terms
from etcd_dr.wiring.recovery import find_differences, kit_ports
from etcd_dr.wiring.toolset import make_encoder
from etcd_dr.workflows.readiness.kit import check_files, check_kit, make_kit
from etcd_dr.workflows.readiness.report import read_month, write_report
from etcd_dr.workflows.readiness.terms import StoreReading, read_store, readiness_terms, report_terms, stored_changes
from etcd_dr.workflows.snapshots.catalogue import read_catalogue

_VERDICTS = {
    KitResult.PASSED: (0, "This kit is ready for a recovery."),
    KitResult.WARNING: (1, "This kit is usable for a recovery, but has warnings. Review them first."),
    KitResult.FAILED: (2, "This kit cannot be used until you fix the failed checks."),
}
"""The exit status and the final message for each overall result of `etcd-dr kit check`."""

_STATUS_WORDS = {
    ObjectiveStatus.UNSET: "not set",
    ObjectiveStatus.MET: "met",
    ObjectiveStatus.AT_RISK: "at risk",
    ObjectiveStatus.BROKEN: "missed",
    ObjectiveStatus.UNKNOWN: "unknown",
}
_WEIGHT_WORDS = {
    Weight.NOTE: "NOTE",
    Weight.RESERVATION: "WARNING",
    Weight.DOUBT: "UNKNOWN",
    Weight.OBSTACLE: "BLOCKER",
}
_RESULT_WORDS = {KitResult.FAILED: "FAILED", KitResult.LEFT_OUT: "skipped"}
_CHECK_TITLES = {"log of changes": "change log"}
"""Display names of the checks whose name in the JSON output is not the standard term."""
Facts = Iterator[tuple[Cell, Cell]]


def objectives(invocation: Run, options: Objectives) -> int:
    with open_place(invocation) as access:
        reading = read_store(access.target, access.archive)
    report = reading.objectives()
    recent_drills = reading.catalogue.drills[: options.drills]

    def page() -> Page:
        for name, objective in (("RPO", report.rpo), ("RTO", report.rto)):
            headline = (f"{name} {_STATUS_WORDS[objective.status]}", STYLE_OF[objective.status])
            yield [facts([(headline, objective.reason)]), _next_step(invocation, objective.next_step), ""]
        yield facts(_figures(report))
        if report.history is not None:
            yield ["", facts(_history(report.history))]
        if recent_drills:
            yield ["", drill_table(recent_drills)]

    invocation.answer(ObjectivesDocument.of(report, recent_drills), page)
    return report.status.exit_status


def _next_step(invocation: Run, text: str) -> HintBlock:
    return hint_block(invocation.paste.completed(text), label="  next: ")


def _figures(report: ObjectivesReport) -> Facts:
    rpo = report.rpo
    rto = report.rto
    if rpo.taken_at is not None:
        yield "newest verified snapshot", f"{rpo.snapshot_id}, taken {moment(rpo.taken_at)}"
    if rpo.covered_until is not None:
        yield "change log", f"recorded up to {moment(rpo.covered_until)}"
    elif rpo.projected is not None:
        yield "projected data loss", f"{long_duration(rpo.projected)} by the next snapshot"
    if rpo.schedule_takes is not None and rpo.covered_until is None:
        warning = " (exceeds the RPO)" if rpo.schedule_is_too_slow else ""
        yield (
            "scheduled worst case",
            f"up to {long_duration(rpo.schedule_takes)} of data loss even if every snapshot succeeds{warning}",
        )
    if rto.measured is not None and rto.drilled_at is not None:
        yield (
            "measured restore time",
            f"{long_duration(rto.measured)} (snapshot {rto.snapshot_id}, {moment(rto.drilled_at)})",
        )


def _history(history: RpoHistory) -> Facts:
    budget_left = history.budget_left
    yield "since", moment(history.since)
    if history.share is not None and budget_left is not None:
        yield "RPO met", f"{history.share:.3%} of the time (objective: {history.share_wanted:.3%})"
        yield "RPO missed", f"for {long_duration(history.missed)} (allowed: {long_duration(history.allowed)})"
        yield "error budget", f"{budget_left:.0%} remaining" if budget_left > 0 else ("exhausted", "bad")
    yield "worst case", f"{long_duration(history.worst)} of writes would have been lost"
    if history.unknown:
        yield (
            "no data",
            f"for {long_duration(history.unknown)} (snapshots deleted by retention)",
        )


def readiness(invocation: Run) -> int:
    nodes: tuple[NodeAccess, ...] = ()
    try:
        invocation.target(needs_nodes=True)
    except (NodeError, MemberUnreachable) as error:
        nodes = (NodeAccess("", "", Failure.of(error)),)
    with open_place(invocation) as access:
        reading = read_store(access.target, access.archive, with_recoveries=True)
        nodes = nodes or node_access(access.target, access.context)
        source = reading.catalogue.newest_proven
        differences = find_differences(source, access.target, access.archive) if source is not None else ()
    readiness = judged(reading, differences, nodes)

    def page() -> Page:
        yield (f"recoverable now: {readiness.answer.words}", STYLE_OF[readiness.answer])
        if readiness.source is not None:
            yield ["", facts(_readiness_figures(readiness))]
        for reason in readiness.reasons:
            weight = (_WEIGHT_WORDS[reason.weight], STYLE_OF[reason.weight])
            yield [
                "",
                facts([(weight, reason.summary)]),
                f"  code: {reason.code}",
                _next_step(invocation, reason.next_step),
            ]

    invocation.answer(ReadinessDocument.of(readiness), page)
    return readiness.answer.exit_status


def judged(
    reading: StoreReading, differences: tuple[Difference, ...] = (), nodes: tuple[NodeAccess, ...] = ()
) -> Readiness:
    """Evaluate whether the cluster can be recovered from the contents of its store.

    `differences` lists mismatches between the newest verified snapshot and the current nodes and credentials. `nodes`
    contains the results of the node access checks.
    """
    target = reading.target
    now = reading.now
    facts = ReadinessFacts(
        cluster=reading.catalogue.cluster,
        now=now,
        catalogue=reading.catalogue,
        read_at=now,
        differences=differences,
        node_access=nodes,
        keys_at_hand=known_keys(target.encryption),
        tripwire=tripwire_terms(target),
        policy=target.retention.policy,
        terms=readiness_terms(target, now=now),
        schedule_gap=reading.interval,
        next_start_at=reading.next_start_at,
        watched=reading.ledger,
        changes=reading.changes,
    )
    return judge_readiness(facts)


def _readiness_figures(readiness: Readiness) -> Facts:
    source = readiness.source
    rpo = readiness.rpo
    estimate = readiness.estimate
    yield "as of", moment(readiness.as_of) if readiness.as_of else "never"
    if rpo is not None and rpo.age is not None:
        detail = f" now, up to {duration(rpo.projected)} before the next snapshot is verified" if rpo.projected else ""
        if rpo.covered_until is not None:
            detail = f" (changes are recorded up to {moment(rpo.covered_until)})"
        yield "data loss", f"at most {duration(rpo.age)}{detail}"
    if estimate is not None:
        basis = "estimated from typical rates, not measured by a drill"
        if estimate.drilled_at:
            basis = f"based on a drill {ago(estimate.drilled_at, now=readiness.judged_at)}"
        yield (
            "recovery time",
            f"about {duration(timedelta(seconds=estimate.seconds))}, excluding manual steps ({basis})",
        )
    if source is not None:
        yield "snapshot", f"{source.id} ({source.level})"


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


def create(invocation: Run, options: commands.KitCreate) -> None:
    program = find_program(options.archive)
    invocation.configured_target()  # Resolve the members too, because the kit lists them.
    with open_place(invocation) as access:
        kit = _kit_facts(access)
        configuration = shareable_yaml(access.target, cluster=access.cluster, signers=kit.signers)
    if program is not None:
        invocation.note(f"adding {program.archive.name} to the kit")
    script = Manual.moment_script() if kit.covered_until is not None else b""
    written = make_kit(
        kit, configuration, options.directory.absolute(), sink=PartFiles(), program=program, script=script
    )

    document = CreatedKitDocument.of(kit, options.directory.absolute(), written)
    rows: list[tuple[str, str]] = [
        ("cluster", kit.cluster),
        *(("written", str(path)) for path in written),
        *(("required file", f"{file.path} ({file.setting})") for file in kit.files),
        *(("required key", recipient) for recipient in kit.recipients),
        *(("older snapshots", key.summary) for key in kit.other_keys),
        *(("key for new snapshots", recipient) for recipient in kit.next_recipients),
        *(("trusted signer", f"{signer.name} ({signer.key})") for signer in kit.signers),
    ]

    def page() -> Page:
        yield facts(rows)
        if program is None:
            yield (
                "The kit does not include etcd-dr itself. For machines without network access, specify a release "
                "archive with --archive FILE."
            )
        yield hint_block(
            hint(
                "Test the kit on the machine that you would recover from:",
                ShellCommand(f"etcd-dr kit check {shlex.quote(str(options.directory))}"),
            )
        )

    invocation.answer(document, page)


def _kit_facts(access: Place) -> KitFacts:
    target = access.target
    control_plane = access.target.control_plane
    catalogue = read_catalogue(access.archive)
    newest = catalogue.newest_proven
    manifest = newest.manifest if newest else None
    stages = manifest.stages if manifest else ()
    if manifest is None and target.encryption.enabled:
        stages = make_encoder(target.need_recipients(), target.compression).stages

    recipients: tuple[str, ...] = ()
    for stage in stages:
        stage_recipients = stage.parameters.get("recipients")
        if stage.name == "age" and isinstance(stage_recipients, tuple):
            recipients += stage_recipients
    next_recipients = known_keys(target.encryption).next_recipients
    changes = stored_changes(target, catalogue, access.archive, now=access.context.clock.now())
    return KitFacts(
        cluster=access.cluster,
        store_url=access.store.url(access.layout.root),
        store_said=access.shell_url(access.layout.root),
        made_at=access.context.clock.now(),
        made_by=whoami(),
        tool_version=__version__,
        recipients=recipients,
        is_encrypted=manifest.is_encrypted if manifest else target.encryption.enabled,
        files=tuple(KitFile(key, str(path)) for key, path in named_files(target)),
        server_version=manifest.source.etcd_version if manifest else None,
        platform=manifest.source.platform if manifest else target.platform,
        snapshot_id=manifest.id if manifest else None,
        topology=manifest.topology if manifest else (),
        nodes=tuple(f"{node.name} ({node.address or node.name})" for node in control_plane.nodes)
        if control_plane
        else (),
        companions=tuple(file.name for file in manifest.companions.files) if manifest and manifest.companions else (),
        other_keys=needed_keys(catalogue.snapshots, in_use=frozenset(recipients)),
        signers=trusted_signers(target.trust, access.context.events),
        covered_until=changes.covered_until if changes is not None else None,
        server=target.server if target.server is not None and target.server.token_file else None,
        next_recipients=() if next_recipients & set(recipients) else tuple(sorted(next_recipients)),
    )


def check(invocation: Run, options: commands.KitCheck) -> int:
    kit = options.directory.absolute()
    kit_invocation = Run(invocation.options.replace(config=kit / CONFIG_NAME), invocation.process, invocation.cleanup)
    checks = list(_kit_checks(kit_invocation, kit))
    result = worst(checks)
    status, verdict = _VERDICTS[result]
    if result is KitResult.WARNING and any(
        kit_check.name == NODES_CHECK and kit_check.result is result for kit_check in checks
    ):
        verdict = "Node access was not checked, so this kit may not be able to recover the cluster."

    def page() -> Page:
        rows = (
            (
                _check_title(kit_check),
                (_RESULT_WORDS.get(kit_check.result, kit_check.result), STYLE_OF[kit_check.result]),
                kit_check.detail,
            )
            for kit_check in checks
        )
        yield table(("CHECK", "RESULT", "DETAIL"), rows)
        for kit_check in checks:
            if kit_check.next_step and kit_check.result is not KitResult.PASSED:
                yield hint_block(kit_check.next_step, label=f"next ({_check_title(kit_check)}): ")
        yield verdict

    document = KitCheckReportDocument(
        directory=str(kit), result=result, checks=[KitCheckDocument.of(kit_check) for kit_check in checks]
    )
    invocation.answer(document, page)
    return status


def _check_title(check: KitCheck) -> str:
    return _CHECK_TITLES.get(check.name, check.name)


def _kit_checks(invocation: Run, kit: Path) -> Iterator[KitCheck]:
    try:
        target = invocation.target(needs_nodes=True)
    except EtcdDrError as error:
        yield KitCheck("configuration", KitResult.FAILED, str(error), error.next_step)
        yield from check_files(kit, ())
    else:
        detail = f"{kit / CONFIG_NAME} describes {target.name or 'one cluster'}"
        yield KitCheck("configuration", KitResult.PASSED, detail)
        yield from check_files(kit, named_files(target))
    try:
        with stopped_by_signals() as cancellation, open_place(invocation, invocation.context(cancellation)) as access:
            ports = kit_ports(access.target, access.archive, invocation.environment)
            checks = list(check_kit(kit, ports=ports))
    except Cancelled:
        raise
    except EtcdDrError as error:
        checks = [KitCheck("store", KitResult.FAILED, str(error), error.next_step)]
    yield from checks
