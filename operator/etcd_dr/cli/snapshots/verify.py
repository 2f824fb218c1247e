"""`etcd-dr snapshot verify` and `etcd-dr drill`: prove a stored snapshot again, and rehearse a recovery.

`verify` and `snapshot status` also examine a database by itself: a file in any envelope, or any moment. One between two
snapshots is built for it and removed again. What was found of it is no proof of the snapshot that it begins with, and is
recorded nowhere.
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
from etcd_dr.cli.run import Place, Run, open_place
from etcd_dr.cli.snapshots.show import (
    choose_moment,
    closed_page,
    find_log,
    only_trusted,
    parse_choice,
    result_word,
    usable_catalogue,
)
from etcd_dr.cli.snapshots.status import answer
from etcd_dr.commands import DrillRun, Meant, SnapshotVerify
from etcd_dr.config import Target
from etcd_dr.domain.documents import as_document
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
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.index import renew_index
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot
from etcd_dr.workflows.watched.unwrap import inspect_file

if TYPE_CHECKING:
    from etcd_dr.domain.changes.change_log import ChangeLog, Moment

CHECKED: dict[bool | None, Word] = {True: ("passed", "good"), False: ("FAILED", "bad"), None: ("skipped", "doubtful")}
"""What is said of a check that was made of a throw-away etcd."""
SLOWER_THAN_OBJECTIVE = 2
"""The exit status of a drill that passed and was slower than its objective."""
Drill = tuple[Snapshot, Proof]
"""A snapshot and the drill of it."""


def examine_file(run: Run, file: Path, *, full: bool) -> InspectedFile:
    """Examine a file in any envelope. `full`: with the trailer's digest and HashKV."""
    with stopped_by_signals() as switch:
        ports = ConfiguredToolset(Target(encryption=run.encryption()), run.context(switch)).with_identities()
        return inspect_file(file, ports=ports, with_hash_kv=full, with_usage=full or None, check_trailer=full or None)


def examine_moment(run: Run, meant: Meant, *, full: bool) -> InspectedFile:
    """Examine the database of a moment likewise; it is called after the snapshot that it begins with, and its revision."""
    selector = parse_choice(meant)
    with stopped_by_signals() as switch, open_place(run, run.context(switch)) as place:
        moment = choose_moment(run, place, read_catalogue(place.archive), selector)
        return _examine_built(place, moment, full=full)


def _examine_built(place: Place, moment: Moment, *, full: bool) -> InspectedFile:
    from etcd_dr.workflows.changes.build import open_moment

    ports = place.ports.with_identities()
    with open_moment(moment, ports=ports) as built:
        found = inspect_file(
            built.path, ports=ports, with_hash_kv=full, with_usage=full or None, check_trailer=full or None
        )
    behind = f" and {count(built.changes, 'later change')}" if built.changes else ""
    return replace(found, path=Path(f"{moment.snapshot.id}{behind}"))


def verify(run: Run, options: SnapshotVerify) -> int:
    if options.everything and options.meant.typed():
        raise UsageError(
            "--all cannot be combined with a specific snapshot", next_step="Specify either --all or one snapshot."
        )
    named = options.meant.snapshot
    if named is not None and (os.sep in named or Path(named).is_file()):
        return _answer_examined(run, examine_file(run, Path(named), full=True))
    selector = parse_choice(options.meant, default="latest")
    try:
        run.target_for_files()  # notes how the members are reached
    except MemberUnreachable as error:  # DNS knows them, and does not answer: the store has the rest
        run.note(f"note: {error}")
    with (
        stopped_by_signals() as switch,
        open_place(run, run.context(switch, said_in_answer=("snapshot.verified",))) as place,
    ):
        ports = place.ports.with_identities()
        renew_index(place.archive)
        catalogue = read_catalogue(place.archive)
        listed = catalogue.everything if options.everything else ()
        moment = None if listed else choose_moment(run, place, catalogue, selector, uses_content=False)
        if moment is not None and moment.segments:
            return _answer_examined(run, _examine_built(place, moment, full=True))
        chosen = listed if moment is None else (moment.snapshot,)
        highest = ProofLevel.INTACT if ports.etcd is None else ProofLevel.CONSISTENT
        up_to = ProofLevel(options.level) if options.level else highest
        outcomes = [verify_snapshot(each, up_to=up_to, ports=ports, record=options.record) for each in chosen]
        if up_to is not ProofLevel.STORED:
            outcomes = _with_changes(outcomes, catalogue, find_log(run, place), ports)

    def page() -> Page:
        yield from _draw(run, outcomes)
        for entry in catalogue.unreadable:
            yield f"unreadable: {entry.name}: {entry.reason}"

    document = {"cluster": catalogue.cluster, "verified": outcomes, "unreadable": catalogue.unreadable}
    run.answer(as_document(document), page)
    if options.everything and catalogue.unreadable:
        return ProofFailed.exit_status
    return _status(outcomes, must_reach=options.level is not None)


def _answer_examined(run: Run, inspected: InspectedFile) -> int:
    answer(run, inspected)
    return 0 if inspected.examination.is_intact else ProofFailed.exit_status


