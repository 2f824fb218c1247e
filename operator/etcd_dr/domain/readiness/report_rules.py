"""Computes a monthly report from the snapshots, deletion records and verification results in a store.

If no RPO is configured, gaps in coverage are defined by the snapshot age at which `etcd-dr health` warns. An untrusted
deletion record never fills a gap, because anyone with write access to the store could have forged it.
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
    """A snapshot that is either still in the store or known from its deletion record."""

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
        failed = [level for level, verification in newest.items() if verification.result is ProofResult.FAILED]
        passed = [
            level for level, verification in newest.items() if verification.result is ProofResult.PASSED and not failed
        ]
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
    """Return whether both the deletion record and the snapshot that it describes are trusted."""
    return line.vouching.is_enough and line.removed.was_vouched_for


def was_proven(line: RemovalLine) -> bool:
    """Return whether a snapshot was trusted and verified at the time of its deletion."""
    return counts(line) and are_proving(newest_by_level(line.removed.proofs))


def _removals(taken: Iterable[_Taken]) -> tuple[Removals, ...]:
    """Count the deleted snapshots by initiator and reason, most frequent first."""
    lines = [entry.line.removed for entry in taken if entry.line is not None]
    totals = Counter((line.removed_by[:_MOST_TEXT], _shared(line.reason)) for line in lines)
    return tuple(Removals(by, reason, number) for (by, reason), number in totals.most_common())


def _shared(reason: str) -> str:
    """Replace snapshot IDs and timestamped file names in a deletion reason, so that similar reasons can be grouped."""
    words = _ID.sub("another", reason[: 4 * _MOST_TEXT]).split()
    return " ".join("…" if sum(map(str.isdecimal, word)) >= 6 else word for word in words)[:_MOST_TEXT]


def judge_month(facts: MonthFacts, settings: ReportTerms) -> MonthlyReport:
    month = facts.month
    until = min(facts.month.end, facts.now)
    catalogue = facts.catalogue
    all_snapshots = _all_taken(facts)
    taken = [entry for entry in all_snapshots if entry.point.taken_at in month]
    existing = [snapshot for snapshot in catalogue.snapshots if snapshot.taken_at in month]
    drills = _drills(facts, settings)
    evidence = Past(
        points=[entry.point for entry in all_snapshots if entry.is_proven],
        doubtful=_doubtful(facts),
        kept_at=facts.kept_at,
        lines_since=facts.lines_since,
        changes=_changes(facts, settings),
        policy=settings.policy,
        watching_since=facts.watching_since,
    )
    return MonthlyReport(
        cluster=catalogue.cluster,
        month=month,
        made_at=facts.now,
        taken=len(taken),
        kept=sum(entry.line is None for entry in taken),
        encrypted=sum(snapshot.summary.is_encrypted for snapshot in existing),
        removed=_removals(taken),
        proven=sum(entry.is_proven for entry in taken),
        levels={level.value: sum(entry.level is level for entry in taken) for level in ProofLevel},
        damaged=tuple(OddSnapshot(entry.snapshot_id, entry.damage) for entry in taken if entry.damage),
        unsigned=tuple(_unsigned(facts)),
        vanished=tuple(
            OddSnapshot(entry.snapshot_id, f"referenced by {entry.named_by}")
            for entry in catalogue.vanished
            if _is_of(month, entry.snapshot_id)
        ),
        unreadable=tuple(
            OddSnapshot(entry.name, entry.reason[:_MOST_TEXT])
            for entry in catalogue.unreadable
            if _is_of(month, entry.name)
        ),
        signers=_counted(entry.signer for entry in taken if entry.signer),
        drills=drills,
        last_good_drill_at=_last_good_drill(facts, drills, until=until),
        terms=settings,
        history=rpo_history(
            evidence,
            objective=settings.gap_limit,
            share_wanted=settings.objectives.rpo_share,
            since=month.begin,
            until=until,
            now=facts.now,
        ),
        rto=judge_rto(_as_of(catalogue, until), settings.objectives.rto),
        days=tuple(_days(month, taken)),
        etcd_versions=_versions(snapshot.summary.etcd_version for snapshot in existing),
        tool_versions=_versions(snapshot.summary.tool_version for snapshot in existing),
        made_by_tools=_counted(snapshot.summary.platform for snapshot in existing),
        lines_since=facts.lines_since,
    )


def _changes(facts: MonthFacts, settings: ReportTerms) -> KnownChanges | None:
    """Return the periods covered by the change log, or None if no changes were recorded.

    The evidence is the log itself and the snapshots that were compared with it, including deleted snapshots.
    """
    changes = known_changes(facts.changes, facts.catalogue, settings.changes, seen_at=facts.now, now=facts.now)
    existing = [compared_snapshot(entry) for entry in facts.catalogue.snapshots if entry.is_proven]
    deleted = [
        ComparedSnapshot(entry.removed.taken_at, entry.removed.revision, entry.removed.recorded_after)
        for entry in facts.removed
        if was_proven(entry)
    ]
    times = compared_times([*existing, *deleted])
    if changes is None and not times:
        return None
    changes = changes or KnownChanges(settings.changes, facts.now)
    late = [time for entry in facts.removed if was_proven(entry) for time in entry.removed.late]
    return replace(changes, compared_times=times, late=(*changes.late, *late))


def _all_taken(facts: MonthFacts) -> list[_Taken]:
    """Return existing and deleted snapshots. If a recorded deletion did not complete, the existing snapshot is used."""
    existing = {str(snapshot.id): _Taken.there(snapshot) for snapshot in facts.catalogue.snapshots}
    deleted = {line.removed.id: _Taken.gone(line) for line in facts.removed if counts(line)}
    return list((deleted | existing).values())


def _doubtful(facts: MonthFacts) -> list[RestorePoint]:
    """Return the restore points of untrusted, vanished and unreadable snapshots, which may have been usable."""
    timestamps = [_taken_at(entry.snapshot_id) for entry in facts.catalogue.vanished]
    timestamps += [_taken_at(entry.name) for entry in facts.catalogue.unreadable]
    return [
        *(point_of(snapshot) for snapshot in facts.catalogue.unsigned),
        *(
            RestorePoint.of(entry.removed.taken_at, entry.removed.finished_at)
            for entry in facts.removed
            if not counts(entry)
        ),
        *(RestorePoint.of(timestamp, timestamp) for timestamp in timestamps if timestamp is not None),
    ]


def _taken_at(name: str) -> datetime | None:
    """Return the timestamp in a snapshot ID or in a path that starts with one, or None if the ID is invalid."""
    try:
        return SnapshotId.parse(name.partition("/")[0]).taken_at
    except ValueError:
        return None


def _is_of(month: Month, name: str) -> bool:
    taken_at = _taken_at(name)
    return taken_at is not None and taken_at in month


def _unsigned(facts: MonthFacts) -> Iterator[OddSnapshot]:
    """Yield the month's existing and deleted snapshots that have no trusted signature."""
    for snapshot in facts.catalogue.unsigned:
        if snapshot.taken_at in facts.month:
            yield OddSnapshot(str(snapshot.id), snapshot.vouching.summary)
    vanished = {entry.snapshot_id for entry in facts.catalogue.vanished}
    for entry in facts.removed:
        if not counts(entry) and entry.removed.id not in vanished and entry.removed.taken_at in facts.month:
            yield OddSnapshot(entry.removed.id, "later deleted")


