"""The JSON output of `etcd-dr status objectives` and `etcd-dr status readiness`."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Self

from pydantic import Field, PlainSerializer

from etcd_dr.documents.base import Duration, ExactTimestamp, JsonDocument, Number, Seconds
from etcd_dr.documents.reprovision import ReprovisionStatusDocument
from etcd_dr.documents.verification import ListedDrillDocument
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.readiness.objectives import ObjectivesReport, ObjectiveStatus, RpoStatus, RtoBasis, RtoStatus
from etcd_dr.domain.readiness.redundancy import Redundancy, SnapshotPresence
from etcd_dr.domain.readiness.rpo_history import RpoHistory
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessVerdict, RecoveryTimeEstimate
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationLevel

DEFAULT_LISTED_DRILLS = 5

Ratio = Annotated[Number, PlainSerializer(lambda ratio: round(ratio, 6))]


class RpoStatusDocument(JsonDocument):
    status: ObjectiveStatus
    reason: str
    next_step: str
    objective_seconds: Duration | None
    snapshot_id: str | None
    taken_at: ExactTimestamp | None
    age_seconds: Duration | None
    projected_seconds: Duration | None
    breaks_at: ExactTimestamp | None
    schedule_seconds: Duration | None
    schedule_is_too_slow: bool
    covered_until: ExactTimestamp | None

    @classmethod
    def of(cls, rpo: RpoStatus) -> Self:
        return cls(
            status=rpo.status,
            reason=rpo.reason,
            next_step=rpo.next_step,
            objective_seconds=rpo.objective,
            snapshot_id=rpo.snapshot_id,
            taken_at=rpo.taken_at,
            age_seconds=rpo.age,
            projected_seconds=rpo.projected,
            breaks_at=rpo.breaks_at,
            schedule_seconds=rpo.max_scheduled_loss,
            schedule_is_too_slow=rpo.schedule_is_too_slow,
            covered_until=rpo.covered_until,
        )


class RtoStatusDocument(JsonDocument):
    status: ObjectiveStatus
    reason: str
    next_step: str
    objective_seconds: Duration | None
    expected_seconds: Duration | None
    measured_seconds: Duration | None
    basis: RtoBasis | None
    growth: Number
    drilled_at: ExactTimestamp | None
    snapshot_id: str | None

    @classmethod
    def of(cls, rto: RtoStatus) -> Self:
        return cls(
            status=rto.status,
            reason=rto.reason,
            next_step=rto.next_step,
            objective_seconds=rto.objective,
            expected_seconds=rto.expected,
            measured_seconds=rto.measured,
            basis=rto.basis,
            growth=rto.growth,
            drilled_at=rto.drilled_at,
            snapshot_id=rto.snapshot_id,
        )


class RpoHistoryDocument(JsonDocument):
    since: ExactTimestamp
    until: ExactTimestamp
    kept_share: Ratio | None
    kept_share_wanted: Number
    known_share: Ratio
    budget_left: Ratio | None
    kept_seconds: Duration
    missed_seconds: Duration
    allowed_seconds: Duration
    unknown_seconds: Duration
    worst_seconds: Duration
    breaches: int

    @classmethod
    def of(cls, history: RpoHistory) -> Self:
        return cls(
            since=history.since,
            until=history.until,
            kept_share=history.share,
            kept_share_wanted=history.target_share,
            known_share=history.known_share,
            budget_left=history.budget_left,
            kept_seconds=history.met,
            missed_seconds=history.missed,
            allowed_seconds=history.allowed,
            unknown_seconds=history.unknown,
            worst_seconds=history.worst,
            breaches=history.breaches,
        )


class ObjectivesDocument(JsonDocument):
    version: int = 1
    cluster: str
    judged_at: ExactTimestamp
    status: ObjectiveStatus
    exit_status: int
    rpo: RpoStatusDocument
    rto: RtoStatusDocument
    history: RpoHistoryDocument | None
    drills: list[ListedDrillDocument]

    @classmethod
    def of(cls, report: ObjectivesReport, drills: Sequence[tuple[Snapshot, Verification]]) -> Self:
        return cls(
            cluster=report.cluster,
            judged_at=report.at,
            status=report.status,
            exit_status=report.status.exit_status,
            rpo=RpoStatusDocument.of(report.rpo),
            rto=RtoStatusDocument.of(report.rto),
            history=None if report.history is None else RpoHistoryDocument.of(report.history),
            drills=[ListedDrillDocument.of(snapshot, verification) for snapshot, verification in drills],
        )


class RecoveryEstimateDocument(JsonDocument):
    seconds: Seconds
    restore_seconds: Seconds
    nodes_seconds: Seconds
    basis: RtoBasis
    drilled_at: ExactTimestamp | None
    drilled_snapshot_id: str | None

    @classmethod
    def of(cls, estimate: RecoveryTimeEstimate) -> Self:
        return cls(
            seconds=estimate.seconds,
            restore_seconds=estimate.restore_seconds,
            nodes_seconds=estimate.nodes_seconds,
            basis=estimate.basis,
            drilled_at=estimate.drilled_at,
            drilled_snapshot_id=estimate.drilled_snapshot_id,
        )


class ReasonWeight(StrEnum):
    """The words that the JSON output and the metrics use for the severity of a readiness reason."""

    NOTE = "note"
    WARNING = "reservation"
    UNKNOWN = "doubt"
    BLOCKER = "obstacle"

    @classmethod
    def of(cls, severity: Severity) -> ReasonWeight:
        weights = {Severity.WARNING: cls.WARNING, Severity.UNKNOWN: cls.UNKNOWN, Severity.CRITICAL: cls.BLOCKER}
        return weights.get(severity, cls.NOTE)


class ReadinessReasonDocument(JsonDocument):
    code: str
    weight: ReasonWeight
    summary: str
    next_step: str

    @classmethod
    def of(cls, reason: Finding) -> Self:
        weight = ReasonWeight.of(reason.severity)
        return cls(code=reason.code, weight=weight, summary=reason.summary, next_step=reason.next_step)


class StorePresenceDocument(JsonDocument):
    name: str
    url: str
    snapshot: SnapshotPresence


class RedundancyDocument(JsonDocument):
    """The stores that hold the newest verified snapshot. `unknown` counts the stores that could not be read."""

    present: int
    unknown: int
    total: int
    stores: list[StorePresenceDocument]

    @classmethod
    def of(cls, redundancy: Redundancy) -> Self:
        return cls(
            present=redundancy.count(SnapshotPresence.PRESENT),
            unknown=redundancy.count(SnapshotPresence.UNKNOWN),
            total=len(redundancy.stores),
            stores=[
                StorePresenceDocument(name=store.name, url=store.url, snapshot=store.presence)
                for store in redundancy.stores
            ],
        )


class ReadinessDocument(JsonDocument):
    version: int = 1
    cluster: str
    recoverable: ReadinessVerdict
    summary: str
    exit_status: int
    judged_at: ExactTimestamp
    as_of: ExactTimestamp | None
    snapshot_id: str | None
    snapshot_taken_at: ExactTimestamp | None
    snapshot_level: VerificationLevel | None
    loss_seconds: Duration | None
    loss_at_worst_seconds: Duration | None
    estimate: RecoveryEstimateDocument | None
    reasons: list[ReadinessReasonDocument]
    reprovision: ReprovisionStatusDocument = Field(serialization_alias="rebuild")
    redundancy: RedundancyDocument | None = Field(default=None, exclude_if=lambda value: value is None)

    @classmethod
    def of(cls, readiness: Readiness) -> Self:
        snapshot = readiness.source
        return cls(
            cluster=readiness.cluster,
            recoverable=readiness.verdict,
            summary=readiness.summary,
            exit_status=readiness.verdict.exit_status,
            judged_at=readiness.evaluated_at,
            as_of=readiness.as_of,
            snapshot_id=None if snapshot is None else str(snapshot.id),
            snapshot_taken_at=None if snapshot is None else snapshot.taken_at,
            snapshot_level=None if snapshot is None else snapshot.level,
            loss_seconds=None if readiness.rpo is None else readiness.rpo.age,
            loss_at_worst_seconds=None if readiness.rpo is None else readiness.rpo.projected,
            estimate=None if readiness.estimate is None else RecoveryEstimateDocument.of(readiness.estimate),
            reasons=[ReadinessReasonDocument.of(reason) for reason in readiness.reasons],
            reprovision=ReprovisionStatusDocument.of(readiness.reprovision),
            redundancy=None if readiness.redundancy is None else RedundancyDocument.of(readiness.redundancy),
        )