def _with_changes(
    outcomes: Sequence[VerifyOutcome], catalogue: Catalogue, log: ChangeLog | None, ports: ConfiguredToolset
) -> list[VerifyOutcome]:
    """Prove the log of changes that leads to each snapshot that could be opened."""
    if log is None or not log.spans:
        return list(outcomes)
    from etcd_dr.workflows.changes.build import changes_before, prove_changes

    answers = []
    for outcome in outcomes:
        before = changes_before(outcome.snapshot, catalogue, log)
        if before is None or outcome.is_damaged or any(each.level is ProofLevel.INTACT for each in outcome.not_made):
            answers.append(outcome)
            continue
        answers.append(replace(outcome, changes=prove_changes(outcome.snapshot, before, ports=ports)))
    return answers


def _status(outcomes: Sequence[VerifyOutcome], *, must_reach: bool) -> int:
    """Return 1 for damage, also of the log of changes, else why a level that was asked for by name was not reached, else 0."""
    if any(each.is_damaged or each.has_damaged_companions or each.has_wrong_changes for each in outcomes):
        return ProofFailed.exit_status
    for outcome in outcomes if must_reach else ():
        for missing in outcome.not_made:
            return status_of_code(missing.code)
        if any(proof.result is ProofResult.INCONCLUSIVE for proof in outcome.proofs):
            return Busy.exit_status
    return 0


def _draw(run: Run, outcomes: Sequence[VerifyOutcome]) -> Page:
    if len(outcomes) == 1:
        [only] = outcomes
        took = duration(timedelta(seconds=only.duration_seconds))
        yield f"checked snapshot {only.snapshot.id} (cluster {only.snapshot.summary.cluster}) in {took}"
        yield table(("CHECK", "RESULT", "DETAIL"), proof_rows(only))
    else:
        yield table(("SNAPSHOT", "RESULT", "DETAIL"), map(_row, outcomes))
        damaged = sum(outcome.is_damaged for outcome in outcomes)
        yield f"{count(len(outcomes), 'snapshot')} checked, {damaged or 'none'} damaged"
    yield from closed_page(run, outcomes[-1].key_files if outcomes else ())
    for refused in dict.fromkeys(outcome.not_recorded for outcome in outcomes if outcome.not_recorded):
        yield f"failed to record the result in the store: {refused}. Use --no-record to skip this step"


def proof_rows(outcome: VerifyOutcome) -> Iterator[tuple[Cell, ...]]:
    """Yield each proof, and each that could not be made, with its result and its detail."""
    for proof in outcome.proofs:
        yield proof.level.value, result_word(proof.result), proof.detail
    if outcome.companions is not None:
        yield "companion files", result_word(outcome.companions.result), outcome.companions.detail
    if outcome.changes is not None:
        yield "change log", result_word(outcome.changes.result), outcome.changes.detail
    for missing in outcome.not_made:
        yield missing.level.value, ("skipped", "doubtful"), missing.reason


def _row(outcome: VerifyOutcome) -> tuple[Cell, ...]:
    failed = next((proof for proof in outcome.proofs if proof.result is ProofResult.FAILED), None)
    if failed is not None:
        return str(outcome.snapshot.id), ("DAMAGED", "bad"), f"{failed.level.value}: {failed.detail}"
    if outcome.has_damaged_companions and outcome.companions is not None:
        return str(outcome.snapshot.id), ("COMPANION FILES DAMAGED", "bad"), outcome.companions.detail
    if outcome.has_wrong_changes and outcome.changes is not None:
        return str(outcome.snapshot.id), ("CHANGE LOG INVALID", "bad"), outcome.changes.detail
    passed = [proof.level for proof in outcome.proofs if proof.passed]
    found = (max(passed, key=lambda level: level.rank).value, "good") if passed else ("not verified", "doubtful")
    unsure = [f"{each.level.value}: {each.detail}" for each in outcome.proofs if not each.passed]
    not_made = [f"{each.level.value} skipped: {each.reason}" for each in outcome.not_made]
    return str(outcome.snapshot.id), found, "; ".join([*unsure, *not_made])


