"""The `etcd-dr upgrade` commands, which never modify the cluster.

`upgrade rehearse` runs the new etcd release on a copy of a member's data, without network access. If the data cannot be
copied from any member, the command uses a stored snapshot instead.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path

import click

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.command import NAGIOS_UNKNOWN, Command
from etcd_dr.cli.health import complete_finding_hints, finding_block, parse_duration_option
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import STATUS_STYLES, Cell, Page, Table, hint_block, hint_cell, key_value_table, table
from etcd_dr.cli.parameters import PATH_TEXT
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.progress import NoProgress
from etcd_dr.cli.snapshots.copying import copy_between_stores, raise_if_copying_was_cancelled
from etcd_dr.cli.snapshots.drill import CHECK_RESULT_CELLS
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import parse_choice, read_trusted_catalog, resolve_snapshot
from etcd_dr.cli.stop_hints import LIST_SNAPSHOTS_HINT, READ_ONLY_HINT
from etcd_dr.config.target import Target
from etcd_dr.documents.rehearsal import UpgradeRehearsalDocument
from etcd_dr.documents.upgrades import UpgradeCheckDocument, UpgradeStatusDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.upgrade_facts import (
    SETTINGS,
    MemberUpgradeFacts,
)
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.releases import format_minor, parse_upgrade_target
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
from etcd_dr.domain.upgrades.rehearsal import UpgradeRehearsal
from etcd_dr.domain.upgrades.report import UpgradeReport
from etcd_dr.domain.upgrades.status import (
    RollbackPath,
    RollbackPathName,
)
from etcd_dr.domain.upgrades.status_report import UpgradeStatusReport
from etcd_dr.errors import EtcdDrError, ProofFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import make_scratch
from etcd_dr.wiring.rehearsal import rehearsal_ports
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.wiring.upgrades import (
    UpgradeToolset,
    open_directory,
    query_cluster,
    read_directory,
)
from etcd_dr.workflows.external_backups.unwrap import unwrap_file
from etcd_dr.workflows.keys.data_directory import is_data_directory
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.upgrades.check import check_cluster, check_file, take_rollback_snapshot
from etcd_dr.workflows.upgrades.rehearsal import (
    choose_release,
    rehearse_cluster,
    rehearse_directory,
)
from etcd_dr.workflows.upgrades.status import find_rollback_paths, read_upgrade_status
from etcd_dr.workflows.upgrades.survey import (
    member_from_snapshot,
    member_from_stored_snapshot,
)

_PROBLEM_EXIT_STATUS = 1
_READY_HINT = hint(
    "Upgrade one member, then check the status before you upgrade the next member:",
    ShellCommand("etcd-dr upgrade status"),
)
_ROLLBACK_PATH_TITLES = {
    RollbackPathName.OLD_PROGRAM: "run the old etcd version on the existing data",
    RollbackPathName.DOWNGRADE: "enable etcd's downgrade mode, then run the old etcd version",
    RollbackPathName.SNAPSHOT: "restore the pre-upgrade snapshot",
}

_UNPINNED_SNAPSHOT_HINT = hint(
    "No member was changed. If you used --keep, a snapshot may have been saved but not pinned.",
    LIST_SNAPSHOTS_HINT,
)
_target_version_option = click.option(
    "--to",
    metavar="RELEASE",
    required=True,
    help="Target version. Specify an etcd version (3.6), a kubeadm or Talos version (1.34), or a k3s or RKE2 "
    "release (v1.34.3+k3s1).",
)


@dataclass(frozen=True, slots=True)
class OpenedCluster:
    """An inspected cluster, and access to its store. `access` is None if no store is configured or available."""

    inspection: UpgradeInspection
    target: Target
    toolset: UpgradeToolset
    access: ClusterAccess | None


def open_and_inspect(invocation: Invocation, stack: ExitStack, context: Context) -> OpenedCluster:
    """Query the etcd members and the snapshot store, and return their state.

    The store stays open until `stack` is closed. Store errors are recorded in the result instead of being raised.
    """
    target = invocation.target()
    problem = ""
    if target.store is not None and target.watch is None:
        try:
            access = stack.enter_context(open_cluster(invocation, context, by_members=True, all_stores=True))
            catalog = read_catalog(access.archive)
            target = access.target
        except EtcdDrError as error:
            if error.code == "usage":
                raise
            problem = error.message
        else:
            inspection = UpgradeInspection(access.cluster, query_cluster(target, context), catalog)
            return OpenedCluster(inspection, target, UpgradeToolset(target, context, access.archive), access)
    inspection = UpgradeInspection(target.effective_name, query_cluster(target, context), store_problem=problem)
    return OpenedCluster(inspection, target, UpgradeToolset(target, context), access=None)


@click.command("upgrade check", cls=Command, when_stopped=_UNPINNED_SNAPSHOT_HINT, failure_status=NAGIOS_UNKNOWN)
@_target_version_option
@click.option(
    "--from", "from_", type=PATH_TEXT, metavar="SNAPSHOT", help="Check only this snapshot, file or data directory."
)
@click.option("--keep", is_flag=True, help="If the upgrade can proceed, take a snapshot and pin it for rollback.")
@click.option("--timeout", "timeout_text", metavar="TIME", show_default="20s", help="Timeout for inspecting the nodes.")
@pass_invocation
def check(invocation: Invocation, *, to: str, from_: str | None, keep: bool, timeout_text: str | None) -> int:
    """Check for problems that would break an etcd upgrade.

    Inspects the members and their databases. If access to the nodes is configured, also inspects their logs and
    settings. Checks that could not be run are listed.

    Exit status: 0 if the cluster is ready, 1 if a problem should be fixed first, or 2 if the upgrade would fail. The
    status is 3 if an error occurred. It is also 3 if no blocking problem was found but some checks could not be run.

    Examples:
      # Check the cluster, then take and pin a snapshot for a rollback
      etcd-dr upgrade check --to 3.6 --keep

      # Check only the latest snapshot
      etcd-dr upgrade check --to 3.6 --from latest
    """
    platform = get_platform(invocation.target(queries_members=from_ is None).runs_on)
    target_release = parse_upgrade_target(to, platform=platform)
    if from_ is not None and keep:
        raise UsageError(
            "taking a rollback snapshot requires a running cluster",
            subject="--keep",
            next_step="Remove --from or --keep.",
        )
    timeout = _parse_timeout_seconds("20s" if timeout_text is None else timeout_text, maximum=3600, example="2m")
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False, fail_fast=not keep)
        started_at = context.clock.monotonic()
        if from_ is not None:
            member = _inspect_offline_source(invocation, from_, stack, context)
            name = invocation.target_for_files().name or from_
            report = check_file(target_release, member, name=name, requested_version=to, commands=platform)
        else:
            opened = open_and_inspect(invocation, stack, context)
            if keep:
                opened.inspection.require_store()  # Fail before the slow checks.
            report = check_cluster(
                target_release,
                opened.inspection,
                requested_version=to,
                deadline=timeout,
                dependencies=opened.toolset,
            )
            if keep and opened.access is not None:
                report = take_rollback_snapshot(
                    report,
                    dependencies=ConfiguredToolset(opened.target, context, opened.access.archive.without_copies),
                    taken_by=whoami(),
                    platform=opened.target.platform,
                    labels=opened.target.labels,
                )
                raise_if_copying_was_cancelled(copy_between_stores(invocation, opened.access))
        seconds = context.clock.monotonic() - started_at
    report = replace(report, findings=complete_finding_hints(invocation, report.findings), seconds=seconds)
    invocation.print_result(UpgradeCheckDocument.of(report), _check_page(invocation, report))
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
    archive = access.archive.with_context(replace(context, progress=NoProgress()))
    return member_from_stored_snapshot(snapshot, archive, scratch=toolset.scratch, decoder=toolset.decoder)


def _check_page(invocation: Invocation, report: UpgradeReport) -> Page:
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


@click.command("upgrade rehearse", cls=Command)
@_target_version_option
@click.option("--member", metavar="NAME", show_default="a follower", help="Member to copy the data from.")
@click.option(
    "--from", "from_", type=PATH_TEXT, metavar="DIR", help="Copy this local data directory instead of a member."
)
@click.option("--timeout", "timeout_text", metavar="TIME", show_default="5m", help="Time to wait for etcd to start.")
@pass_invocation
def rehearse(
    invocation: Invocation, *, to: str, member: str | None, from_: str | None, timeout_text: str | None
) -> int:
    """Test the target etcd version on an isolated copy of a member.

    The original member keeps running during the test. The command starts the copy twice: first with the etcd settings
    from the member's node, and then as a single-member cluster. It then compares the copy's data with the original
    data. The target version of etcd must be installed on this machine.

    Exit status: 1 if the target version fails to start, the data differs, or the result is inconclusive.

    Examples:
      # Test etcd 3.6 on a copy of a follower
      etcd-dr upgrade rehearse --to 3.6

      # Test etcd 3.6 on a copy of a local data directory
      etcd-dr upgrade rehearse --to 3.6 --from /var/lib/etcd --timeout 30m
    """
    target = invocation.target(queries_members=from_ is None)
    target_release = parse_upgrade_target(to, platform=get_platform(target.runs_on))
    timeout = _parse_timeout_seconds("5m" if timeout_text is None else timeout_text, example="10m")
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False)
        ports = rehearsal_ports(target, context, environ=invocation.environment)
        choose_release(target_release, ports.programs)  # Fail before copying data if the release is unavailable.
        if from_ is not None:
            directory = open_directory(Path(from_), context, wal=invocation.environment.get("ETCD_WAL_DIR"))
            local_target = invocation.target_for_files()
            rehearsal = rehearse_directory(
                target_release,
                directory,
                cluster=local_target.effective_name,
                scratch=make_scratch(local_target),
                ports=ports,
                deadline=timeout,
            )
        else:
            opened = open_and_inspect(invocation, stack, context)
            rehearsal = rehearse_cluster(
                target_release,
                opened.inspection,
                member_name=member,
                drill=opened.target.drill,
                dependencies=opened.toolset,
                ports=ports,
                deadline=timeout,
            )
    invocation.print_result(UpgradeRehearsalDocument.of(rehearsal), _rehearsal_page(invocation, rehearsal, to=to))
    return 0 if rehearsal.passed else ProofFailed.exit_status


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


@click.command("upgrade status", cls=Command, when_stopped=READ_ONLY_HINT)
@pass_invocation
def status(invocation: Invocation) -> int:
    """Show the progress of an etcd upgrade.

    Shows the version of each member, the rollback paths that are still available, and when each path stops being
    available.

    Exit status: 1 if a member is not responding or removed members have reappeared. In that case, do not continue the
    upgrade. The status is 77 if the members are running but deny access.

    Examples:
      # Check the cluster before you upgrade the next member
      etcd-dr upgrade status
    """
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        opened = open_and_inspect(invocation, stack, invocation.context(cancellation, with_events=False))
        report = read_upgrade_status(opened.inspection, dependencies=opened.toolset)
    _print_status(invocation, report)
    return _PROBLEM_EXIT_STATUS if report.has_problem else 0


@click.command("upgrade back", cls=Command, when_stopped=READ_ONLY_HINT)
@click.option(
    "--to", metavar="RELEASE", show_default="the previous version", help="Minor version to roll back to, such as 3.5."
)
@pass_invocation
def back(invocation: Invocation, *, to: str | None) -> int:
    """Show how to roll back an etcd upgrade.

    Shows the rollback path that is available now, the data that it would lose, and the commands to run. Nothing is
    changed.

    Exit status: 1 if no rollback path is available, or 77 if the members are running but deny access.

    Examples:
      # Show how to return to etcd 3.5
      etcd-dr upgrade back --to 3.5
    """
    target = None
    if to is not None:
        target = parse_upgrade_target(to, platform=get_platform(invocation.target().runs_on)).minor
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        opened = open_and_inspect(invocation, stack, invocation.context(cancellation, with_events=False))
        report = find_rollback_paths(opened.inspection, target=target, dependencies=opened.toolset)
    _print_status(invocation, report)
    return 0 if any(path.is_available for path in report.rollback_paths) else _PROBLEM_EXIT_STATUS


def _print_status(invocation: Invocation, report: UpgradeStatusReport) -> None:
    complete_hint = invocation.hints.complete
    paths = (
        replace(path, reason=complete_hint(path.reason), steps=tuple(map(complete_hint, path.steps)))
        for path in report.rollback_paths
    )
    advice = report.advice._replace(next_step=complete_hint(report.advice.next_step))
    report = replace(report, rollback_paths=tuple(paths), advice=advice)
    invocation.print_result(UpgradeStatusDocument.of(report), _status_page(invocation, report))


def _status_page(invocation: Invocation, report: UpgradeStatusReport) -> Page:
    inspection = report.inspection
    denied_labels = {row.label for row in inspection.cluster.view.listed if row.rejects_client}
    rows: list[tuple[Cell, ...]] = []
    for member in report.progress.members:
        unreachable_cell = ("running, access denied" if member.label in denied_labels else "DOWN", "bad")
        minors = (format_minor(minor) if minor is not None else None for minor in (member.cluster, member.storage))
        rows.append((member.label, str(member.server) if member.server else unreachable_cell, *minors))
    yield f"{inspection.name}: {report.advice.summary}"
    yield ["", table(("MEMBER", "ETCD", "CLUSTER", "STORAGE"), rows, unknown="-")]
    if not report.rollback_paths:
        yield ["", hint_block(report.advice.next_step)]
        yield from _rollback_snapshot_lines(invocation, report)
        if inspection.store_problem:
            yield f"cannot check the store: {inspection.store_problem}"
    best = next((path for path in report.rollback_paths if path.is_available), None)
    for path in report.rollback_paths:
        yield ["", _rollback_path_table(path, is_best=path is best)]


def _rollback_snapshot_lines(invocation: Invocation, report: UpgradeStatusReport) -> Page:
    snapshot = report.rollback_snapshot
    if snapshot is None:
        return
    yield f"rollback snapshot: {snapshot.id} (etcd {snapshot.version})"
    if report.can_unpin_snapshot:
        unpin = hint(
            "When you are sure that you will not roll back, unpin the snapshot:",
            ShellCommand(f"etcd-dr snapshot unpin {snapshot.id}"),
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
