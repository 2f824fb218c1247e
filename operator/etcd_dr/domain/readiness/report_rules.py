"""Work out what can be said of a month: counts, gaps, drills, and what does not count and why.

- All of it follows from the store: snapshots that are there, lines of those that were removed, proofs, the marker.
- How the RPO was kept is worked out in domain/readiness/rpo_history.py, and the RTO judged in
  domain/readiness/objectives.py. Without an RPO a gap is what `health` would warn of.
- A line that nobody vouches for fills no gap: whoever may write to the store could have made it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.changes.recording import (
    ComparedSnapshot,
    KnownChanges,
    compared_snapshot,
    compared_times,
    known_changes,
)
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.readiness.objectives import judge_rto
from etcd_dr.domain.readiness.report import (
    Day,
    Drill,
    Month,
    MonthFacts,
    MonthlyReport,
    OddSnapshot,
    Removals,
    ReportTerms,
)
from etcd_dr.domain.readiness.rpo_history import Past, RestorePoint, point_of, rpo_history
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue, RemovalLine
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult, are_proving, newest_by_level
from etcd_dr.domain.snapshots.snapshot import Snapshot

_MOST_TEXT = 160
_ID = re.compile(r"\d{8}T\d{6}Z-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class _Taken:
    """A snapshot of the month, whether it is there or only its line."""

    snapshot_id: str
    point: RestorePoint
    level: ProofLevel | None
    is_proven: bool
    damage: str = ""
    signer: str = ""
    line: RemovalLine | None = None

    @classmethod
    def there(cls, snapshot: Snapshot) -> _Taken:
        signer = snapshot.vouching.signer if snapshot.vouching.standing is Standing.SIGNED else ""
        return cls(str(snapshot.id), point_of(snapshot), snapshot.level, snapshot.is_proven, snapshot.damage, signer)

    @classmethod
    def gone(cls, line: RemovalLine) -> _Taken:
        removed = line.removed
        newest = newest_by_level(removed.proofs)
        failed = [level for level, proof in newest.items() if proof.result is ProofResult.FAILED]
        passed = [level for level, proof in newest.items() if proof.result is ProofResult.PASSED and not failed]
        return cls(
            removed.id,
            RestorePoint.of(removed.taken_at, removed.finished_at),
            max(passed, key=lambda level: level.rank, default=None),
            was_proven(line),
            f"the snapshot was deleted after failing its last verification (level {failed[0]})" if failed else "",
            line.vouching.signer if line.vouching.standing is Standing.SIGNED else "",
            line,
        )


def counts(line: RemovalLine) -> bool:
    """Return whether somebody vouches for the record of a removal, and did for the snapshot."""
    return line.vouching.is_enough and line.removed.was_vouched_for


def was_proven(line: RemovalLine) -> bool:
    """Return whether a removed snapshot counted until it was removed."""
    return counts(line) and are_proving(newest_by_level(line.removed.proofs))


def _removals(taken: Iterable[_Taken]) -> tuple[Removals, ...]:
    """Count the removed ones by their reasons, without what these say about one snapshot alone; the most first."""
    lines = [each.line.removed for each in taken if each.line is not None]
    found = Counter((line.removed_by[:_MOST_TEXT], _shared(line.reason)) for line in lines)
    return tuple(Removals(by, reason, number) for (by, reason), number in found.most_common())


def _shared(reason: str) -> str:
    """Return a reason without the ids, and the names of files with a time in them, that are in no other one."""
    words = _ID.sub("another", reason[: 4 * _MOST_TEXT]).split()
    return " ".join("…" if sum(map(str.isdecimal, word)) >= 6 else word for word in words)[:_MOST_TEXT]


def judge_month(facts: MonthFacts, terms: ReportTerms) -> MonthlyReport:
    """Return what can be said of the month."""
    month = facts.month
    until = min(facts.month.end, facts.now)
    catalogue = facts.catalogue
    known = _all_taken(facts)
    taken = [each for each in known if each.point.taken_at in month]
    there = [snapshot for snapshot in catalogue.snapshots if snapshot.taken_at in month]
    drills = _drills(facts, terms)
    past = Past(
        points=[each.point for each in known if each.is_proven],
        doubtful=_doubtful(facts),
        kept_at=facts.kept_at,
        lines_since=facts.lines_since,
        changes=_changes(facts, terms),
        policy=terms.policy,
        watching_since=facts.watching_since,
    )
    return MonthlyReport(
        cluster=catalogue.cluster,
        month=month,
        made_at=facts.now,
        taken=len(taken),
        kept=sum(each.line is None for each in taken),
        encrypted=sum(s.summary.is_encrypted for s in there),
        removed=_removals(taken),
        proven=sum(each.is_proven for each in taken),
        levels={level.value: sum(each.level is level for each in taken) for level in ProofLevel},
        damaged=tuple(OddSnapshot(each.snapshot_id, each.damage) for each in taken if each.damage),
        unsigned=tuple(_unsigned(facts)),
        vanished=tuple(
            OddSnapshot(each.snapshot_id, f"referenced by {each.named_by}")
            for each in catalogue.vanished
            if _is_of(month, each.snapshot_id)
        ),
        unreadable=tuple(
            OddSnapshot(each.name, each.reason[:_MOST_TEXT])
            for each in catalogue.unreadable
            if _is_of(month, each.name)
        ),
        signers=_counted(each.signer for each in taken if each.signer),
        drills=drills,
        last_good_drill_at=_last_good_drill(facts, drills, until=until),
        terms=terms,
        history=rpo_history(
            past,
            objective=terms.gap_limit,
            share_wanted=terms.objectives.rpo_share,
            since=month.begin,
            until=until,
            now=facts.now,
        ),
        rto=judge_rto(_as_of(catalogue, until), terms.objectives.rto),
        days=tuple(_days(month, taken)),
        etcd_versions=_versions(s.summary.etcd_version for s in there),
        tool_versions=_versions(s.summary.tool_version for s in there),
        made_by_tools=_counted(s.summary.platform for s in there),
        lines_since=facts.lines_since,
    )


def _changes(facts: MonthFacts, terms: ReportTerms) -> KnownChanges | None:
    """Return in which time changes were recorded: by their log, and by snapshots that were compared
    with it, also removed ones."""
    known = known_changes(facts.changes, facts.catalogue, terms.changes, seen_at=facts.now, now=facts.now)
    there = [compared_snapshot(each) for each in facts.catalogue.snapshots if each.is_proven]
    gone = [
        ComparedSnapshot(each.removed.taken_at, each.removed.revision, each.removed.recorded_after)
        for each in facts.removed
        if was_proven(each)
    ]
    times = compared_times([*there, *gone])
    if known is None and not times:
        return None
    known = known or KnownChanges(terms.changes, facts.now)
    late = [time for each in facts.removed if was_proven(each) for time in each.removed.late]
    return replace(known, compared_times=times, late=(*known.late, *late))


def _all_taken(facts: MonthFacts) -> list[_Taken]:
    """Return what is there and what was removed; of a removal that did not come about, the snapshot counts."""
    there = {str(snapshot.id): _Taken.there(snapshot) for snapshot in facts.catalogue.snapshots}
    gone = {line.removed.id: _Taken.gone(line) for line in facts.removed if counts(line)}
    return list((gone | there).values())


def _doubtful(facts: MonthFacts) -> list[RestorePoint]:
    """Return what was there, and may have been good."""
    dated = [_taken_at(each.snapshot_id) for each in facts.catalogue.vanished]
    dated += [_taken_at(each.name) for each in facts.catalogue.unreadable]
    return [
        *(point_of(snapshot) for snapshot in facts.catalogue.unsigned),
        *(
            RestorePoint.of(each.removed.taken_at, each.removed.finished_at)
            for each in facts.removed
            if not counts(each)
        ),
        *(RestorePoint.of(moment, moment) for moment in dated if moment is not None),
    ]


def _taken_at(name: str) -> datetime | None:
    """Return when a snapshot was taken, by its id or by the path of a part of it."""
    try:
        return SnapshotId.parse(name.partition("/")[0]).taken_at
    except ValueError:
        return None


def _is_of(month: Month, name: str) -> bool:
    taken_at = _taken_at(name)
    return taken_at is not None and taken_at in month


def _unsigned(facts: MonthFacts) -> Iterator[OddSnapshot]:
    """Yield what nobody vouches for: snapshots that are there, and records of removals."""
    for snapshot in facts.catalogue.unsigned:
        if snapshot.taken_at in facts.month:
            yield OddSnapshot(str(snapshot.id), snapshot.vouching.summary)
    vanished = {each.snapshot_id for each in facts.catalogue.vanished}
    for each in facts.removed:
        if not counts(each) and each.removed.id not in vanished and each.removed.taken_at in facts.month:
            yield OddSnapshot(each.removed.id, "later deleted")


def _drills(facts: MonthFacts, terms: ReportTerms) -> tuple[Drill, ...]:
    """Return the drills of the month, in order. One that was held to no RTO is held to today's."""
    wanted = terms.objectives.rto.total_seconds() if terms.objectives.rto is not None else None
    found = [
        Drill(
            proof.at,
            snapshot_id,
            proof.result,
            proof.drill.rto_seconds if proof.drill else None,
            (proof.drill.objective_seconds if proof.drill else None) or wanted,
            "" if proof.passed else proof.detail[:_MOST_TEXT],
        )
        for snapshot_id, proof in facts.drills
    ]
    found += [
        Drill(proof.at, line.removed.id, proof.result, proof.rto_seconds, wanted)
        for line in facts.removed
        for proof in (line.removed.proofs if counts(line) else ())
        if proof.level is ProofLevel.RESTORABLE and not any(proof.at == each.at for each in found)
    ]
    return tuple(sorted((each for each in found if each.at in facts.month), key=lambda each: each.at))