def run_drill(run: Run, options: DrillRun) -> int:
    from etcd_dr.domain.changes.choosing import MomentToDrill
    from etcd_dr.wiring.recovery import find_differences
    from etcd_dr.workflows.snapshots.drill import drill_restore

    selector = parse_choice(options.meant, default=only_trusted(options.trust_unsigned, instead_of="latest-verified"))
    with stopped_by_signals() as switch, open_place(run, run.context(switch)) as place:
        target = place.target
        ports = ConfiguredToolset(target, place.context, place.archive, environ=run.environment).with_identities()
        catalogue = usable_catalogue(place, options.trust_unsigned)
        meant = choose_moment(run, place, catalogue, selector)
        moment = None
        if meant.segments:
            moment = MomentToDrill.of(meant, read_change_log(place.archive), catalogue)
        outcome = drill_restore(
            meant.snapshot,
            ports=ports,
            settings=target.drill,
            objective=target.objectives.rto,
            moment=moment,
            record=options.record,
        )
        differences = find_differences(outcome.snapshot, target, place.archive)
    drilled = outcome.record
    verdict = "inconclusive: a comparison could not be performed"
    status = Busy.exit_status
    if outcome.is_restorable:
        verdict = f"restorable: restored with {drilled.restored_with}, started with etcd {drilled.started_with}"
        status = SLOWER_THAN_OBJECTIVE if drilled.meets_objective is False else 0
    elif outcome.proof.result is ProofResult.FAILED:
        verdict = hint("NOT RESTORABLE. Choose another snapshot:", ShellCommand("etcd-dr snapshot list"))
        status = ProofFailed.exit_status
    if outcome.failed_moment is not None:
        status = ProofFailed.exit_status

    def page() -> Page:
        took = duration(timedelta(seconds=outcome.duration_seconds))
        yield f"drill finished in {took} (snapshot {outcome.snapshot.id}, cluster {outcome.snapshot.summary.cluster})"
        yield table(
            ("CHECK", "RESULT", "DETAIL"), ((each.name, CHECKED[each.passed], each.detail) for each in outcome.checks)
        )
        yield ["", table(("PHASE", "SECONDS", ""), _phase_rows(drilled))]
        yield _rto_words(drilled)
        yield hint_block(run.paste.completed(verdict), label="")
        if drilled.moment is not None:
            yield _moment_words(drilled.moment)
        for difference in difference_lines(differences):
            yield hint_block(run.paste.completed(difference), label="- ")
        yield from closed_page(run, outcome.key_files)
        if outcome.not_recorded:
            yield f"failed to record the result in the store: {outcome.not_recorded}. Use --no-record to skip this step"

    run.answer({**as_document(outcome), "differences": as_document(differences)}, page)
    return status


def difference_lines(differences: Iterable[Difference]) -> Iterator[str]:
    """Yield a hint for each difference, with the steps to take before and after the recovery."""
    for each in differences:
        before = f"Before the recovery: {each.before}" if each.before else None
        after = f"After the recovery: {each.after}" if each.after else None
        yield hint(each.summary, before, after)


def _phase_rows(record: DrillRecord) -> Iterator[tuple[Cell, ...]]:
    """Yield name, seconds, and whether a recovery needs the phase as well."""
    for name, seconds in record.phases.items():
        yield name, f"{seconds:.1f}", "" if name in RECOVERY_PHASES else "drill only"


def _moment_words(moment: DrilledMoment) -> str:
    said = {
        ProofResult.PASSED: "restorable",
        ProofResult.FAILED: "NOT RESTORABLE (only the base snapshot is restorable)",
        ProofResult.INCONCLUSIVE: "inconclusive",
    }
    behind = f"recovery to revision {moment.revision} ({count(moment.changes, 'change')} after the snapshot)"
    if not moment.revision and moment.at is not None:  # a time was named, and the log could not be read up to there
        behind = f"recovery to {moment_words(moment.at)}"
    return f"{behind}: {said[moment.result]}: {moment.detail}"


def _rto_words(record: DrillRecord) -> str:
    if record.rto_seconds is None:
        return "RTO: not measured, because some phases were skipped"
    measured = (
        f"RTO: {record.rto_seconds:.1f} s from download to a running etcd, excluding manual steps and work on the nodes"
    )
    if record.objective_seconds is None:
        return measured
    words = "within" if record.meets_objective else "SLOWER than"
    return f"{measured} ({words} the objective of {record.objective_seconds:.0f} s)"


def list_drills(run: Run) -> None:
    with open_place(run) as place:
        catalogue = read_catalogue(place.archive)
    drills = catalogue.drills

    def page() -> Page:
        if drills:
            yield drill_table(drills)
        else:
            yield hint_block(
                run.paste.completed(
                    hint(
                        f"no drill has been run for cluster {catalogue.cluster} yet. To run a drill on the newest "
                        "snapshot:",
                        ShellCommand("etcd-dr drill run"),
                    )
                ),
                label="",
            )

    run.answer({"cluster": catalogue.cluster, "drills": drill_documents(drills)}, page)


def drill_documents(drills: Sequence[Drill]) -> list[dict[str, Any]]:
    """Return drills as every list of them has them."""
    return [{"snapshot": as_document(snapshot), "proof": as_document(proof)} for snapshot, proof in drills]


def drill_table(drills: Sequence[Drill]) -> Table:
    """Return drills as rows below headings. What a passed one compared is in `snapshot show`, where there is room."""
    headings = ("DRILLED", "SNAPSHOT", "RESULT", "RTO", "DETAIL")
    shown = 4 if all(proof.passed for _, proof in drills) else 5
    return table(headings[:shown], (_drill_row(*drill)[:shown] for drill in drills))


def _drill_row(snapshot: Snapshot, proof: Proof) -> tuple[Cell, ...]:
    rto = proof.drill.rto_seconds if proof.drill is not None else None
    return (
        time_document(proof.at),
        str(snapshot.id),
        result_word(proof.result),
        "" if rto is None else f"{rto:.1f} s",
        "" if proof.passed else proof.detail,
    )
