"""The `etcd-dr upgrade` commands, which never modify the cluster.

`upgrade rehearse` runs the new etcd release on a copy of a member's data, without network access. If the data cannot be
copied from any member, the command uses a stored snapshot instead.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.health import complete_finding_hints, finding_block, parse_duration_option
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.resolver import is_data_directory
from etcd_dr.cli.output import STATUS_STYLES, Cell, Page, Table, hint_block, hint_cell, key_value_table, table
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.progress import NoProgress
from etcd_dr.cli.snapshots.copying import copy_between_stores, raise_if_copying_was_cancelled
from etcd_dr.cli.snapshots.drill import CHECK_RESULT_CELLS
from etcd_dr.cli.snapshots.selection import parse_choice, read_trusted_catalog, resolve_snapshot
from etcd_dr.commands import RestorePointOptions, UpgradeBackCommand, UpgradeCheckCommand, UpgradeRehearseCommand
from etcd_dr.config.target import Target
from etcd_dr.documents.upgrades import UpgradeCheckDocument, UpgradeRehearsalDocument, UpgradeStatusDocument
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.upgrade_facts import (
    SETTINGS,
    MemberUpgradeFacts,
    RollbackSnapshot,
    UpgradeFacts,
    find_rollback_snapshot,
)
from etcd_dr.domain.members.cluster_view import ListedMember, rejects_client, status_of
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.releases import MinorVersion, UpgradeTarget, format_minor, parse_upgrade_target
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.text import format_count
from etcd_dr.domain.upgrades.rehearsal import UpgradeRehearsal
from etcd_dr.domain.upgrades.report import UpgradeReport
from etcd_dr.domain.upgrades.status import (
    RollbackFacts,
    RollbackPath,
    RollbackPathName,
    UpgradeProgress,
    UpgradeStage,
    UpgradeStatusReport,
    advise,
    evaluate_rollback_paths,
    find_reappeared_members,
)
from etcd_dr.errors import AccessDenied, EtcdDrError, ProofFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import make_scratch
from etcd_dr.wiring.toolset import ConfiguredToolset, rehearsal_ports
from etcd_dr.wiring.upgrades import (
    check_downgrade,
    inspect_member_nodes,
    open_directory,
    open_member_files,
    query_cluster,
    read_directory,
)
from etcd_dr.workflows.external_backups.unwrap import unwrap_file
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.transfer import read_plain
from etcd_dr.workflows.upgrades.rehearse import (
    RehearsalPorts,
    choose_release,
    copy_member,
    make_database_copier,
    make_snapshot_writer,
    rehearse_copy,
    rehearse_snapshot,
)
from etcd_dr.workflows.upgrades.survey import (
    member_from_snapshot,
    removed_member_ids,
    survey_cluster,
    survey_file,
    take_rollback_snapshot,
)

_PROBLEM_EXIT_STATUS = 1
_STATUS_NODE_TIMEOUT_SECONDS = 5.0
_REHEARSAL_NODE_TIMEOUT_SECONDS = 20.0
_EXTRA_DISK_SPACE_BYTES = 1 << 30
"""Extra disk space for the write-ahead log and for the data that etcd writes during a rehearsal."""
_READY_HINT = hint(
    "Upgrade one member, then check the status before you upgrade the next member:",
    ShellCommand("etcd-dr upgrade status"),
)
_ROLLBACK_PATH_TITLES = {
    RollbackPathName.OLD_PROGRAM: "run the old etcd version on the existing data",
    RollbackPathName.DOWNGRADE: "enable etcd's downgrade mode, then run the old etcd version",
    RollbackPathName.SNAPSHOT: "restore the pre-upgrade snapshot",
}


@dataclass(frozen=True, slots=True)
class UpgradeInspection:
    """The observed state of a cluster and its store. `access` is None if no store is configured or available."""

    target: Target
    context: Context
    cluster: ClusterCheck
    access: ClusterAccess | None = None
    catalog: Catalog | None = None
    store_problem: str = ""

    @property
    def name(self) -> str:
        return self.access.cluster if self.access is not None else self.target.effective_name

    @property
    def toolset(self) -> ConfiguredToolset:
        return ConfiguredToolset(self.target, self.context, self.access.archive if self.access is not None else None)

    def find_rollback_snapshot(self, minor: MinorVersion | None) -> RollbackSnapshot | None:
        return find_rollback_snapshot(self.catalog, minor=minor) if self.catalog is not None else None


def _inspect_cluster_and_store(invocation: Invocation, stack: ExitStack, context: Context) -> UpgradeInspection:
    """Query the etcd members and the snapshot store, and return their state.

    The store stays open until `stack` is closed. Store errors are recorded in the result instead of being raised.
    """
    target = invocation.target()
    access: ClusterAccess | None = None
    catalog: Catalog | None = None
    problem = ""
    if target.store is not None and target.watch is None:
        try:
            access = stack.enter_context(open_cluster(invocation, context, by_members=True, all_stores=True))
            catalog = read_catalog(access.archive)
            target = access.target
        except EtcdDrError as error:
            if error.code == "usage":
                raise
            access = None
            problem = error.message
    return UpgradeInspection(target, context, query_cluster(target, context), access, catalog, problem)


def check(invocation: Invocation, options: UpgradeCheckCommand) -> int:
    platform = get_platform(invocation.target(queries_members=options.from_ is None).runs_on)
    target_release = parse_upgrade_target(options.to, platform=platform)
    if options.from_ is not None and options.keep:
        raise UsageError(
            "taking a rollback snapshot requires a running cluster",
            subject="--keep",
            next_step="Remove --from or --keep.",
        )
    timeout = _parse_timeout_seconds("20s" if options.timeout is None else options.timeout, maximum=3600, example="2m")
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False, fail_fast=not options.keep)
        started_at = context.clock.monotonic()
        if options.from_ is not None:
            survey = survey_file(
                target_release,
                _inspect_offline_source(invocation, options.from_, stack, context),
                requested_version=options.to,
                commands=platform,
            )
            report = _build_report(invocation.target_for_files().name or options.from_, survey)
        else:
            inspection = _inspect_cluster_and_store(invocation, stack, context)
            access = _require_store(inspection) if options.keep else None
            report = _build_report(
                inspection.name,
                _collect_upgrade_facts(inspection, target_release, requested_version=options.to, timeout=timeout),
            )
            if access is not None:
                report = _take_rollback_snapshot(inspection, report)
                raise_if_copying_was_cancelled(copy_between_stores(invocation, access))
        seconds = context.clock.monotonic() - started_at
    report = replace(report, findings=complete_finding_hints(invocation, report.findings), seconds=seconds)
    invocation.print_result(UpgradeCheckDocument.of(report), lambda: upgrade_page(invocation, report))
    return report.exit_status


def _parse_timeout_seconds(text: str, *, example: str, maximum: float = inf) -> float:
    seconds = parse_duration_option(text, "--timeout").total_seconds()
    if not 0 < seconds <= maximum:
        message = "the timeout must be greater than 0"
        if maximum != inf:
            message = "the timeout must be greater than 0 and at most 1 hour"
        raise UsageError(
            message,
            subject="--timeout",
            next_step=f"Specify a duration, such as --timeout {example}.",
        )
    return seconds


def _build_report(cluster: str, survey: UpgradeFacts) -> UpgradeReport:
    return UpgradeReport(cluster, survey, evaluate(survey))


def _collect_upgrade_facts(
    inspection: UpgradeInspection, target_release: UpgradeTarget, *, requested_version: str, timeout: float
) -> UpgradeFacts:
    return survey_cluster(
        target_release,
        inspection.cluster,
        inspect_member_nodes(inspection.target, inspection.context, inspection.cluster, deadline=timeout),
        requested_version=requested_version,
        dependencies=inspection.toolset,
        find_rollback_snapshot=inspection.find_rollback_snapshot if inspection.access is not None else None,
        skipped_checks={"the store": inspection.store_problem} if inspection.store_problem else {},
    )


def _require_store(inspection: UpgradeInspection) -> ClusterAccess:
    """Return the `ClusterAccess`, or raise UsageError if no store is available.

    Call this before the slow upgrade checks, so that the command fails early.
    """
    stores = inspection.catalog.stores if inspection.catalog is not None else ()
    main_failure = stores[0].failure if stores else None
    if main_failure is not None:
        readable = next(store.name for store in stores if store.failure is None)
        raise UsageError(
            f"cannot take a rollback snapshot because store {stores[0].name} is unavailable: {main_failure.message}",
            subject="--keep",
            next_step=f"To save the rollback snapshot in another store, add --store {readable}.",
        )
    if inspection.access is not None:
        return inspection.access
    if inspection.store_problem:
        raise UsageError(
            f"cannot take a rollback snapshot because the store is unavailable: {inspection.store_problem}",
            subject="--keep",
            next_step=hint("Check the store:", ShellCommand("etcd-dr snapshot list")),
        )
    raise UsageError(
        "cannot take a rollback snapshot because no store is configured",
        subject="--keep",
        next_step="Specify a store with --store or in the configuration file.",
    )


def _take_rollback_snapshot(inspection: UpgradeInspection, report: UpgradeReport) -> UpgradeReport:
    """Take a snapshot that can be used to roll back the upgrade, and return the updated report.

    Raises UsageError if the report contains critical findings, because the snapshot would contain the same problems as
    the cluster.
    """
    critical_codes = [finding.code for finding in report.findings if finding.severity is Severity.CRITICAL]
    if critical_codes:
        raise UsageError(
            "no rollback snapshot was taken; fix these critical findings first: "
            f"{', '.join(dict.fromkeys(critical_codes))}",
            subject="--keep",
            next_step=hint(
                "Show the findings and how to fix them:",
                ShellCommand(f"etcd-dr upgrade check --to {report.survey.requested_version}"),
            ),
        )
    rollback_snapshot = take_rollback_snapshot(
        report.survey,
        dependencies=ConfiguredToolset(
            inspection.target, inspection.context, _require_store(inspection).archive.without_copies
        ),
        taken_by=whoami(),
        platform=inspection.target.platform,
        labels=inspection.target.labels,
    )
    return _build_report(report.cluster, replace(report.survey, rollback_snapshot=rollback_snapshot))


def _inspect_offline_source(
    invocation: Invocation, source: str, stack: ExitStack, context: Context
) -> MemberUpgradeFacts:
    if is_data_directory(source):
        return read_directory(Path(source), context, wal=invocation.environment.get("ETCD_WAL_DIR"))

    if os.sep in source or "." in source or Path(source).is_file():  # Snapshot IDs never contain a dot.
        toolset = ConfiguredToolset(Target(encryption=invocation.encryption()), context).with_identities()
        plain_file = stack.enter_context(unwrap_file(Path(source), name=source, dependencies=toolset))
        return member_from_snapshot(plain_file.path, name=source)

    access = stack.enter_context(open_cluster(invocation, context, all_stores=True))
    snapshot = resolve_snapshot(
        invocation, read_trusted_catalog(access, None), parse_choice(RestorePointOptions(snapshot=source))
    )
    toolset = access.toolset
    scratch = stack.enter_context(toolset.scratch.create(expected_bytes=snapshot.summary.database_bytes))
    archive = access.archive.with_context(replace(context, progress=NoProgress()))
    read_plain(
        archive,
        snapshot.manifest,
        scratch.append,
        decoder=toolset.decoder,
        phase_name="fetching",
        restart=scratch.clear,
    )
    return member_from_snapshot(scratch.path, name=str(snapshot.id), source=snapshot.manifest.source)


def upgrade_page(invocation: Invocation, report: UpgradeReport) -> Page:
    yield report.summary, STATUS_STYLES[report.severity]
    headings = ("MEMBER", "ETCD", "DATABASE", "RAFT SNAPSHOT", "LOG", "SETTINGS")
    yield ["", table(headings, map(_member_row, report.survey.members))]
    if report.findings:
        yield ["", "Address these findings in order:"]
    for finding in report.findings:
        yield ["", finding_block(finding)]
    if report.unchecked:
        yield ["", *(f"not checked: {line}" for line in _format_unchecked_items(report))]
    if (rollback_snapshot := report.survey.rollback_snapshot) is not None:
        yield ["", f"rollback snapshot: {rollback_snapshot.id} (etcd {rollback_snapshot.version})"]
        if report.severity.rank <= Severity.INFO.rank:
            yield hint_block(invocation.hints.complete(_READY_HINT))


def _member_row(member: MemberUpgradeFacts) -> tuple[Cell, ...]:
    skip_reasons = member.errors_by_source
    cells = (
        ("not checked", "doubtful") if skip_reasons[subject] else "checked"
        for subject in (DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS)
    )
    return member.label, str(member.running or "-"), *cells


def _format_unchecked_items(report: UpgradeReport) -> list[str]:
    by_subject: dict[tuple[str, str], list[str]] = {}
    for member, subject, reason in report.unchecked:
        by_subject.setdefault((subject, reason), []).append(member)
    by_members: dict[tuple[str, str], list[str]] = {}
    for (subject, reason), members in by_subject.items():
        by_members.setdefault((", ".join(filter(None, members)), reason), []).append(subject)
    return [
        f"{', '.join(subjects)}{f' of {members}' if members else ''}: {reason}"
        for (members, reason), subjects in by_members.items()
    ]


def rehearse(invocation: Invocation, options: UpgradeRehearseCommand) -> int:
    target = invocation.target(queries_members=options.from_ is None)
    target_release = parse_upgrade_target(options.to, platform=get_platform(target.runs_on))
    timeout = _parse_timeout_seconds("5m" if options.timeout is None else options.timeout, example="10m")
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False)
        ports = rehearsal_ports(target, context, environ=invocation.environment)
        choose_release(target_release, ports.programs)  # Fail before copying data if the release is unavailable.
        if options.from_ is not None:
            rehearsal = _rehearse_on_directory(invocation, Path(options.from_), target_release, ports, timeout=timeout)
        else:
            inspection = _inspect_cluster_and_store(invocation, stack, context)
            nodes = inspect_member_nodes(
                inspection.target, context, inspection.cluster, deadline=_REHEARSAL_NODE_TIMEOUT_SECONDS
            )
            chosen = _choose_member_to_copy(inspection, nodes, options.member)
            if chosen is not None:
                rehearsal = _rehearse_on_member(
                    inspection, chosen, nodes[chosen.member.id], target_release, ports, timeout=timeout
                )
            else:
                rehearsal = _rehearse_on_snapshot(inspection, nodes, target_release, ports)
    invocation.print_result(
        UpgradeRehearsalDocument.of(rehearsal), lambda: _rehearsal_page(invocation, rehearsal, to=options.to)
    )
    return 0 if rehearsal.passed else ProofFailed.exit_status


def _choose_member_to_copy(
    inspection: UpgradeInspection, nodes: Mapping[int, MemberUpgradeFacts], name: str | None
) -> ListedMember | None:
    """Choose the member whose data is copied for an upgrade rehearsal, preferring a follower.

    Returns None if no member has readable files. Raises UsageError if `name` specifies a member whose data cannot be
    copied.
    """
    rows = sorted(
        (row for row in inspection.cluster.view.listed if row.observation is not None), key=lambda row: row.label
    )
    matching = [row for row in rows if name in (row.label, format_etcd_id(row.member.id))]
    if name is not None and not matching:
        responding = ", ".join(row.label for row in rows) or "none"
        raise UsageError(
            f"the member was not found or is not responding (responding members: {responding})",
            subject=f"--member {name[:60]}",
            next_step=hint(
                "Specify a responding member, or omit --member. To find out why a member is not responding, run:",
                ShellCommand("etcd-dr health"),
            ),
        )
    readable = [row for row in matching or rows if row.member.id in nodes and _can_be_copied(nodes[row.member.id])]
    if name is not None and not readable:
        raise UsageError(
            "cannot read the member's files from its node",
            subject=name,
            next_step=hint("Omit --member, or diagnose the node:", ShellCommand("etcd-dr doctor")),
        )
    return min(readable, key=lambda row: row.status is not None and row.status.is_leader, default=None)


def _can_be_copied(node: MemberUpgradeFacts) -> bool:
    """Return whether the member's write-ahead log and raft snapshot were readable.

    Some Talos roles can list these files but cannot read them.
    """
    return node.records is not None and not {RAFT_SNAPSHOT, LOG} & node.records.read_errors.keys()


def _rehearse_on_member(
    inspection: UpgradeInspection,
    row: ListedMember,
    node: MemberUpgradeFacts,
    target_release: UpgradeTarget,
    ports: RehearsalPorts,
    *,
    timeout: float,
) -> UpgradeRehearsal:
    assert row.observation is not None  # noqa: S101 - Only responding members are chosen.
    status = status_of(row.observation)
    write_database = make_snapshot_writer(
        row.observation.endpoint,
        member_id=row.member.id,
        size_bytes=status.db_size_bytes,
        dependencies=inspection.toolset,
    )
    with open_member_files(inspection.target, inspection.context, node.node) as open_files:
        return rehearse_copy(
            target_release,
            lambda destination: copy_member(open_files, write_database, into=destination),
            settings=node.settings or SettingsBySource(),
            running=EtcdVersion.parse(status.version),
            expected_bytes=2 * status.db_size_bytes + _EXTRA_DISK_SPACE_BYTES,
            cluster=inspection.name,
            source=f"member {row.label}",
            dependencies=ports,
            deadline=timeout,
        )


def _rehearse_on_directory(
    invocation: Invocation, path: Path, target_release: UpgradeTarget, ports: RehearsalPorts, *, timeout: float
) -> UpgradeRehearsal:
    open_files, database = open_directory(path, ports.context, wal=invocation.environment.get("ETCD_WAL_DIR"))
    write_database = make_database_copier(
        database, scratch=make_scratch(invocation.target_for_files()), context=ports.context
    )
    return rehearse_copy(
        target_release,
        lambda destination: copy_member(open_files, write_database, into=destination),
        settings=SettingsBySource(),
        running=None,
        expected_bytes=2 * database.stat().st_size + _EXTRA_DISK_SPACE_BYTES,
        cluster=invocation.target_for_files().effective_name,
        source=str(path),
        dependencies=ports,
        deadline=timeout,
    )


def _rehearse_on_snapshot(
    inspection: UpgradeInspection,
    nodes: Mapping[int, MemberUpgradeFacts],
    target_release: UpgradeTarget,
    ports: RehearsalPorts,
) -> UpgradeRehearsal:
    snapshot = inspection.catalog.newest_verified if inspection.catalog is not None else None
    if snapshot is None or inspection.access is None:
        message = "cannot rehearse the upgrade: node access is not configured, and no verified snapshot is available"
        next_step = (
            "Configure the nodes (control_plane or talos), or copy the data directory of a stopped member to this "
            "machine and specify it with --from."
        )
        if nodes:
            message = (
                "cannot rehearse the upgrade: failed to copy any member's data, and no verified snapshot is available"
            )
            next_step = hint(
                "Find out why the members' files cannot be read:",
                ShellCommand(f"etcd-dr upgrade check --to {target_release}"),
                "Alternatively, take a snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            )
        raise UsageError(message, subject="upgrade rehearse", next_step=next_step)
    return rehearse_snapshot(
        target_release,
        snapshot,
        inspection.access.layout,
        dependencies=inspection.toolset,
        settings=inspection.target.drill,
        programs=ports.programs,
    )


def _rehearsal_page(invocation: Invocation, rehearsal: UpgradeRehearsal, *, to: str) -> Page:
    yield rehearsal.summary, {True: "good", False: "bad", None: "doubtful"}[rehearsal.passed]
    rows = (
        (step.name, CHECK_RESULT_CELLS[step.passed], f"{step.seconds:.1f}", step.detail) for step in rehearsal.steps
    )
    yield ["", table(("STEP", "RESULT", "SECONDS", "DETAIL"), rows)]
    yield from (hint_block(invocation.hints.complete(warning), label="warning: ") for warning in rehearsal.warnings)
    if rehearsal.replaced_settings:
        yield f"these settings were replaced or omitted for the rehearsal: {', '.join(rehearsal.replaced_settings)}"
    if rehearsal.passed is False:
        next_step = hint(
            "Do not upgrade yet. To find the cause and the fix, run:", ShellCommand(f"etcd-dr upgrade check --to {to}")
        )
        yield hint_block(invocation.hints.complete(next_step))
    yield hint_block(invocation.hints.complete(rehearsal.limitations), label="limitations: ")


def status(invocation: Invocation) -> int:
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        inspection = _inspect_cluster_and_store(invocation, stack, invocation.context(cancellation, with_events=False))
        report = _read_upgrade_status(inspection, target=None)
    _print_status(invocation, inspection, report)
    has_problem = report.progress.unreachable or report.reappeared or report.progress.stage is UpgradeStage.UNKNOWN
    return _PROBLEM_EXIT_STATUS if has_problem else 0


def back(invocation: Invocation, options: UpgradeBackCommand) -> int:
    target = None
    if options.to is not None:
        target = parse_upgrade_target(options.to, platform=get_platform(invocation.target().runs_on)).minor
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        inspection = _inspect_cluster_and_store(invocation, stack, invocation.context(cancellation, with_events=False))
        report = _read_upgrade_status(inspection, target=target)
        newest = report.progress.new
        if report.target is None:
            raise _unknown_previous_version_error(inspection, report)
        if newest is not None and report.target > newest:
            raise UsageError(
                f"the rollback target is newer than the running version (etcd {format_minor(newest)})",
                subject=f"--to {format_minor(report.target)}",
                next_step=hint(
                    "To check an upgrade to that version, run:",
                    ShellCommand(f"etcd-dr upgrade check --to {format_minor(report.target)}"),
                ),
            )
        report = replace(report, rollback_paths=_list_rollback_paths(inspection, report, report.target))
    _print_status(invocation, inspection, report)
    return 0 if any(path.is_available for path in report.rollback_paths) else _PROBLEM_EXIT_STATUS


def _unknown_previous_version_error(inspection: UpgradeInspection, report: UpgradeStatusReport) -> UsageError:
    newest = report.progress.new
    unreachable = report.progress.unreachable
    message = f"cannot determine the previous etcd version ({report.advice.summary})"
    if inspection.store_problem:
        message += f"; cannot read the store: {inspection.store_problem}"
    if newest is None:
        return UsageError(
            message,
            next_step=hint(
                "Specify the version to roll back to, for example:", ShellCommand("etcd-dr upgrade back --to 3.5")
            ),
        )
    rollback_command = f"etcd-dr upgrade back --to {format_minor((newest[0], newest[1] - 1))}"
    if not unreachable:
        return UsageError(
            message, next_step=hint("Specify the version to roll back to, for example:", ShellCommand(rollback_command))
        )
    return UsageError(
        message,
        next_step=hint(
            f"If you started an upgrade from {format_minor(newest)} on {', '.join(unreachable)}, run:",
            ShellCommand(f"etcd-dr upgrade back --to {format_minor(newest)}"),
            f"If all members were just upgraded to {format_minor(newest)}, run:",
            ShellCommand(rollback_command),
        ),
    )


def _print_status(invocation: Invocation, inspection: UpgradeInspection, report: UpgradeStatusReport) -> None:
    complete_hint = invocation.hints.complete
    paths = (
        replace(path, reason=complete_hint(path.reason), steps=tuple(map(complete_hint, path.steps)))
        for path in report.rollback_paths
    )
    advice = report.advice._replace(next_step=complete_hint(report.advice.next_step))
    report = replace(report, rollback_paths=tuple(paths), advice=advice)
    invocation.print_result(UpgradeStatusDocument.of(report), lambda: _status_page(invocation, inspection, report))


def _read_upgrade_status(inspection: UpgradeInspection, *, target: MinorVersion | None) -> UpgradeStatusReport:
    """Determine an upgrade's progress and the rollback target version.

    Raises AccessDenied if all running members deny access, because reporting them as down could lead the user to stop a
    working cluster.
    """
    denied_endpoints = [
        observation.endpoint for observation in inspection.cluster.view.unreachable if rejects_client(observation)
    ]
    if denied_endpoints and not inspection.cluster.view.reachable:
        raise AccessDenied(
            "cannot determine the etcd versions because access was denied by "
            f"{format_count(len(denied_endpoints), 'running member')}",
            subject=inspection.name,
            next_step=hint(
                "Do not stop any member. Retry with valid credentials and certificates. To find out why access is "
                "denied, run:",
                ShellCommand("etcd-dr health"),
            ),
        )
    rollback_snapshot = inspection.find_rollback_snapshot(target)
    nodes = inspect_member_nodes(
        inspection.target,
        inspection.context,
        inspection.cluster,
        reads_logs=False,
        deadline=_STATUS_NODE_TIMEOUT_SECONDS,
    )
    reappeared = find_reappeared_members(
        inspection.cluster,
        _snapshot_if_members_match(inspection, rollback_snapshot),
        removed_ids=removed_member_ids(inspection.cluster, nodes),
    )
    reappeared_ids = {member.id for members in reappeared.values() for member in members}
    progress = UpgradeProgress.of(inspection.cluster, rollback_snapshot=rollback_snapshot, excluded_ids=reappeared_ids)
    rollback_target = target or progress.old or _infer_rollback_target(progress, rollback_snapshot)
    if (
        rollback_snapshot is not None
        and rollback_target is not None
        and rollback_snapshot.version.major_minor != rollback_target
    ):
        rollback_snapshot = inspection.find_rollback_snapshot(rollback_target)
    return UpgradeStatusReport(
        inspection.name, progress, advise(progress, reappeared), reappeared, rollback_target, rollback_snapshot
    )


def _snapshot_if_members_match(
    inspection: UpgradeInspection, rollback_snapshot: RollbackSnapshot | None
) -> RollbackSnapshot | None:
    """Return the rollback snapshot, or None if a responding member is missing from its member list.

    A recovery changes all member IDs, so comparing against a pre-recovery snapshot would incorrectly report the current
    members as removed.
    """
    responding_ids = {format_etcd_id(status.member_id) for _, status in inspection.cluster.view.statuses}
    return rollback_snapshot if rollback_snapshot is not None and responding_ids <= rollback_snapshot.members else None


def _infer_rollback_target(
    progress: UpgradeProgress, rollback_snapshot: RollbackSnapshot | None
) -> MinorVersion | None:
    """Infer the etcd version to roll back to when none of the reachable members were upgraded.

    If a member is down and the others still run the rollback snapshot's etcd version, that member probably failed to
    restart after its upgrade. Return the snapshot's version in that case, and None otherwise.
    """
    snapshot_matches = rollback_snapshot is not None and rollback_snapshot.version.major_minor == progress.new
    return progress.new if progress.unreachable and snapshot_matches else None


def _list_rollback_paths(
    inspection: UpgradeInspection, report: UpgradeStatusReport, target: MinorVersion
) -> tuple[RollbackPath, ...]:
    progress = report.progress
    should_validate = progress.stage is UpgradeStage.SETTLED and progress.new is not None and progress.new >= (3, 6)
    revisions = [status.revision for _, status in inspection.cluster.view.statuses if status.revision]
    paths = evaluate_rollback_paths(
        RollbackFacts(
            progress,
            target,
            inspection.cluster.commands,
            inspection.context.clock.now(),
            report.rollback_snapshot,
            downgrade_error=check_downgrade(inspection.target, inspection.context, format_minor(target))
            if should_validate
            else None,
            revision=max(revisions, default=None),
        )
    )
    if not inspection.store_problem:
        return paths
    store_hint = hint(
        f"Cannot look for a rollback snapshot because the store is unavailable: {inspection.store_problem}. "
        "Check the store:",
        ShellCommand("etcd-dr snapshot list"),
    )
    return tuple(replace(path, reason=store_hint) if path.name is RollbackPathName.SNAPSHOT else path for path in paths)


def _status_page(invocation: Invocation, inspection: UpgradeInspection, report: UpgradeStatusReport) -> Page:
    denied_labels = {row.label for row in inspection.cluster.view.listed if row.rejects_client}
    rows: list[tuple[Cell, ...]] = []
    for member in report.progress.members:
        unreachable_cell = ("running, access denied" if member.label in denied_labels else "DOWN", "bad")
        minors = (format_minor(minor) if minor is not None else None for minor in (member.cluster, member.storage))
        rows.append((member.label, str(member.server) if member.server else unreachable_cell, *minors))
    yield f"{report.cluster}: {report.advice.summary}"
    yield ["", table(("MEMBER", "ETCD", "CLUSTER", "STORAGE"), rows, unknown="-")]
    if not report.rollback_paths:
        yield ["", hint_block(report.advice.next_step)]
        yield from _rollback_snapshot_lines(invocation, report.rollback_snapshot, report.progress)
        if inspection.store_problem:
            yield f"cannot check the store: {inspection.store_problem}"
    best = next((path for path in report.rollback_paths if path.is_available), None)
    for path in report.rollback_paths:
        yield ["", _rollback_path_table(path, is_best=path is best)]


def _rollback_snapshot_lines(
    invocation: Invocation, rollback_snapshot: RollbackSnapshot | None, progress: UpgradeProgress
) -> Page:
    """Yield the output lines that describe the rollback snapshot.

    A hint to unpin the snapshot is included only after the upgrade is complete, because the snapshot may be the only
    way to roll back.
    """
    if rollback_snapshot is not None:
        is_complete = (
            progress.stage is UpgradeStage.SETTLED
            and not progress.unreachable
            and rollback_snapshot.version.major_minor != progress.new
        )
        yield f"rollback snapshot: {rollback_snapshot.id} (etcd {rollback_snapshot.version})"
        if is_complete:
            unpin = hint(
                "When you are sure that you will not roll back, unpin the snapshot:",
                ShellCommand(f"etcd-dr snapshot unpin {rollback_snapshot.id}"),
            )
            yield hint_block(invocation.hints.complete(unpin), label="  ")


def _rollback_path_table(path: RollbackPath, *, is_best: bool) -> Table:
    label = ("available", "doubtful") if path.is_available else ("unavailable", "weak")
    if path.is_available and path.name is RollbackPathName.SNAPSHOT:
        label = "last resort", "doubtful"
    elif is_best:
        label = "RECOMMENDED", "good"
    rows: list[tuple[Cell, Cell]] = [(label, _ROLLBACK_PATH_TITLES[path.name]), ("", hint_cell(path.reason))]
    if path.is_available:
        rows.append(
            ("", f"Discards {path.data_loss}." if path.name is RollbackPathName.SNAPSHOT else "No data is lost.")
        )
    return key_value_table(
        [*rows, *(("", hint_cell(f"{number}. {step}")) for number, step in enumerate(path.steps, 1))]
    )
