"""The `etcd-dr drill` commands, which test a recovery on a temporary etcd member and list earlier drills."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING

import click

from etcd_dr.cli.backup_argument import is_backup_path
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Cell, Page, StyledText, Table, hint_block, table
from etcd_dr.cli.parameters import trust_unsigned_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.formatting import key_file_warning_page, result_cell
from etcd_dr.cli.snapshots.parameters import RestorePointOptions, restore_point_or_path_options
from etcd_dr.cli.snapshots.reprovision_status import reprovision_headline, reprovision_reasons
from etcd_dr.cli.snapshots.selection import default_selector, parse_choice, read_trusted_catalog, resolve_restore_point
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.records import EnvironmentDifferenceDocument, KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.reprovision import ReprovisionStatusDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.documents.verification import DrillCheckDocument, DrillListDocument, DrillRunDocument, ListedDrillDocument
from etcd_dr.domain.changes.selection import DrillRestorePoint
from etcd_dr.domain.members import v2_keys
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.readiness.reprovision import ReprovisionStatus, evaluate_reprovision, without_usable_snapshot
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.selection import Latest, Selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    RECOVERY_PHASES,
    DrillRecord,
    PointInTimeDrillResult,
    Verification,
    VerificationResult,
)
from etcd_dr.domain.text import format_count, format_duration, format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import Busy, SnapshotVerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery import find_differences
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.readiness.settings import remote_stores
from etcd_dr.workflows.snapshots.catalog import read_catalog

if TYPE_CHECKING:
    from etcd_dr.workflows.snapshots.drill import DrillOutcome


CHECK_RESULT_CELLS: dict[bool | None, StyledText] = {
    True: ("passed", "good"),
    False: ("FAILED", "bad"),
    None: ("skipped", "doubtful"),
}
SLOWER_THAN_OBJECTIVE = 2
"""The exit status of a drill that passed but exceeded the recovery time objective."""
SnapshotDrill = tuple[Snapshot, Verification]


@click.command("drill run", cls=Command)
@restore_point_or_path_options
@click.option(
    "--record/--no-record", "should_record", default=True, show_default=True, help="Save the result in the store."
)
@trust_unsigned_option
@pass_invocation
def run_drill(
    invocation: Invocation, *, selection: RestorePointOptions, should_record: bool, trust_unsigned: tuple[str, ...]
) -> int:
    """Restore a snapshot to a temporary etcd instance.

    Downloads and verifies the snapshot, and restores it to a temporary directory. Then starts etcd on the loopback
    interface and compares its data with the snapshot. The default is the latest verified snapshot. If you specify a
    point in time between two snapshots, the earlier snapshot is tested first. A path requires no store, and its result is
    not saved.

    Exit status: 1 if the snapshot is not restorable, 2 if it is restorable but the restore exceeded `objectives.rto`,
    or 75 if the restored data could not be fully compared.

    Examples:
      # Test the latest verified snapshot
      etcd-dr drill run --identity etcd-dr.key

      # Test a file that etcdctl has saved
      etcd-dr drill run /var/backups/snapshot.db

      # Test a point-in-time recovery without saving the result
      etcd-dr drill run --at 10m --no-record
    """
    from etcd_dr.workflows.snapshots.drill import drill_restore  # Loads numpy.

    with cancel_on_signals() as cancellation, ExitStack() as stack:
        access, selector = _open_source(invocation, selection, trust_unsigned, invocation.context(cancellation), stack)
        target = access.target
        ports = ConfiguredToolset(
            target, access.context, access.archive, environ=invocation.environment
        ).with_identities()
        catalog = read_trusted_catalog(access, trust_unsigned)
        selected = resolve_restore_point(invocation, access, catalog, selector)
        drill_point = None
        if selected.segments:
            drill_point = DrillRestorePoint.of(selected, read_change_log(access.archive), catalog)
        outcome = drill_restore(
            selected.snapshot,
            dependencies=ports,
            settings=target.drill,
            objective=target.objectives.rto,
            restore_point=drill_point,
            record=should_record and not access.archive.is_temporary,
            has_other_stores=bool(target.unselected_stores),
            node_files=platform_wiring(target.platform).read_api_files(target, access.context),
        )
        differences = find_differences(outcome.snapshot, target, access.archive)
    record = outcome.record
    verdict = "inconclusive: a comparison could not be performed"
    status = Busy.exit_status
    if outcome.is_restorable:
        verdict = f"restorable: restored with {record.restored_with}, started with etcd {record.started_with}"
        status = SLOWER_THAN_OBJECTIVE if record.meets_objective is False else 0
    elif outcome.verification.result is VerificationResult.FAILED:
        verdict = hint("NOT RESTORABLE. Choose another snapshot:", ShellCommand("etcd-dr snapshot list"))
        status = SnapshotVerificationFailed.exit_status
    if outcome.failed_restore_point is not None:
        status = SnapshotVerificationFailed.exit_status
    if outcome.is_restorable:
        reprovision = evaluate_reprovision(outcome.snapshot, catalog.snapshots, remote_stores=remote_stores(target))
    else:
        reprovision = without_usable_snapshot(is_certain=outcome.verification.result is VerificationResult.FAILED)

    def page() -> Page:
        snapshot = outcome.snapshot
        elapsed = format_duration(outcome.duration_seconds)
        yield f"drill finished in {elapsed} (snapshot {snapshot.id}, cluster {snapshot.summary.cluster})"
        yield table(
            ("CHECK", "RESULT", "DETAIL"),
            ((check.name, CHECK_RESULT_CELLS[check.passed], check.detail) for check in outcome.checks),
        )
        yield ["", table(("PHASE", "SECONDS", ""), _phase_rows(record))]
        yield _describe_rto(record)
        yield hint_block(invocation.hints.complete(verdict), label="")
        if outcome.snapshot.manifest.has_v2_keys:
            yield hint_block(hint(f"{v2_keys.NOT_COVERED}.", v2_keys.MIGRATION_HINT), label="warning: ")
        if record.restore_point is not None:
            yield _describe_drilled_restore_point(record.restore_point)
        for difference in difference_lines(differences):
            yield hint_block(invocation.hints.complete(difference), label="- ")
        manifests = (other.manifest for other in (snapshot, *reversed(catalog.snapshots)) if other.is_verified)
        yield from key_file_warning_page(invocation, outcome.key_files, others=manifests)
        if outcome.is_restorable and not access.archive.is_temporary:
            yield from reprovision_headline(reprovision)
            yield from reprovision_reasons(invocation, reprovision)
        if outcome.store_error_message:
            yield (
                f"failed to record the result in the store: {outcome.store_error_message}. Use --no-record to skip "
                "this step"
            )

    invocation.print_result(_drill_run_document(outcome, differences, reprovision), page())
    return status


def _open_source(
    invocation: Invocation, selection: RestorePointOptions, trusted: Sequence[str], context: Context, cleanup: ExitStack
) -> tuple[ClusterAccess, Selector]:
    if selection.snapshot is not None and is_backup_path(invocation, selection.snapshot):
        from etcd_dr.cli.temporary_import import open_backup_as_store  # Loads the readers for archives and the WAL.

        selection.reject_restore_point()
        return open_backup_as_store(invocation, selection.snapshot, context, cleanup), Latest(verified=False)
    selector = parse_choice(selection, default=default_selector(trusted, fallback="latest-verified"))
    return cleanup.enter_context(open_cluster(invocation, context, all_stores=True)), selector


def _drill_run_document(
    outcome: DrillOutcome, differences: Iterable[EnvironmentDifference], reprovision: ReprovisionStatus
) -> DrillRunDocument:
    return DrillRunDocument(
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_restorable=outcome.is_restorable,
        meets_objective=outcome.record.meets_objective,
        checks=tuple(map(DrillCheckDocument.of, outcome.checks)),
        verification=VerificationDocument.of(outcome.verification),
        not_recorded=outcome.store_error_message,
        duration_seconds=outcome.duration_seconds,
        key_files=tuple(map(KeyFileCheckDocument.of, outcome.key_files)),
        differences=tuple(map(EnvironmentDifferenceDocument.of, differences)),
        reprovision=ReprovisionStatusDocument.of(reprovision),
    )


def difference_lines(differences: Iterable[EnvironmentDifference]) -> Iterator[str]:
    for difference in differences:
        before = f"Before the recovery: {difference.before}" if difference.before else None
        after = f"After the recovery: {difference.after}" if difference.after else None
        yield hint(difference.summary, before, after)


def _phase_rows(record: DrillRecord) -> Iterator[tuple[Cell, ...]]:
    for name, seconds in record.phases.items():
        yield name, f"{seconds:.1f}", "" if name in RECOVERY_PHASES else "drill only"


def _describe_drilled_restore_point(restore_point: PointInTimeDrillResult) -> str:
    labels = {
        VerificationResult.PASSED: "restorable",
        VerificationResult.FAILED: "NOT RESTORABLE (only the base snapshot is restorable)",
        VerificationResult.INCONCLUSIVE: "inconclusive",
    }
    description = (
        f"recovery to revision {restore_point.revision} ({format_count(restore_point.changes, 'change')} after the "
        "snapshot)"
    )
    if not restore_point.revision and restore_point.at is not None:
        # The change log could not be read up to the specified time, so the revision is unknown.
        description = f"recovery to {format_timestamp(restore_point.at)}"
    return f"{description}: {labels[restore_point.result]}: {restore_point.detail}"


def _describe_rto(record: DrillRecord) -> str:
    if record.rto_seconds is None:
        return "RTO: not measured, because some phases were skipped"
    measured = (
        f"RTO: {record.rto_seconds:.1f} s from download to a running etcd, excluding manual steps and work on the nodes"
    )
    if record.objective_seconds is None:
        return measured
    comparison = "within" if record.meets_objective else "SLOWER than"
    return f"{measured} ({comparison} the objective of {record.objective_seconds:.0f} s)"


@click.command("drill list", cls=Command, when_stopped=READ_ONLY_HINT)
@pass_invocation
def list_drills(invocation: Invocation) -> None:
    """List the drill results in the store, newest first.

    Only the latest drill of each snapshot is listed.

    Examples:
      # List the drill results
      etcd-dr drill list
    """
    with open_cluster(invocation, all_stores=True) as access:
        catalog = read_catalog(access.archive)
    drills = tuple(ListedDrillDocument.of(snapshot, verification) for snapshot, verification in catalog.drills)
    invocation.print_result(DrillListDocument(cluster=catalog.cluster, drills=drills), _list_page(invocation, catalog))


def _list_page(invocation: Invocation, catalog: Catalog) -> Page:
    if catalog.drills:
        yield drill_table(catalog.drills)
        return
    advice = hint(
        f"no drill has been run for cluster {catalog.cluster} yet. To run a drill on the newest snapshot:",
        ShellCommand("etcd-dr drill run"),
    )
    yield hint_block(invocation.hints.complete(advice), label="")


def drill_table(drills: Sequence[SnapshotDrill]) -> Table:
    headings = ("TESTED AT", "SNAPSHOT", "RESULT", "RTO", "DETAIL")
    column_count = 4 if all(verification.passed for _, verification in drills) else 5
    return table(headings[:column_count], (_drill_row(*drill)[:column_count] for drill in drills))


def _drill_row(snapshot: Snapshot, verification: Verification) -> tuple[Cell, ...]:
    rto = verification.drill.rto_seconds if verification.drill is not None else None
    return (
        format_rfc3339(verification.at),
        str(snapshot.id),
        result_cell(verification.result),
        "" if rto is None else f"{rto:.1f} s",
        "" if verification.passed else verification.detail,
    )
