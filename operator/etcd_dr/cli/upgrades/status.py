"""The `etcd-dr upgrade status` and `etcd-dr upgrade rollback-plan` commands."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Cell, Page, Table, hint_block, hint_cell, key_value_table, table
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.cli.upgrades.inspection import open_and_inspect
from etcd_dr.documents.upgrades import UpgradeStatusDocument
from etcd_dr.domain.nodes.releases import format_minor, parse_upgrade_target
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.upgrades.status import RollbackPath, RollbackPathName
from etcd_dr.domain.upgrades.status_report import UpgradeStatusReport
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.platforms import advice_platform
from etcd_dr.workflows.upgrades.status import find_rollback_paths, read_upgrade_status

_PROBLEM_EXIT_STATUS = 1
_ROLLBACK_PATH_TITLES = {
    RollbackPathName.OLD_PROGRAM: "run the old etcd version on the existing data",
    RollbackPathName.DOWNGRADE: "enable etcd's downgrade mode, then run the old etcd version",
    RollbackPathName.SNAPSHOT: "restore the pre-upgrade snapshot",
}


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


@click.command("upgrade rollback-plan", cls=Command, when_stopped=READ_ONLY_HINT)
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
      etcd-dr upgrade rollback-plan --to 3.5
    """
    target = None
    if to is not None:
        target = parse_upgrade_target(to, platform=get_platform(advice_platform(invocation.target())).advice).minor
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
