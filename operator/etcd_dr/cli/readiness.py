"""Whether this cluster could be recovered: `etcd-dr objectives`, `readiness`, `report` and `kit`.

They work when etcd does not: they ask the store, and `readiness` the nodes, where there is a way to them. A report is
a month of backups as a page for auditors, with its signature, for every cluster of the configuration; the break-glass
kit holds what must be at hand outside the cluster.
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
from etcd_dr.cli.snapshots.verify import drill_documents, drill_table
from etcd_dr.commands import Objectives, Report
from etcd_dr.config.layers import CLUSTER_VARIABLE, STORE_VARIABLE
from etcd_dr.config.load import named_files, shareable_yaml
from etcd_dr.domain.documents import as_document, chosen_document, judgement_document
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.readiness.kit import CONFIG_NAME, NODES_CHECK, KitCheck, KitFacts, KitFile, KitResult, worst
from etcd_dr.domain.readiness.objectives import ObjectivesReport, ObjectiveStatus
from etcd_dr.domain.readiness.report import (
    Month,
    MonthlyReport,
    ReportOrigin,
    ReportSigner,
    report_document,
    with_signer,
)
from etcd_dr.domain.readiness.report_rules import judge_month
from etcd_dr.domain.readiness.rpo_history import RpoHistory
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessFacts, Weight, judge_readiness
from etcd_dr.domain.signatures import SIGNERS_NAME, principal
from etcd_dr.domain.snapshots.keys import needed_keys
from etcd_dr.domain.text import ago, duration, long_duration, moment
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, MemberUnreachable, NodeError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.web.rendering import render_report
from etcd_dr.wiring.members import node_access, tripwire_terms
from etcd_dr.wiring.recovery import kit_ports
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
"""The exit status of a check, and what it means."""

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


def objectives(run: Run, options: Objectives) -> int:
    with open_place(run) as place:
        seen = read_store(place.target, place.archive)
    report = seen.objectives()
    last = seen.catalogue.drills[: options.drills]

    def page() -> Page:
        for name, each in (("RPO", report.rpo), ("RTO", report.rto)):
            headline = (f"{name} {_STATUS_WORDS[each.status]}", STYLE_OF[each.status])
            yield [facts([(headline, each.reason)]), _next_step(run, each.next_step), ""]
        yield facts(_figures(report))
        if report.history is not None:
            yield ["", facts(_history(report.history))]
        if last:
            yield ["", drill_table(last)]

    run.answer({**judgement_document(report), "drills": drill_documents(last)}, page)
    return report.status.exit_status


def _next_step(run: Run, text: str) -> HintBlock:
    return hint_block(run.paste.completed(text), label="  next: ")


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
        slow = " (exceeds the RPO)" if rpo.schedule_is_too_slow else ""
        yield (
            "scheduled worst case",
            f"up to {long_duration(rpo.schedule_takes)} of data loss even if every snapshot succeeds{slow}",
        )
    if rto.measured is not None and rto.drilled_at is not None:
        yield (
            "measured restore time",
            f"{long_duration(rto.measured)} (snapshot {rto.snapshot_id}, {moment(rto.drilled_at)})",
        )


def _history(history: RpoHistory) -> Facts:
    left = history.budget_left
    yield "since", moment(history.since)
    if history.share is not None and left is not None:
        yield "RPO met", f"{history.share:.3%} of the time (objective: {history.share_wanted:.3%})"
        yield "RPO missed", f"for {long_duration(history.missed)} (allowed: {long_duration(history.allowed)})"
        yield "error budget", f"{left:.0%} remaining" if left > 0 else ("exhausted", "bad")
    yield "worst case", f"{long_duration(history.worst)} of writes would have been lost"
    if history.unknown:
        yield (
            "no data",
            f"for {long_duration(history.unknown)} (snapshots deleted by retention)",
        )


def readiness(run: Run) -> int:
    from etcd_dr.wiring.recovery import find_differences

    nodes: tuple[NodeAccess, ...] = ()
    try:
        run.target(needs_nodes=True)
    except (NodeError, MemberUnreachable) as error:
        nodes = (NodeAccess("", "", Failure.of(error)),)
    with open_place(run) as place:
        seen = read_store(place.target, place.archive, with_recoveries=True)
        nodes = nodes or node_access(place.target, place.context)
        source = seen.catalogue.newest_proven
        differences = find_differences(source, place.target, place.archive) if source is not None else ()
    readiness = judged(seen, differences, nodes)

    def page() -> Page:
        yield (f"recoverable now: {readiness.answer.words}", STYLE_OF[readiness.answer])
        if readiness.source is not None:
            yield ["", facts(_readiness_figures(readiness))]
        for each in readiness.reasons:
            weight = (_WEIGHT_WORDS[each.weight], STYLE_OF[each.weight])
            yield ["", facts([(weight, each.summary)]), f"  code: {each.code}", _next_step(run, each.next_step)]

    run.answer(judgement_document(readiness), page)
    return readiness.answer.exit_status


def judged(
    seen: StoreReading, differences: tuple[Difference, ...] = (), nodes: tuple[NodeAccess, ...] = ()
) -> Readiness:
    """Return the verdict on what a store tells. `differences`: where the newest snapshot does not fit the nodes and
    logins of today. `nodes` is the result of checking access to the nodes.
    """
    target = seen.target
    now = seen.now
    facts = ReadinessFacts(
        cluster=seen.catalogue.cluster,
        now=now,
        catalogue=seen.catalogue,
        read_at=now,
        differences=differences,
        node_access=nodes,
        keys_at_hand=known_keys(target.encryption),
        tripwire=tripwire_terms(target),
        policy=target.retention.policy,
        terms=readiness_terms(target, now=now),
        schedule_gap=seen.interval,
        next_start_at=seen.next_start_at,
        watched=seen.ledger,
        changes=seen.changes,
    )
    return judge_readiness(facts)


def _readiness_figures(readiness: Readiness) -> Facts:
    source = readiness.source
    rpo = readiness.rpo
    estimate = readiness.estimate
    yield "as of", moment(readiness.as_of) if readiness.as_of else "never"
    if rpo is not None and rpo.age is not None:
        worst = f" now, up to {duration(rpo.projected)} before the next snapshot is verified" if rpo.projected else ""
        if rpo.covered_until is not None:
            worst = f" (changes are recorded up to {moment(rpo.covered_until)})"
        yield "data loss", f"at most {duration(rpo.age)}{worst}"
    if estimate is not None:
        told = "estimated from typical rates, not measured by a drill"
        if estimate.drilled_at:
            told = f"based on a drill {ago(estimate.drilled_at, now=readiness.judged_at)}"
        yield "recovery time", f"about {duration(timedelta(seconds=estimate.seconds))}, excluding manual steps ({told})"
    if source is not None:
        yield "snapshot", f"{source.id} ({source.level})"


@dataclass(frozen=True, slots=True)
class Written:
    """One report with its files, the page last."""

    report: MonthlyReport
    signer: ReportSigner | None
    files: tuple[Path, ...]


def report(run: Run, options: Report) -> int:
    which = _month(options.month, options.time_zone, run)
    written: list[Written] = []
    refused: list[tuple[str, EtcdDrError]] = []
    clusters = _clusters(run)
    for name in clusters:
        one = Run(run.options.replace(cluster=name), run.process)
        try:
            with open_place(one) as place:
                written.append(_write(one, place, which, options.to.absolute(), overwrite=options.overwrite))
        except Cancelled:
            raise
        except EtcdDrError as error:
            if len(clusters) == 1:
                raise
            refused.append((name or "", error))
    _tell_written(run, which, options.to, written, refused)
    return refused[0][1].exit_status if refused else 0


def _month(said: str | None, time_zone: str, run: Run) -> Month:
    from etcd_dr.config.fields import check_time_zone

    now = run.context().clock.now()
    try:
        zone = check_time_zone(time_zone)
    except ValueError as error:
        raise UsageError(str(error), subject="--time-zone") from error
    try:
        return Month.of(now, zone).previous if said is None else Month.parse(said, now=now, time_zone=zone)
    except ValueError as error:
        raise UsageError(str(error), subject="--month") from error


def _clusters(run: Run) -> list[str | None]:
    """Return the names of the clusters that are meant; None: the one that any other command would work on."""
    if run.options.cluster is not None:
        return [name.strip() for name in run.options.cluster.split(",") if name.strip()] or [None]
    is_named = run.options.store or run.environment.get(STORE_VARIABLE) or run.environment.get(CLUSTER_VARIABLE)
    config = None if is_named else run.config()
    return [each.name for each in config.clusters] if config is not None and config.clusters else [None]


def _write(run: Run, place: Place, month: Month, directory: Path, *, overwrite: bool) -> Written:
    target = place.target
    config = run.config()
    is_described = config is not None and any(each.name == place.cluster for each in config.clusters)
    known = read_month(place.archive, month)
    report = judge_month(known, report_terms(target, known, is_described=is_described))
    signer = _signer(place)
    origin = ReportOrigin(
        made_by=whoami(),
        tool_version=__version__,
        store=place.store.url(place.layout.root),
        retention=retention_words(target.retention) if is_described else "",
        signer=signer,
    )
    name = f"etcd-backups-{month}-{place.cluster}"
    bodies = {
        ".json": document_text(Output.JSON, report_document(report, origin)).encode(),
        ".html": render_report(report, origin, file=f"{name}.html").encode(),
    }
    with translated(directory, next_step="Specify another directory with --to."):
        make_directory(directory)
    files = write_report(
        name,
        bodies,
        directory,
        signatures=place.store.signatures if signer else None,
        sink=PartFiles(),
        overwrite=overwrite,
    )
    if signer is not None:
        _name_signer(directory / SIGNERS_NAME, signer)
    return Written(report, signer, files)


def _signer(place: Place) -> ReportSigner | None:
    """Return who signs here; None: there is no key."""
    key = place.store.signatures.own_key
    trust = place.target.trust
    if not key or trust is None or trust.signing_key is None:
        return None
    return ReportSigner(principal(named_signer(key, trust.signing_key).name), key)


def _name_signer(path: Path, signer: ReportSigner) -> None:
    """Add our key to the file that `ssh-keygen` asks; the keys of earlier reports stay in it."""
    with translated(path, next_step="Specify another directory with --to."):
        before = path.read_text(encoding="utf-8") if path.exists() else ""
        after = with_signer(before, signer)
        if after != before:
            put_over(path, after.encode())


def _tell_written(
    run: Run, month: Month, directory: Path, written: list[Written], refused: list[tuple[str, EtcdDrError]]
) -> None:
    signer = next((each.signer for each in written if each.signer is not None), None)
    document = {
        "month": str(month),
        "directory": str(directory.absolute()),
        "signer": chosen_document(signer, "name key fingerprint") if signer else None,
        "reports": [
            chosen_document(each, "cluster=report.cluster answer=report.answer summary=report.summary files")
            for each in written
        ],
        "refused": [
            {"cluster": name, "code": error.code, "message": str(error), "next_step": error.next_step}
            for name, error in refused
        ],
    }

    def page() -> Page:
        yield f"{month.name}, {month.time_zone}"
        for each in written:
            answer = (each.report.answer.words, STYLE_OF[each.report.answer])
            page_file = str(directory / each.files[-1].name)
            yield ["", facts([(each.report.cluster, answer), ("", each.report.summary), ("", page_file)])]
        for name, error in refused:
            yield [
                "",
                f"cannot create the report for {name}: {error}",
                hint_block(run.paste.completed(error.next_step), label="  next: "),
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

    run.answer(document, page)


def create(run: Run, options: commands.KitCreate) -> None:
    program = find_program(options.archive)
    run.configured_target()  # with the members, which the kit names
    with open_place(run) as place:
        kit = _kit_facts(place)
        configuration = shareable_yaml(place.target, cluster=place.cluster, signers=kit.signers)
    if program is not None:
        run.note(f"adding {program.archive.name} to the kit")
    script = Manual.moment_script() if kit.covered_until is not None else b""
    written = make_kit(
        kit, configuration, options.directory.absolute(), sink=PartFiles(), program=program, script=script
    )
    document = {
        "cluster": kit.cluster,
        "directory": str(options.directory.absolute()),
        "files": as_document(written),
        **chosen_document(kit, "needed=files recipients snapshot_id needed_keys=other_keys", time=time_document),
        "signers": [signer.line for signer in kit.signers],
    }
    rows: list[tuple[str, str]] = [
        ("cluster", kit.cluster),
        *(("written", str(path)) for path in written),
        *(("required file", f"{file.path} ({file.setting})") for file in kit.files),
        *(("required key", recipient) for recipient in kit.recipients),
        *(("older snapshots", each.summary) for each in kit.other_keys),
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

    run.answer(document, page)


def _kit_facts(place: Place) -> KitFacts:
    target = place.target
    plane = place.target.control_plane
    catalogue = read_catalogue(place.archive)
    newest = catalogue.newest_proven
    manifest = newest.manifest if newest else None
    stages = manifest.stages if manifest else ()
    if manifest is None and target.encryption.enabled:
        stages = make_encoder(target.need_recipients(), target.compression).stages
    named = [stage.parameters.get("recipients") for stage in stages if stage.name == "age"]
    recipients = tuple(recipient for each in named if isinstance(each, tuple) for recipient in each)
    following = known_keys(target.encryption).next_recipients
    changes = stored_changes(target, catalogue, place.archive, now=place.context.clock.now())
    return KitFacts(
        cluster=place.cluster,
        store_url=place.store.url(place.layout.root),
        store_said=place.shell_url(place.layout.root),
        made_at=place.context.clock.now(),
        made_by=whoami(),
        tool_version=__version__,
        recipients=recipients,
        is_encrypted=manifest.is_encrypted if manifest else target.encryption.enabled,
        files=tuple(KitFile(key, str(path)) for key, path in named_files(target)),
        server_version=manifest.source.etcd_version if manifest else None,
        platform=manifest.source.platform if manifest else target.platform,
        snapshot_id=manifest.id if manifest else None,
        topology=manifest.topology if manifest else (),
        nodes=tuple(f"{node.name} ({node.address or node.name})" for node in plane.nodes) if plane else (),
        companions=tuple(file.name for file in manifest.companions.files) if manifest and manifest.companions else (),
        other_keys=needed_keys(catalogue.snapshots, in_use=frozenset(recipients)),
        signers=trusted_signers(target.trust, place.context.events),
        covered_until=changes.covered_until if changes is not None else None,
        server=target.server if target.server is not None and target.server.token_file else None,
        next_recipients=() if following & set(recipients) else tuple(sorted(following)),
    )


def check(run: Run, options: commands.KitCheck) -> int:
    kit = options.directory.absolute()
    checks = list(_kit_checks(Run(run.options.replace(config=kit / CONFIG_NAME), run.process, run.cleanup), kit))
    result = worst(checks)
    status, verdict = _VERDICTS[result]
    if result is KitResult.WARNING and any(each.name == NODES_CHECK and each.result is result for each in checks):
        verdict = "Node access was not checked, so this kit may not be able to recover the cluster."

    def page() -> Page:
        rows = (
            (
                _check_title(each),
                (_RESULT_WORDS.get(each.result, each.result), STYLE_OF[each.result]),
                each.detail,
            )
            for each in checks
        )
        yield table(("CHECK", "RESULT", "DETAIL"), rows)
        for each in checks:
            if each.next_step and each.result is not KitResult.PASSED:
                yield hint_block(each.next_step, label=f"next ({_check_title(each)}): ")
        yield verdict

    run.answer({"directory": str(kit), "result": result.value, "checks": as_document(checks)}, page)
    return status


def _check_title(check: KitCheck) -> str:
    return _CHECK_TITLES.get(check.name, check.name)


def _kit_checks(run: Run, kit: Path) -> Iterator[KitCheck]:
    try:
        target = run.target(needs_nodes=True)
    except EtcdDrError as error:
        yield KitCheck("configuration", KitResult.FAILED, str(error), error.next_step)
        yield from check_files(kit, ())
    else:
        told = f"{kit / CONFIG_NAME} describes {target.name or 'one cluster'}"
        yield KitCheck("configuration", KitResult.PASSED, told)
        yield from check_files(kit, named_files(target))
    try:
        with stopped_by_signals() as switch, open_place(run, run.context(switch)) as place:
            ports = kit_ports(place.target, place.archive, run.environment)
            found = list(check_kit(kit, ports=ports))
    except Cancelled:
        raise
    except EtcdDrError as error:
        found = [KitCheck("store", KitResult.FAILED, str(error), error.next_step)]
    yield from found
