"""The JSON output of `etcd-dr status objectives` and `etcd-dr status readiness`."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Self

from pydantic import Field, PlainSerializer

from etcd_dr.documents.base import DocumentOf, Duration, ExactTimestamp, JsonDocument, Number, Seconds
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


class RpoStatusDocument(DocumentOf[RpoStatus]):
    status: ObjectiveStatus
    reason: str
    next_step: str
    objective_seconds: Duration | None = Field(validation_alias="objective")
    snapshot_id: str | None
    taken_at: ExactTimestamp | None
    age_seconds: Duration | None = Field(validation_alias="age")
    projected_seconds: Duration | None = Field(validation_alias="projected")
    breaks_at: ExactTimestamp | None
    schedule_seconds: Duration | None = Field(validation_alias="max_scheduled_loss")
    schedule_is_too_slow: bool
    covered_until: ExactTimestamp | None


class RtoStatusDocument(DocumentOf[RtoStatus]):
    status: ObjectiveStatus
    reason: str
    next_step: str
    objective_seconds: Duration | None = Field(validation_alias="objective")
    expected_seconds: Duration | None = Field(validation_alias="expected")
    measured_seconds: Duration | None = Field(validation_alias="measured")
    basis: RtoBasis | None
    growth: Number
    drilled_at: ExactTimestamp | None
    snapshot_id: str | None


class RpoHistoryDocument(DocumentOf[RpoHistory]):
    since: ExactTimestamp
    until: ExactTimestamp
    kept_share: Ratio | None = Field(validation_alias="share")
    kept_share_wanted: Number = Field(validation_alias="target_share")
    known_share: Ratio
    budget_left: Ratio | None
    kept_seconds: Duration = Field(validation_alias="met")
    missed_seconds: Duration = Field(validation_alias="missed")
    allowed_seconds: Duration = Field(validation_alias="allowed")
    unknown_seconds: Duration = Field(validation_alias="unknown")
    worst_seconds: Duration = Field(validation_alias="worst")
    breaches: int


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
            exit_status=report.actionable_status.exit_status,
            rpo=RpoStatusDocument.of(report.rpo),
            rto=RtoStatusDocument.of(report.rto),
            history=None if report.history is None else RpoHistoryDocument.of(report.history),
            drills=[ListedDrillDocument.of(snapshot, verification) for snapshot, verification in drills],
        )


class RecoveryEstimateDocument(DocumentOf[RecoveryTimeEstimate]):
    seconds: Seconds
    restore_seconds: Seconds
    nodes_seconds: Seconds
    basis: RtoBasis
    drilled_at: ExactTimestamp | None
    drilled_snapshot_id: str | None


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
