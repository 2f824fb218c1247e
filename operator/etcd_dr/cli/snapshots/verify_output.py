"""Converts verification results to tables, JSON documents and an exit status."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.cli.error_reporting import exit_status_for_code
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Cell, Page, hint_block, table
from etcd_dr.cli.snapshots.formatting import key_file_warning_page, result_cell
from etcd_dr.cli.snapshots.stores import failure_status
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.copy_commands import CopyProblemDocument
from etcd_dr.documents.records import KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument, UnreadableEntryDocument
from etcd_dr.documents.verification import (
    ChangeLogVerificationDocument,
    SkippedVerificationDocument,
    SnapshotVerifyDocument,
    StoreVerifyDocument,
    VerifiedSnapshotDocument,
)
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.errors import Busy, Failure, SnapshotNotFound, SnapshotVerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.copies.verify import StoreVerification
from etcd_dr.workflows.snapshots.verify import VerifyOutcome


def verification_status(outcomes: Sequence[VerifyOutcome], *, must_reach: bool) -> int:
    """Return the exit status, which is 1 if a snapshot, its control-plane files or the change log is damaged.

    Otherwise, it is the status of the first error that prevented a check. A missing identity and an incomplete
    comparison with the members count as errors only if `must_reach` is set.
    """
    if any(
        outcome.is_damaged or outcome.has_damaged_control_plane_files or outcome.has_wrong_changes
        for outcome in outcomes
    ):
        return SnapshotVerificationFailed.exit_status
    if obstacles := _obstacles(outcomes):
        return exit_status_for_code(obstacles[0].code)
    if not must_reach:
        return 0
    for outcome in outcomes:
        if outcome.skipped:
            return exit_status_for_code(outcome.skipped[0].code)
        if any(verification.result is VerificationResult.INCONCLUSIVE for verification in outcome.verifications):
            return Busy.exit_status
    return 0


def stores_status(stores: Sequence[StoreVerification], *, must_reach: bool) -> int:
    if any(store.has_damage or store.repair_problems for store in stores):
        return SnapshotVerificationFailed.exit_status
    outcomes = [outcome for store in stores for outcome in store.outcomes.values()]
    failures = [store.failure for store in stores if store.failure is not None]
    status = verification_status(outcomes, must_reach=must_reach) or failure_status(failures)
    return status or (0 if outcomes else SnapshotNotFound.exit_status)


def _obstacles(outcomes: Sequence[VerifyOutcome]) -> list[Failure]:
    """Return the errors that prevented checks. Damage is excluded, because it can look like a wrong key."""
    return [outcome.obstacle for outcome in outcomes if outcome.obstacle is not None and not outcome.is_damaged]


def catalog_document(catalog: Catalog, outcomes: Sequence[VerifyOutcome]) -> SnapshotVerifyDocument:
    return SnapshotVerifyDocument(
        cluster=catalog.cluster,
        verified=tuple(map(_outcome_document, outcomes)),
        unreadable=tuple(map(UnreadableEntryDocument.of, catalog.unreadable)),
    )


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
        verifications=tuple(map(VerificationDocument.of, outcome.verifications)),
        not_made=skipped_verification_documents(outcome),
        not_recorded=outcome.store_error_message,
        control_plane_files=outcome.control_plane_files.result if outcome.control_plane_files is not None else None,
        duration_seconds=outcome.duration_seconds,
        key_files=tuple(map(KeyFileCheckDocument.of, outcome.key_files)),
        changes=changes,
        error=FailureDocument.of(outcome.obstacle) if outcome.obstacle is not None else None,
    )


def skipped_verification_documents(outcome: VerifyOutcome) -> tuple[SkippedVerificationDocument, ...]:
    return tuple(
        SkippedVerificationDocument(level=skipped.level, code=skipped.code, reason=skipped.reason)
        for skipped in outcome.skipped
    )


def catalog_page(invocation: Invocation, catalog: Catalog, outcomes: Sequence[VerifyOutcome]) -> Page:
    yield from _verification_page(invocation, outcomes)
    for entry in catalog.unreadable:
        yield f"unreadable: {entry.name}: {entry.reason}"


def _verification_page(invocation: Invocation, outcomes: Sequence[VerifyOutcome]) -> Page:
    obstacles = _obstacles(outcomes)
    if len(outcomes) == 1:
        [only] = outcomes
        elapsed = format_duration(only.duration_seconds)
        yield f"checked snapshot {only.snapshot.id} (cluster {only.snapshot.summary.cluster}) in {elapsed}"
        yield table(("CHECK", "RESULT", "DETAIL"), verification_rows(only))
    else:
        yield table(("SNAPSHOT", "RESULT", "DETAIL"), map(_summary_row, outcomes))
        damaged = sum(outcome.is_damaged for outcome in outcomes)
        if checked := len(outcomes) - len(obstacles):
            yield f"{format_count(checked, 'snapshot')} checked, {damaged or 'none'} damaged"
    if obstacles:
        yield f"FAILED: {format_count(len(obstacles), 'snapshot')} could not be fully verified", "bad"
    for next_step in {obstacle.code: obstacle.next_step for obstacle in obstacles}.values():
        yield hint_block(invocation.hints.complete(next_step))
    manifests = (outcome.snapshot.manifest for outcome in reversed(outcomes) if not outcome.is_damaged)
    yield from key_file_warning_page(invocation, outcomes[-1].key_files if outcomes else (), others=manifests)
    for reason in dict.fromkeys(outcome.store_error_message for outcome in outcomes if outcome.store_error_message):
        yield f"failed to record the result in the store: {reason}. Use --no-record to skip this step"


def verification_rows(outcome: VerifyOutcome) -> Iterator[tuple[Cell, ...]]:
    for verification in outcome.verifications:
        yield verification.level.value, result_cell(verification.result), verification.detail
    if outcome.control_plane_files is not None:
        yield "control-plane files", result_cell(outcome.control_plane_files.result), outcome.control_plane_files.detail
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
    if outcome.has_damaged_control_plane_files and outcome.control_plane_files is not None:
        return str(outcome.snapshot.id), ("CONTROL-PLANE FILES DAMAGED", "bad"), outcome.control_plane_files.detail
    if outcome.has_wrong_changes and outcome.changes is not None:
        return str(outcome.snapshot.id), ("CHANGE LOG INVALID", "bad"), outcome.changes.detail
    if outcome.obstacle is not None:
        return str(outcome.snapshot.id), ("NOT VERIFIED", "bad"), outcome.obstacle.message
    passed = [verification.level for verification in outcome.verifications if verification.passed]
    result = (max(passed, key=lambda level: level.rank).value, "good")
    inconclusive = [
        f"{verification.level.value}: {verification.detail}"
        for verification in outcome.verifications
        if not verification.passed
    ]
    skip_reasons = [f"{skipped.level.value} skipped: {skipped.reason}" for skipped in outcome.skipped]
    return str(outcome.snapshot.id), result, "; ".join([*inconclusive, *skip_reasons])


def stores_document(stores: Sequence[StoreVerification], snapshots: Sequence[Snapshot]) -> SnapshotVerifyDocument:
    worst = []  # A script that reads only `verified` must see the damage in any store.
    for name in (snapshot.summary.id for snapshot in snapshots):
        results = [store.outcomes[name] for store in stores if name in store.outcomes]
        if results:
            worst.append(max(results, key=_severity))
    return SnapshotVerifyDocument(
        cluster=stores[0].archive.cluster,
        verified=tuple(map(_outcome_document, worst)),
        unreadable=tuple(UnreadableEntryDocument.of(entry) for store in stores for entry in store.unreadable),
        stores=tuple(map(_store_document, stores)),
    )


def _severity(outcome: VerifyOutcome) -> tuple[bool, bool, bool]:
    return outcome.is_damaged, outcome.has_damaged_control_plane_files, outcome.obstacle is not None


def _store_document(store: StoreVerification) -> StoreVerifyDocument:
    return StoreVerifyDocument(
        store=store.archive.name,
        verified=tuple(map(_outcome_document, store.outcomes.values())),
        absent=store.absent,
        unreadable=tuple(map(UnreadableEntryDocument.of, store.unreadable)),
        problems=tuple(
            CopyProblemDocument(item=problem.item, error=FailureDocument.of(Failure.of(problem.error)))
            for problem in (*store.damaged_segments.values(), *store.repair_problems)
        ),
        repaired=store.repaired,
        error=FailureDocument.of(store.failure) if store.failure is not None else None,
    )


def stores_page(invocation: Invocation, stores: Sequence[StoreVerification], *, repair_selection: str | None) -> Page:
    """Yield each store's results. If a store is damaged and `repair_selection` is set, suggest repairing it."""
    for index, store in enumerate(stores):
        if index:
            yield ""
        yield f"store {store.archive.name}:"
        yield from _store_page(invocation, store)
    if repair_selection is not None and any(store.has_damage for store in stores):
        command = ShellCommand(f"etcd-dr snapshot verify --repair {repair_selection}")
        yield ""
        yield hint_block(invocation.hints.complete(hint("Replace the damaged objects from another store:", command)))


def _store_page(invocation: Invocation, store: StoreVerification) -> Page:
    for path in store.repaired:
        yield f"repaired: {path}"
    if store.outcomes:
        yield from _verification_page(
            invocation, sorted(store.outcomes.values(), key=lambda outcome: outcome.snapshot.order)
        )
    if store.absent:
        absent = f"snapshot {store.absent[0]}" if len(store.absent) == 1 else f"{len(store.absent)} snapshots"
        yield f"not in this store: {absent}"
    for entry in store.unreadable:
        yield f"unreadable: {entry.name}: {entry.reason}"
    for problem in store.damaged_segments.values():
        yield f"DAMAGED: {problem.item}: {problem.error.message}", "bad"
    for problem in store.repair_problems:
        yield f"cannot repair {problem.item}: {problem.error.message}", "bad"
    if store.repair_problems and (next_step := store.repair_problems[0].error.next_step):
        yield hint_block(invocation.hints.complete(next_step))
    if store.failure is not None:
        yield f"FAILED: {store.failure.message}", "bad"
        if store.failure.next_step:
            yield hint_block(invocation.hints.complete(store.failure.next_step))
