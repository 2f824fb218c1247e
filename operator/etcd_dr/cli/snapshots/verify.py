"""The `etcd-dr snapshot verify` command, which verifies stored snapshots, a local file or a point in time.

Results for a file or a point in time are not recorded, because they do not verify a stored snapshot.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from etcd_dr.cli.cluster_access import open_place
from etcd_dr.cli.error_reporting import status_of_code
from etcd_dr.cli.output import Cell, Page, table
from etcd_dr.cli.process import stopped_by_signals
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.formatting import closed_page, result_word
from etcd_dr.cli.snapshots.inspection import examine_file, examine_restore_point
from etcd_dr.cli.snapshots.selection import choose_moment, find_log, parse_choice
from etcd_dr.cli.snapshots.status import answer
from etcd_dr.commands import SnapshotVerify
from etcd_dr.documents.records import KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument, UnreadableEntryDocument
from etcd_dr.documents.verification import (
    ChangeLogVerificationDocument,
    SkippedVerificationDocument,
    SnapshotVerifyDocument,
    VerifiedSnapshotDocument,
)
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.text import count, duration
from etcd_dr.domain.watched.file_kind import InspectedFile
from etcd_dr.errors import Busy, MemberUnreachable, ProofFailed, UsageError
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.index import renew_index
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot


def verify(invocation: Run, options: SnapshotVerify) -> int:
    if options.everything and options.meant.typed():
        raise UsageError(
            "--all cannot be combined with a specific snapshot", next_step="Specify either --all or one snapshot."
        )
    argument = options.meant.snapshot
    if argument is not None and (os.sep in argument or Path(argument).is_file()):
        return _answer_examined(invocation, examine_file(invocation, Path(argument), full=True))
    selector = parse_choice(options.meant, default="latest")
    try:
        invocation.target_for_files()  # Prints the notes about the etcd connection.
    except MemberUnreachable as error:  # DNS discovery failed, but the store can still be verified.
        invocation.note(f"note: {error}")
    with (
        stopped_by_signals() as cancellation,
        open_place(invocation, invocation.context(cancellation, said_in_answer=("snapshot.verified",))) as access,
    ):
        ports = access.ports.with_identities()
        renew_index(access.archive)
        catalogue = read_catalogue(access.archive)
        listed = catalogue.everything if options.everything else ()
        restore_point = None if listed else choose_moment(invocation, access, catalogue, selector, uses_content=False)
        if restore_point is not None and restore_point.segments:
            return _answer_examined(invocation, examine_restore_point(access, restore_point, full=True))
        snapshots = listed if restore_point is None else (restore_point.snapshot,)
        highest = ProofLevel.INTACT if ports.etcd is None else ProofLevel.CONSISTENT
        up_to = ProofLevel(options.level) if options.level else highest
        outcomes = [
            verify_snapshot(snapshot, up_to=up_to, ports=ports, record=options.record) for snapshot in snapshots
        ]
        if up_to is not ProofLevel.STORED:
            outcomes = _with_changes(outcomes, catalogue, find_log(invocation, access), ports)

    def page() -> Page:
        yield from _draw(invocation, outcomes)
        for entry in catalogue.unreadable:
            yield f"unreadable: {entry.name}: {entry.reason}"

    def document() -> SnapshotVerifyDocument:
        return SnapshotVerifyDocument(
            cluster=catalogue.cluster,
            verified=tuple(map(_outcome_document, outcomes)),
            unreadable=tuple(map(UnreadableEntryDocument.of, catalogue.unreadable)),
        )

    invocation.answer(document, page)
    if options.everything and catalogue.unreadable:
        return ProofFailed.exit_status
    return _status(outcomes, must_reach=options.level is not None)


def _outcome_document(outcome: VerifyOutcome) -> VerifiedSnapshotDocument:
    changes = None
    if outcome.changes is not None:
        changes = ChangeLogVerificationDocument(
            result=outcome.changes.result,
            detail=outcome.changes.detail,
            behind=outcome.changes.behind,
            changes=outcome.changes.changes,
        )
    return VerifiedSnapshotDocument(
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_damaged=outcome.is_damaged,
        proofs=tuple(map(VerificationDocument.of, outcome.proofs)),
        not_made=skipped_verification_documents(outcome),
        not_recorded=outcome.not_recorded,
        companions=outcome.companions.result if outcome.companions is not None else None,
        duration_seconds=outcome.duration_seconds,
        key_files=tuple(map(KeyFileCheckDocument.of, outcome.key_files)),
        changes=changes,
    )


def skipped_verification_documents(outcome: VerifyOutcome) -> tuple[SkippedVerificationDocument, ...]:
    return tuple(
        SkippedVerificationDocument(level=skipped.level, code=skipped.code, reason=skipped.reason)
        for skipped in outcome.not_made
    )


def _answer_examined(invocation: Run, inspected: InspectedFile) -> int:
    answer(invocation, inspected)
    return 0 if inspected.examination.is_intact else ProofFailed.exit_status


def _with_changes(
    outcomes: Sequence[VerifyOutcome], catalogue: Catalogue, log: ChangeLog | None, ports: ConfiguredToolset
) -> list[VerifyOutcome]:
    """Verify the changes that lead up to each readable snapshot, and return the updated outcomes."""
    if log is None or not log.spans:
        return list(outcomes)
    from etcd_dr.workflows.changes.build import changes_before, prove_changes  # Loads numpy.

    updated = []
    for outcome in outcomes:
        before = changes_before(outcome.snapshot, catalogue, log)
        if (
            before is None
            or outcome.is_damaged
            or any(skipped.level is ProofLevel.INTACT for skipped in outcome.not_made)
        ):
            updated.append(outcome)
            continue
        updated.append(replace(outcome, changes=prove_changes(outcome.snapshot, before, ports=ports)))
    return updated


def _status(outcomes: Sequence[VerifyOutcome], *, must_reach: bool) -> int:
    """Return the exit status, which is 1 if a snapshot, its companion files or the change log is damaged.

    If `must_reach` is set, a skipped or inconclusive verification also results in a nonzero status.
    """
    if any(outcome.is_damaged or outcome.has_damaged_companions or outcome.has_wrong_changes for outcome in outcomes):
        return ProofFailed.exit_status
    if not must_reach:
        return 0
    for outcome in outcomes:
        if outcome.not_made:
            return status_of_code(outcome.not_made[0].code)
        if any(verification.result is ProofResult.INCONCLUSIVE for verification in outcome.proofs):
            return Busy.exit_status
    return 0


def _draw(invocation: Run, outcomes: Sequence[VerifyOutcome]) -> Page:
    if len(outcomes) == 1:
        [only] = outcomes
        elapsed = duration(timedelta(seconds=only.duration_seconds))
        yield f"checked snapshot {only.snapshot.id} (cluster {only.snapshot.summary.cluster}) in {elapsed}"
        yield table(("CHECK", "RESULT", "DETAIL"), proof_rows(only))
    else:
        yield table(("SNAPSHOT", "RESULT", "DETAIL"), map(_row, outcomes))
        damaged = sum(outcome.is_damaged for outcome in outcomes)
        yield f"{count(len(outcomes), 'snapshot')} checked, {damaged or 'none'} damaged"
    yield from closed_page(invocation, outcomes[-1].key_files if outcomes else ())
    for reason in dict.fromkeys(outcome.not_recorded for outcome in outcomes if outcome.not_recorded):
        yield f"failed to record the result in the store: {reason}. Use --no-record to skip this step"


def proof_rows(outcome: VerifyOutcome) -> Iterator[tuple[Cell, ...]]:
    """Yield a (check, result, detail) row for each completed or skipped verification."""
    for verification in outcome.proofs:
        yield verification.level.value, result_word(verification.result), verification.detail
    if outcome.companions is not None:
        yield "companion files", result_word(outcome.companions.result), outcome.companions.detail
    if outcome.changes is not None:
        yield "change log", result_word(outcome.changes.result), outcome.changes.detail
    for skipped in outcome.not_made:
        yield skipped.level.value, ("skipped", "doubtful"), skipped.reason


def _row(outcome: VerifyOutcome) -> tuple[Cell, ...]:
    failed = next((verification for verification in outcome.proofs if verification.result is ProofResult.FAILED), None)
    if failed is not None:
        return str(outcome.snapshot.id), ("DAMAGED", "bad"), f"{failed.level.value}: {failed.detail}"
    if outcome.has_damaged_companions and outcome.companions is not None:
        return str(outcome.snapshot.id), ("COMPANION FILES DAMAGED", "bad"), outcome.companions.detail
    if outcome.has_wrong_changes and outcome.changes is not None:
        return str(outcome.snapshot.id), ("CHANGE LOG INVALID", "bad"), outcome.changes.detail
    passed = [verification.level for verification in outcome.proofs if verification.passed]
    result = (max(passed, key=lambda level: level.rank).value, "good") if passed else ("not verified", "doubtful")
    inconclusive = [
        f"{verification.level.value}: {verification.detail}"
        for verification in outcome.proofs
        if not verification.passed
    ]
    skip_reasons = [f"{skipped.level.value} skipped: {skipped.reason}" for skipped in outcome.not_made]
    return str(outcome.snapshot.id), result, "; ".join([*inconclusive, *skip_reasons])
