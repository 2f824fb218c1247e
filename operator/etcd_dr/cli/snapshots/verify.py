"""The `etcd-dr snapshot verify` command, which verifies stored snapshots, a file or a restore point.

The store tracks results per snapshot, so results for local files and restore points are not saved.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.error_reporting import exit_status_for_code
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Cell, Page, table
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.formatting import key_file_warning_page, result_cell
from etcd_dr.cli.snapshots.inspection import examine_file, examine_restore_point
from etcd_dr.cli.snapshots.selection import find_change_log, parse_choice, resolve_restore_point
from etcd_dr.cli.snapshots.status import print_file_status
from etcd_dr.commands import SnapshotVerifyCommand
from etcd_dr.documents.records import KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument, UnreadableEntryDocument
from etcd_dr.documents.verification import (
    ChangeLogVerificationDocument,
    SkippedVerificationDocument,
    SnapshotVerifyDocument,
    VerifiedSnapshotDocument,
)
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.external_backups.file_kind import InspectedFile
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.errors import Busy, MemberUnreachable, ProofFailed, UsageError
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot


def verify(invocation: Invocation, options: SnapshotVerifyCommand) -> int:
    if options.everything and options.selection.format_args():
        raise UsageError(
            "--all cannot be combined with a specific snapshot", next_step="Specify either --all or one snapshot."
        )
    argument = options.selection.snapshot
    if argument is not None and (os.sep in argument or Path(argument).is_file()):
        return _report_inspection(invocation, examine_file(invocation, Path(argument), full=True))
    selector = parse_choice(options.selection, default="latest")
    try:
        invocation.target_for_files()  # Prints the notes about the etcd connection.
    except MemberUnreachable as error:  # DNS discovery failed, but the store can still be verified.
        invocation.note(f"note: {error}")
    with (
        cancel_on_signals() as cancellation,
        open_cluster(invocation, invocation.context(cancellation, suppressed_events=("snapshot.verified",))) as access,
    ):
        ports = access.toolset.with_identities()
        rebuild_index(access.archive)
        catalog = read_catalog(access.archive)
        listed = catalog.all_snapshots if options.everything else ()
        restore_point = (
            None if listed else resolve_restore_point(invocation, access, catalog, selector, uses_content=False)
        )
        if restore_point is not None and restore_point.segments:
            return _report_inspection(invocation, examine_restore_point(access, restore_point, full=True))
        snapshots = listed if restore_point is None else (restore_point.snapshot,)
        highest = VerificationLevel.INTACT if ports.etcd is None else VerificationLevel.CONSISTENT
        up_to = VerificationLevel(options.level) if options.level else highest
        outcomes = [
            verify_snapshot(snapshot, up_to=up_to, dependencies=ports, record=options.record) for snapshot in snapshots
        ]
        if up_to is not VerificationLevel.STORED:
            outcomes = _verify_change_log(outcomes, catalog, find_change_log(invocation, access), ports)

    def page() -> Page:
        yield from _verification_page(invocation, outcomes)
        for entry in catalog.unreadable:
            yield f"unreadable: {entry.name}: {entry.reason}"

    def document() -> SnapshotVerifyDocument:
        return SnapshotVerifyDocument(
            cluster=catalog.cluster,
            verified=tuple(map(_outcome_document, outcomes)),
            unreadable=tuple(map(UnreadableEntryDocument.of, catalog.unreadable)),
        )

    invocation.print_result(document, page)
    if options.everything and catalog.unreadable:
        return ProofFailed.exit_status
    return _exit_status(outcomes, must_reach=options.level is not None)


def _outcome_document(outcome: VerifyOutcome) -> VerifiedSnapshotDocument:
    changes = None
    if outcome.changes is not None:
        changes = ChangeLogVerificationDocument(
            result=outcome.changes.result,
            detail=outcome.changes.detail,
            behind=outcome.changes.base_snapshot_id,
            changes=outcome.changes.changes,
        )
    return VerifiedSnapshotDocument(
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_damaged=outcome.is_damaged,
        proofs=tuple(map(VerificationDocument.of, outcome.verifications)),
        not_made=skipped_verification_documents(outcome),
        not_recorded=outcome.store_error_message,
        companions=outcome.companions.result if outcome.companions is not None else None,
        duration_seconds=outcome.duration_seconds,
        key_files=tuple(map(KeyFileCheckDocument.of, outcome.key_files)),
        changes=changes,
    )


def skipped_verification_documents(outcome: VerifyOutcome) -> tuple[SkippedVerificationDocument, ...]:
    return tuple(
        SkippedVerificationDocument(level=skipped.level, code=skipped.code, reason=skipped.reason)
        for skipped in outcome.skipped
    )


def _report_inspection(invocation: Invocation, inspected: InspectedFile) -> int:
    print_file_status(invocation, inspected)
    return 0 if inspected.examination.is_intact else ProofFailed.exit_status


def _verify_change_log(
    outcomes: Sequence[VerifyOutcome], catalog: Catalog, log: ChangeLog | None, ports: ConfiguredToolset
) -> list[VerifyOutcome]:
    if log is None or not log.spans:
        return list(outcomes)
    from etcd_dr.workflows.changes.build import restore_point_for, verify_changes  # Loads numpy.

    updated = []
    for outcome in outcomes:
        before = restore_point_for(outcome.snapshot, catalog, log)
        if (
            before is None
            or outcome.is_damaged
            or any(skipped.level is VerificationLevel.INTACT for skipped in outcome.skipped)
        ):
            updated.append(outcome)
            continue
        updated.append(replace(outcome, changes=verify_changes(outcome.snapshot, before, dependencies=ports)))
    return updated


def _exit_status(outcomes: Sequence[VerifyOutcome], *, must_reach: bool) -> int:
    """Return the exit status, which is 1 if a snapshot, its companion files or the change log is damaged.

    If `must_reach` is set, a skipped or inconclusive verification also results in a nonzero status.
    """
    if any(outcome.is_damaged or outcome.has_damaged_companions or outcome.has_wrong_changes for outcome in outcomes):
        return ProofFailed.exit_status
    if not must_reach:
        return 0
    for outcome in outcomes:
        if outcome.skipped:
            return exit_status_for_code(outcome.skipped[0].code)
        if any(verification.result is VerificationResult.INCONCLUSIVE for verification in outcome.verifications):
            return Busy.exit_status
    return 0


def _verification_page(invocation: Invocation, outcomes: Sequence[VerifyOutcome]) -> Page:
    if len(outcomes) == 1:
        [only] = outcomes
        elapsed = format_duration(timedelta(seconds=only.duration_seconds))
        yield f"checked snapshot {only.snapshot.id} (cluster {only.snapshot.summary.cluster}) in {elapsed}"
        yield table(("CHECK", "RESULT", "DETAIL"), verification_rows(only))
    else:
        yield table(("SNAPSHOT", "RESULT", "DETAIL"), map(_summary_row, outcomes))
        damaged = sum(outcome.is_damaged for outcome in outcomes)
        yield f"{format_count(len(outcomes), 'snapshot')} checked, {damaged or 'none'} damaged"
    yield from key_file_warning_page(invocation, outcomes[-1].key_files if outcomes else ())
    for reason in dict.fromkeys(outcome.store_error_message for outcome in outcomes if outcome.store_error_message):
        yield f"failed to record the result in the store: {reason}. Use --no-record to skip this step"


def verification_rows(outcome: VerifyOutcome) -> Iterator[tuple[Cell, ...]]:
    for verification in outcome.verifications:
        yield verification.level.value, result_cell(verification.result), verification.detail
    if outcome.companions is not None:
        yield "companion files", result_cell(outcome.companions.result), outcome.companions.detail
    if outcome.changes is not None:
        yield "change log", result_cell(outcome.changes.result), outcome.changes.detail
    for skipped in outcome.skipped:
        yield skipped.level.value, ("skipped", "doubtful"), skipped.reason


def _summary_row(outcome: VerifyOutcome) -> tuple[Cell, ...]:
    failed = next(
        (verification for verification in outcome.verifications if verification.result is VerificationResult.FAILED),
        None,
    )
    if failed is not None:
        return str(outcome.snapshot.id), ("DAMAGED", "bad"), f"{failed.level.value}: {failed.detail}"
    if outcome.has_damaged_companions and outcome.companions is not None:
        return str(outcome.snapshot.id), ("COMPANION FILES DAMAGED", "bad"), outcome.companions.detail
    if outcome.has_wrong_changes and outcome.changes is not None:
        return str(outcome.snapshot.id), ("CHANGE LOG INVALID", "bad"), outcome.changes.detail
    passed = [verification.level for verification in outcome.verifications if verification.passed]
    result = (max(passed, key=lambda level: level.rank).value, "good") if passed else ("not verified", "doubtful")
    inconclusive = [
        f"{verification.level.value}: {verification.detail}"
        for verification in outcome.verifications
        if not verification.passed
    ]
    skip_reasons = [f"{skipped.level.value} skipped: {skipped.reason}" for skipped in outcome.skipped]
    return str(outcome.snapshot.id), result, "; ".join([*inconclusive, *skip_reasons])