def _last_good_drill(facts: MonthFacts, drills: Sequence[Drill], *, until: datetime) -> datetime | None:
    """Return when a drill last passed before the month ended."""
    passed = [drill.at for drill in drills if drill.result is ProofResult.PASSED]
    earlier = [
        proof.at
        for snapshot in facts.catalogue.snapshots
        for proof in snapshot.summary.verifications
        if proof.level is ProofLevel.RESTORABLE and proof.passed and proof.at < until
    ]
    return max([*passed, *earlier], default=None)


def _as_of(catalogue: Catalogue, until: datetime) -> Catalogue:
    """Return the catalogue with what there was at a moment."""
    then = (_verified_before(snapshot, until) for snapshot in catalogue.snapshots if snapshot.restorable_since < until)
    return Catalogue(catalogue.cluster, tuple(then))


def _verified_before(snapshot: Snapshot, until: datetime) -> Snapshot:
    """Return the snapshot with only the verification results that existed before `until`."""
    if all(verification.at < until for verification in snapshot.summary.verifications):
        return snapshot
    return snapshot.with_records(proofs=tuple(proof for proof in snapshot.proofs if proof.at < until))


def _days(month: Month, taken: Sequence[_Taken]) -> Iterator[Day]:
    found = Counter((month.local(each.point.taken_at).day, each.is_proven) for each in taken)
    for number, (begin, _) in enumerate(month.days(), start=1):
        yield Day(begin, found[number, True] + found[number, False], found[number, True])


def _counted(words: Iterable[str]) -> dict[str, int]:
    """Return how often each was said, most often first."""
    return dict(Counter(word[:_MOST_TEXT] for word in words).most_common())


def _versions(said: Iterable[str | None]) -> tuple[str, ...]:
    """Return the versions in the order in which they came."""
    return tuple(dict.fromkeys(version[:_MOST_TEXT] for version in said if version))
