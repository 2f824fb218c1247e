"""The `etcd-dr snapshot verify` command, which verifies stored snapshots, a local file or a point in time.

Results for a file or a point in time are not recorded, because they do not verify a stored snapshot.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcd_dr.cli.output import Cell, Page, Table, Word, hint_block, status_of_code, table
from etcd_dr.cli.process import stopped_by_signals
from etcd_dr.cli.run import Run, open_place
from etcd_dr.cli.snapshots.formatting import closed_page, result_word
from etcd_dr.cli.snapshots.inspection import examine_file, examine_restore_point
from etcd_dr.cli.snapshots.selection import choose_moment, find_log, only_trusted, parse_choice, usable_catalogue
from etcd_dr.cli.snapshots.status import answer
from etcd_dr.commands import DrillRun, SnapshotVerify
from etcd_dr.documents.records import EnvironmentDifferenceDocument, KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument, UnreadableEntryDocument
from etcd_dr.documents.verification import (
    ChangeLogVerificationDocument,
    DrillCheckDocument,
    DrillListDocument,
    DrillRunDocument,
    ListedDrillDocument,
    SkippedVerificationDocument,
    SnapshotVerifyDocument,
    VerifiedSnapshotDocument,
)
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.choosing import MomentToDrill
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.proof import RECOVERY_PHASES, DrilledMoment, DrillRecord, Proof, ProofLevel, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, duration
from etcd_dr.domain.text import moment as moment_words
from etcd_dr.domain.timestamps import time_document
from etcd_dr.domain.watched.file_kind import InspectedFile
from etcd_dr.errors import Busy, MemberUnreachable, ProofFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.recovery import find_differences
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.index import renew_index
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot

if TYPE_CHECKING:
    from etcd_dr.workflows.snapshots.drill import DrillOutcome

CHECKED: dict[bool | None, Word] = {True: ("passed", "good"), False: ("FAILED", "bad"), None: ("skipped", "doubtful")}
"""The table cell for each result of a check against a temporary etcd member."""
SLOWER_THAN_OBJECTIVE = 2
"""The exit status of a drill that passed but exceeded the recovery time objective."""
Drill = tuple[Snapshot, Proof]
"""A snapshot and the result of its drill."""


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


def run_drill(invocation: Run, options: DrillRun) -> int:
    from etcd_dr.workflows.snapshots.drill import drill_restore  # Loads numpy.

    selector = parse_choice(options.meant, default=only_trusted(options.trust_unsigned, instead_of="latest-verified"))
    with stopped_by_signals() as cancellation, open_place(invocation, invocation.context(cancellation)) as access:
        target = access.target
        ports = ConfiguredToolset(
            target, access.context, access.archive, environ=invocation.environment
        ).with_identities()
        catalogue = usable_catalogue(access, options.trust_unsigned)
        selected = choose_moment(invocation, access, catalogue, selector)
        drill_point = None
        if selected.segments:
            drill_point = MomentToDrill.of(selected, read_change_log(access.archive), catalogue)
        outcome = drill_restore(
            selected.snapshot,
            ports=ports,
            settings=target.drill,
            objective=target.objectives.rto,
            moment=drill_point,
            record=options.record,
        )
        differences = find_differences(outcome.snapshot, target, access.archive)
    record = outcome.record
    verdict = "inconclusive: a comparison could not be performed"
    status = Busy.exit_status
    if outcome.is_restorable:
        verdict = f"restorable: restored with {record.restored_with}, started with etcd {record.started_with}"
        status = SLOWER_THAN_OBJECTIVE if record.meets_objective is False else 0
    elif outcome.proof.result is ProofResult.FAILED:
        verdict = hint("NOT RESTORABLE. Choose another snapshot:", ShellCommand("etcd-dr snapshot list"))
        status = ProofFailed.exit_status
    if outcome.failed_moment is not None:
        status = ProofFailed.exit_status

    def page() -> Page:
        snapshot = outcome.snapshot
        elapsed = duration(timedelta(seconds=outcome.duration_seconds))
        yield f"drill finished in {elapsed} (snapshot {snapshot.id}, cluster {snapshot.summary.cluster})"
        yield table(
            ("CHECK", "RESULT", "DETAIL"),
            ((check.name, CHECKED[check.passed], check.detail) for check in outcome.checks),
        )
        yield ["", table(("PHASE", "SECONDS", ""), _phase_rows(record))]
        yield _rto_words(record)
        yield hint_block(invocation.paste.completed(verdict), label="")
        if record.moment is not None:
            yield _moment_words(record.moment)
        for difference in difference_lines(differences):
            yield hint_block(invocation.paste.completed(difference), label="- ")
        yield from closed_page(invocation, outcome.key_files)
        if outcome.not_recorded:
            yield f"failed to record the result in the store: {outcome.not_recorded}. Use --no-record to skip this step"

    invocation.answer(lambda: _drill_run_document(outcome, differences), page)
    return status


def _drill_run_document(outcome: DrillOutcome, differences: Iterable[Difference]) -> DrillRunDocument:
    return DrillRunDocument(
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_restorable=outcome.is_restorable,
        meets_objective=outcome.record.meets_objective,
        checks=tuple(map(DrillCheckDocument.of, outcome.checks)),
        proof=VerificationDocument.of(outcome.proof),
        not_recorded=outcome.not_recorded,
        duration_seconds=outcome.duration_seconds,
        key_files=tuple(map(KeyFileCheckDocument.of, outcome.key_files)),
        differences=tuple(map(EnvironmentDifferenceDocument.of, differences)),
    )


def difference_lines(differences: Iterable[Difference]) -> Iterator[str]:
    """Yield a hint for each difference, with the steps to take before and after the recovery."""
    for difference in differences:
        before = f"Before the recovery: {difference.before}" if difference.before else None
        after = f"After the recovery: {difference.after}" if difference.after else None
        yield hint(difference.summary, before, after)


def _phase_rows(record: DrillRecord) -> Iterator[tuple[Cell, ...]]:
    """Yield each phase's name and duration, and mark the phases that a real recovery does not need."""
    for name, seconds in record.phases.items():
        yield name, f"{seconds:.1f}", "" if name in RECOVERY_PHASES else "drill only"


