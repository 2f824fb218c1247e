"""Computes a monthly report from the snapshots, deletion records and verification results in a store.

If no RPO is configured, coverage gaps are measured against the snapshot age at which `etcd-dr status health` warns.
Untrusted deletion records do not prove that a snapshot existed, because anyone with write access to the store could
forge them.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.changes.recording import (
    ChangeLogStatus,
    ComparedSnapshot,
    change_log_status,
    compared_snapshot,
    confirmed_periods,
)
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.monthly_report.report import (
    DailySnapshotCount,
    ExcludedSnapshot,
    Month,
    MonthFacts,
    MonthlyReport,
    RemovalCount,
    ReportedDrill,
    ReportSettings,
)
from etcd_dr.domain.readiness.objectives import evaluate_rto
from etcd_dr.domain.readiness.rpo_history import RpoEvidence, SnapshotTiming, compute_rpo_history, snapshot_timing
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog, CheckedRemoval
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    VerificationLevel,
    VerificationResult,
    newest_by_level,
    passes_required_levels,
)

_MAX_TEXT_LENGTH = 160
_SNAPSHOT_ID = re.compile(r"\d{8}T\d{6}Z-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class _ReportedSnapshot:
    """An existing snapshot, or a deleted snapshot that has a removal record."""

    snapshot_id: str
    point: SnapshotTiming
    level: VerificationLevel | None
    is_verified: bool
    damage: str = ""
    signer: str = ""
    removal: CheckedRemoval | None = None

    @classmethod
    def from_snapshot(cls, snapshot: Snapshot) -> _ReportedSnapshot:
        signer = snapshot.signature.signer if snapshot.signature.status is SignatureStatus.SIGNED else ""
        return cls(
            str(snapshot.id), snapshot_timing(snapshot), snapshot.level, snapshot.is_verified, snapshot.damage, signer
        )

    @classmethod
    def from_removal(cls, line: CheckedRemoval) -> _ReportedSnapshot:
        removed = line.removed
        newest = newest_by_level(removed.verifications)
        failed = [level for level, verification in newest.items() if verification.result is VerificationResult.FAILED]
        passed = [
            level
            for level, verification in newest.items()
            if verification.result is VerificationResult.PASSED and not failed
        ]
        return cls(
            removed.id,
            SnapshotTiming.of(removed.taken_at, removed.finished_at, removed.lag),
            max(passed, key=lambda level: level.rank, default=None),
            was_verified(line),
            f"the snapshot was deleted after failing its last verification (level {failed[0]})" if failed else "",
            line.signature.signer if line.signature.status is SignatureStatus.SIGNED else "",
            line,
        )


def is_trusted_removal(line: CheckedRemoval) -> bool:
    return line.signature.is_acceptable and line.removed.was_vouched_for


def was_verified(line: CheckedRemoval) -> bool:
    return is_trusted_removal(line) and passes_required_levels(newest_by_level(line.removed.verifications))


def _count_removals(taken: Iterable[_ReportedSnapshot]) -> tuple[RemovalCount, ...]:
    lines = [entry.removal.removed for entry in taken if entry.removal is not None]
    totals = Counter((line.removed_by[:_MAX_TEXT_LENGTH], _generalize_reason(line.reason)) for line in lines)
    return tuple(RemovalCount(by, reason, number) for (by, reason), number in totals.most_common())


def _generalize_reason(reason: str) -> str:
    """Replace snapshot IDs and timestamped file names in a deletion reason, so that similar reasons can be grouped."""
    words = _SNAPSHOT_ID.sub("another", reason[: 4 * _MAX_TEXT_LENGTH]).split()
    return " ".join("…" if sum(map(str.isdecimal, word)) >= 6 else word for word in words)[:_MAX_TEXT_LENGTH]


def build_monthly_report(facts: MonthFacts, settings: ReportSettings) -> MonthlyReport:
    month = facts.month
    until = min(facts.month.end, facts.now)
    catalog = facts.catalog
    all_snapshots = _all_snapshots(facts)
    taken = [entry for entry in all_snapshots if entry.point.taken_at in month]
    existing = [snapshot for snapshot in catalog.snapshots if snapshot.taken_at in month]
    drills = _collect_drills(facts, settings)
    evidence = RpoEvidence(
        points=[entry.point for entry in all_snapshots if entry.is_verified],
        uncertain_points=_uncertain_points(facts),
        retained_times=facts.retained_times,
        deletions_recorded_since=facts.deletions_recorded_since,
        changes=_change_log_coverage(facts, settings),
        policy=settings.policy,
        monitored_since=facts.monitored_since,
    )
    return MonthlyReport(
        cluster=catalog.cluster,
        month=month,
        created_at=facts.now,
        taken=len(taken),
        retained=sum(entry.removal is None for entry in taken),
        encrypted=sum(snapshot.summary.is_encrypted for snapshot in existing),
        removed=_count_removals(taken),
        verified=sum(entry.is_verified for entry in taken),
        levels={level.value: sum(entry.level is level for entry in taken) for level in VerificationLevel},
        damaged=tuple(ExcludedSnapshot(entry.snapshot_id, entry.damage) for entry in taken if entry.damage),
        unsigned=tuple(_untrusted_snapshots(facts)),
        vanished=tuple(
            ExcludedSnapshot(entry.snapshot_id, f"referenced by {entry.named_by}")
            for entry in catalog.vanished
            if _is_in_month(month, entry.snapshot_id)
        ),
        unreadable=tuple(
            ExcludedSnapshot(entry.name, entry.reason[:_MAX_TEXT_LENGTH])
            for entry in catalog.unreadable
            if _is_in_month(month, entry.name)
        ),
        signers=_count_values(entry.signer for entry in taken if entry.signer),
        drills=drills,
        last_good_drill_at=_last_good_drill(facts, drills, until=until),
        settings=settings,
        history=compute_rpo_history(
            evidence,
            objective=settings.gap_limit,
            target_share=settings.objectives.rpo_share,
            since=month.start,
            until=until,
            now=facts.now,
        ),
        rto=evaluate_rto(_as_of(catalog, until), settings.objectives.rto),
        days=tuple(_count_by_day(month, taken)),
        etcd_versions=_distinct_versions(snapshot.summary.etcd_version for snapshot in existing),
        tool_versions=_distinct_versions(snapshot.summary.tool_version for snapshot in existing),
        counts_by_platform=_count_values(snapshot.summary.platform for snapshot in existing),
        deletions_recorded_since=facts.deletions_recorded_since,
        unreadable_stores=tuple(store.name for store in catalog.stores if store.failure is not None),
    )


def _change_log_coverage(facts: MonthFacts, settings: ReportSettings) -> ChangeLogStatus | None:
    """Return the change log's status and coverage, or None if no changes were recorded.

    Coverage is derived from the log and from any snapshots checked against it, including deleted snapshots.
    """
    changes = change_log_status(facts.changes, facts.catalog, settings.changes, observed_at=facts.now, now=facts.now)
    existing = [compared_snapshot(entry) for entry in facts.catalog.snapshots if entry.is_verified]
    deleted = [
        ComparedSnapshot(
            _ReportedSnapshot.from_removal(entry).point.current_at, entry.removed.revision, entry.removed.recorded_after
        )
        for entry in facts.removed
        if was_verified(entry)
    ]
    times = confirmed_periods([*existing, *deleted])
    if changes is None and not times:
        return None
    changes = changes or ChangeLogStatus(settings.changes, facts.now)
    late = [time for entry in facts.removed if was_verified(entry) for time in entry.removed.late]
    return replace(changes, confirmed_periods=times, late=(*changes.late, *late))


def _all_snapshots(facts: MonthFacts) -> list[_ReportedSnapshot]:
    """Return all snapshots, including deleted ones.

    A snapshot that has a deletion record but is still in the store is listed once, and is not marked as deleted.
    """
    existing = {str(snapshot.id): _ReportedSnapshot.from_snapshot(snapshot) for snapshot in facts.catalog.snapshots}
    deleted = {
        line.removed.id: _ReportedSnapshot.from_removal(line) for line in facts.removed if is_trusted_removal(line)
    }
    return list((deleted | existing).values())


def _uncertain_points(facts: MonthFacts) -> list[SnapshotTiming]:
    """Return the timestamps of untrusted, missing or unreadable snapshots.

    These snapshots may or may not have been restorable.
    """
    timestamps = [_taken_at(entry.snapshot_id) for entry in facts.catalog.vanished]
    timestamps += [_taken_at(entry.name) for entry in facts.catalog.unreadable]
    return [
        *(snapshot_timing(snapshot) for snapshot in facts.catalog.unsigned),
        *(
            SnapshotTiming.of(entry.removed.taken_at, entry.removed.finished_at)
            for entry in facts.removed
            if not is_trusted_removal(entry)
        ),
        *(SnapshotTiming.of(timestamp, timestamp) for timestamp in timestamps if timestamp is not None),
    ]


def _taken_at(name: str) -> datetime | None:
    try:
        return SnapshotId.parse(name.partition("/")[0]).taken_at
    except ValueError:
        return None


def _is_in_month(month: Month, name: str) -> bool:
    taken_at = _taken_at(name)
    return taken_at is not None and taken_at in month


def _untrusted_snapshots(facts: MonthFacts) -> Iterator[ExcludedSnapshot]:
    for snapshot in facts.catalog.unsigned:
        if snapshot.taken_at in facts.month:
            yield ExcludedSnapshot(str(snapshot.id), snapshot.signature.summary)
    vanished = {entry.snapshot_id for entry in facts.catalog.vanished}
    for entry in facts.removed:
        if not is_trusted_removal(entry) and entry.removed.id not in vanished and entry.removed.taken_at in facts.month:
            yield ExcludedSnapshot(entry.removed.id, "later deleted")


def _collect_drills(facts: MonthFacts, settings: ReportSettings) -> tuple[ReportedDrill, ...]:
    rto_seconds = settings.objectives.rto.total_seconds() if settings.objectives.rto is not None else None
    drills = [
        ReportedDrill(
            verification.at,
            snapshot_id,
            verification.result,
            verification.drill.rto_seconds if verification.drill else None,
            (verification.drill.objective_seconds if verification.drill else None) or rto_seconds,
            "" if verification.passed else verification.detail[:_MAX_TEXT_LENGTH],
        )
        for snapshot_id, verification in facts.drills
    ]
    known_times = {drill.at for drill in drills}
    for line in filter(is_trusted_removal, facts.removed):
        drills += [
            ReportedDrill(verification.at, line.removed.id, verification.result, verification.rto_seconds, rto_seconds)
            for verification in line.removed.verifications
            if verification.level is VerificationLevel.RESTORABLE and verification.at not in known_times
        ]
    return tuple(sorted((drill for drill in drills if drill.at in facts.month), key=lambda drill: drill.at))


def _last_good_drill(facts: MonthFacts, drills: Sequence[ReportedDrill], *, until: datetime) -> datetime | None:
    passed = [drill.at for drill in drills if drill.result is VerificationResult.PASSED]
    earlier = [
        verification.at
        for snapshot in facts.catalog.snapshots
        for verification in snapshot.summary.verifications
        if verification.level is VerificationLevel.RESTORABLE and verification.passed and verification.at < until
    ]
    return max([*passed, *earlier], default=None)


def _as_of(catalog: Catalog, until: datetime) -> Catalog:
    snapshots = (
        _verified_before(snapshot, until) for snapshot in catalog.snapshots if snapshot.restorable_since < until
    )
    return Catalog(catalog.cluster, tuple(snapshots))


def _verified_before(snapshot: Snapshot, until: datetime) -> Snapshot:
    if all(verification.at < until for verification in snapshot.summary.verifications):
        return snapshot
    return snapshot.with_records(
        verifications=tuple(verification for verification in snapshot.verifications if verification.at < until)
    )


def _count_by_day(month: Month, taken: Sequence[_ReportedSnapshot]) -> Iterator[DailySnapshotCount]:
    totals = Counter((month.local(entry.point.taken_at).day, entry.is_verified) for entry in taken)
    for number, (start, _) in enumerate(month.days(), start=1):
        yield DailySnapshotCount(start, totals[number, True] + totals[number, False], totals[number, True])


def _count_values(values: Iterable[str]) -> dict[str, int]:
    return dict(Counter(value[:_MAX_TEXT_LENGTH] for value in values).most_common())


def _distinct_versions(versions: Iterable[str | None]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(version[:_MAX_TEXT_LENGTH] for version in versions if version))
