"""The `etcd-dr upgrade check` command."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path

import click

from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.command import NAGIOS_UNKNOWN, Command
from etcd_dr.cli.health_output import complete_finding_hints, finding_block
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.local_source import is_local_source, open_local_source
from etcd_dr.cli.output import STATUS_STYLES, Cell, Page, hint_block, table
from etcd_dr.cli.parameters import PATH_TEXT, PositiveDuration, target_version_option
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.progress import NoProgress
from etcd_dr.cli.snapshots.copying import copy_between_stores, raise_if_copying_was_cancelled
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import parse_choice, read_trusted_catalog, resolve_snapshot
from etcd_dr.cli.stop_hints import LIST_SNAPSHOTS_HINT
from etcd_dr.cli.upgrades.inspection import open_and_inspect
from etcd_dr.documents.upgrades import UpgradeCheckDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.upgrade_facts import SETTINGS, MemberUpgradeFacts
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.releases import parse_upgrade_target
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.upgrades.report import UpgradeReport
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.platforms import advice_platform, platform_wiring
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.wiring.upgrades import read_directory
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.external_backups.unwrap import describe_database
from etcd_dr.workflows.upgrades.check import check_cluster, check_file, take_rollback_snapshot
from etcd_dr.workflows.upgrades.survey import member_from_snapshot, member_from_stored_snapshot

_READY_HINT = hint(
    "Upgrade one member, then check the status before you upgrade the next member:",
    ShellCommand("etcd-dr upgrade status"),
)
_UNPINNED_SNAPSHOT_HINT = hint(
    "No member was changed. If you used --pin-snapshot, a snapshot may have been saved but not pinned.",
    LIST_SNAPSHOTS_HINT,
)


@click.command("upgrade check", cls=Command, when_stopped=_UNPINNED_SNAPSHOT_HINT, failure_status=NAGIOS_UNKNOWN)
@target_version_option
@click.option(
    "--from", "from_", type=PATH_TEXT, metavar="SNAPSHOT", help="Check only this snapshot, file or data directory."
)
@click.option(
    "--pin-snapshot", "keep", is_flag=True, help="If the upgrade can proceed, take a snapshot and pin it for rollback."
)
@click.option(
    "--timeout",
    type=PositiveDuration(timedelta(hours=1)),
    metavar="TIME",
    default="20s",
    show_default=True,
    help="Timeout for inspecting the nodes.",
)
@pass_invocation
def check(invocation: Invocation, *, to: str, from_: str | None, keep: bool, timeout: timedelta) -> int:
    """Check for problems that would break an etcd upgrade.

    Inspects the members and their databases. If access to the nodes is configured, also inspects their logs and
    settings. Checks that could not be run are listed.

    Exit status: 0 if the cluster is ready, 1 if a problem should be fixed first, or 2 if the upgrade would fail. The
    status is 3 if an error occurred. It is also 3 if no blocking problem was found but some checks could not be run.

    Examples:
      # Check the cluster, then take and pin a snapshot for a rollback
      etcd-dr upgrade check --to 3.6 --pin-snapshot

      # Check only the latest snapshot
      etcd-dr upgrade check --to 3.6 --from latest
    """
    platform = get_platform(advice_platform(invocation.target(queries_members=from_ is None))).advice
    target_release = parse_upgrade_target(to, platform=platform)
    if from_ is not None and keep:
        raise UsageError(
            "taking a rollback snapshot requires a running cluster",
            subject="--pin-snapshot",
            next_step="Remove --from or --pin-snapshot.",
        )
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
                deadline=timeout.total_seconds(),
                dependencies=opened.toolset,
            )
            if keep and opened.access is not None:
                report = take_rollback_snapshot(
                    report,
                    dependencies=ConfiguredToolset(opened.target, context, opened.access.archive.without_copies),
                    taken_by=whoami(),
                    platform=platform_wiring(opened.target.platform).snapshot_api,
                    labels=opened.target.labels,
                )
                raise_if_copying_was_cancelled(copy_between_stores(invocation, opened.access))
        seconds = context.clock.monotonic() - started_at
    report = replace(report, findings=complete_finding_hints(invocation, report.findings), seconds=seconds)
    invocation.print_result(UpgradeCheckDocument.of(report), _check_page(invocation, report))
    return report.exit_status


def _inspect_offline_source(
    invocation: Invocation, source: str, stack: ExitStack, context: Context
) -> MemberUpgradeFacts:
    if is_local_source(invocation, source):
        return stack.enter_context(
            open_local_source(invocation, Path(source), partial(_inspect_file, context), context)
        )

    access = stack.enter_context(open_cluster(invocation, context, all_stores=True))
    snapshot = resolve_snapshot(
        invocation, read_trusted_catalog(access, None), parse_choice(RestorePointOptions(snapshot=source))
    )
    toolset = access.toolset
    archive = access.archive.with_context(replace(context, progress=NoProgress()))
    return member_from_stored_snapshot(snapshot, archive, scratch=toolset.scratch, decoder=toolset.decoder)


@contextmanager
def _inspect_file(context: Context, source: BackupSource) -> Iterator[MemberUpgradeFacts]:
    local = source.member.local if source.member is not None else None
    if local is not None and os.path.isdir(source.name):  # noqa: PTH112 - `snap/db` stands for the database alone.
        yield read_directory(Path(source.name), context, wal=str(local.wal_dir or ""))
    else:
        yield member_from_snapshot(describe_database(replace(source, member=None)).path, name=source.name)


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