def _moment_words(restore_point: DrilledMoment) -> str:
    labels = {
        ProofResult.PASSED: "restorable",
        ProofResult.FAILED: "NOT RESTORABLE (only the base snapshot is restorable)",
        ProofResult.INCONCLUSIVE: "inconclusive",
    }
    description = (
        f"recovery to revision {restore_point.revision} ({count(restore_point.changes, 'change')} after the snapshot)"
    )
    if not restore_point.revision and restore_point.at is not None:
        # The change log could not be read up to the specified time, so the revision is unknown.
        description = f"recovery to {moment_words(restore_point.at)}"
    return f"{description}: {labels[restore_point.result]}: {restore_point.detail}"


def _rto_words(record: DrillRecord) -> str:
    if record.rto_seconds is None:
        return "RTO: not measured, because some phases were skipped"
    measured = (
        f"RTO: {record.rto_seconds:.1f} s from download to a running etcd, excluding manual steps and work on the nodes"
    )
    if record.objective_seconds is None:
        return measured
    comparison = "within" if record.meets_objective else "SLOWER than"
    return f"{measured} ({comparison} the objective of {record.objective_seconds:.0f} s)"


def list_drills(invocation: Run) -> None:
    with open_place(invocation) as access:
        catalogue = read_catalogue(access.archive)
    drills = catalogue.drills

    def page() -> Page:
        if drills:
            yield drill_table(drills)
        else:
            yield hint_block(
                invocation.paste.completed(
                    hint(
                        f"no drill has been run for cluster {catalogue.cluster} yet. To run a drill on the newest "
                        "snapshot:",
                        ShellCommand("etcd-dr drill run"),
                    )
                ),
                label="",
            )

    def document() -> DrillListDocument:
        listed = tuple(ListedDrillDocument.of(snapshot, verification) for snapshot, verification in drills)
        return DrillListDocument(cluster=catalogue.cluster, drills=listed)

    invocation.answer(document, page)


def drill_documents(drills: Sequence[Drill]) -> list[dict[str, Any]]:
    return [ListedDrillDocument.of(snapshot, verification).to_dict() for snapshot, verification in drills]


def drill_table(drills: Sequence[Drill]) -> Table:
    """Return a table of drills. To save space, details appear only for drills that did not pass."""
    headings = ("DRILLED", "SNAPSHOT", "RESULT", "RTO", "DETAIL")
    column_count = 4 if all(verification.passed for _, verification in drills) else 5
    return table(headings[:column_count], (_drill_row(*drill)[:column_count] for drill in drills))


def _drill_row(snapshot: Snapshot, verification: Proof) -> tuple[Cell, ...]:
    rto = verification.drill.rto_seconds if verification.drill is not None else None
    return (
        time_document(verification.at),
        str(snapshot.id),
        result_word(verification.result),
        "" if rto is None else f"{rto:.1f} s",
        "" if verification.passed else verification.detail,
    )