def _drills(facts: MonthFacts, settings: ReportTerms) -> tuple[Drill, ...]:
    """Return the month's drills in chronological order. The current RTO applies to drills that did not record one."""
    rto_seconds = settings.objectives.rto.total_seconds() if settings.objectives.rto is not None else None
    drills = [
        Drill(
            verification.at,
            snapshot_id,
            verification.result,
            verification.drill.rto_seconds if verification.drill else None,
            (verification.drill.objective_seconds if verification.drill else None) or rto_seconds,
            "" if verification.passed else verification.detail[:_MOST_TEXT],
        )
        for snapshot_id, verification in facts.drills
    ]
    known_times = {drill.at for drill in drills}
    for line in filter(counts, facts.removed):
        drills += [
            Drill(verification.at, line.removed.id, verification.result, verification.rto_seconds, rto_seconds)
            for verification in line.removed.proofs
            if verification.level is ProofLevel.RESTORABLE and verification.at not in known_times
        ]
    return tuple(sorted((drill for drill in drills if drill.at in facts.month), key=lambda drill: drill.at))


def _last_good_drill(facts: MonthFacts, drills: Sequence[Drill], *, until: datetime) -> datetime | None:
    """Return the time of the last successful drill before `until`, if any."""
    passed = [drill.at for drill in drills if drill.result is ProofResult.PASSED]
    earlier = [
        verification.at
        for snapshot in facts.catalogue.snapshots
        for verification in snapshot.summary.verifications
        if verification.level is ProofLevel.RESTORABLE and verification.passed and verification.at < until
    ]
    return max([*passed, *earlier], default=None)


def _as_of(catalogue: Catalogue, until: datetime) -> Catalogue:
    """Return a catalog with only the snapshots and verification results that existed before `until`."""
    snapshots = (
        _verified_before(snapshot, until) for snapshot in catalogue.snapshots if snapshot.restorable_since < until
    )
    return Catalogue(catalogue.cluster, tuple(snapshots))


def _verified_before(snapshot: Snapshot, until: datetime) -> Snapshot:
    """Return the snapshot with only the verification results that existed before `until`."""
    if all(verification.at < until for verification in snapshot.summary.verifications):
        return snapshot
    return snapshot.with_records(
        proofs=tuple(verification for verification in snapshot.proofs if verification.at < until)
    )


def _days(month: Month, taken: Sequence[_Taken]) -> Iterator[Day]:
    totals = Counter((month.local(entry.point.taken_at).day, entry.is_proven) for entry in taken)
    for number, (start, _) in enumerate(month.days(), start=1):
        yield Day(start, totals[number, True] + totals[number, False], totals[number, True])


def _counted(values: Iterable[str]) -> dict[str, int]:
    """Count the occurrences of each value, most frequent first."""
    return dict(Counter(value[:_MOST_TEXT] for value in values).most_common())


def _versions(versions: Iterable[str | None]) -> tuple[str, ...]:
    """Return the distinct versions in order of first appearance."""
    return tuple(dict.fromkeys(version[:_MOST_TEXT] for version in versions if version))
