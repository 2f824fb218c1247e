"""JSON models for the monthly backup report and the `etcd-dr status report` output."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, Duration, JsonDocument, Number, Seconds, Timestamp
from etcd_dr.documents.readiness import Ratio
from etcd_dr.domain.monthly_report.report import (
    REPORT_SIGNATURE_NAMESPACE,
    DailySnapshotCount,
    ExcludedSnapshot,
    MonthlyReport,
    RemovalCount,
    ReportedDrill,
    ReportOrigin,
    ReportSigner,
    ReportVerdict,
)
from etcd_dr.domain.readiness.objectives import ObjectiveStatus, RtoBasis, RtoStatus
from etcd_dr.domain.readiness.rpo_history import RpoGap
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import EtcdDrError


class RemovalCountDocument(DocumentOf[RemovalCount]):
    """The number of deleted snapshots, grouped by who deleted them and why."""

    by: str
    reason: str
    count: int


class ExcludedSnapshotDocument(DocumentOf[ExcludedSnapshot]):
    snapshot_id: str
    text: str


class SignerCountDocument(JsonDocument):
    signer: str
    count: int


class PlatformCountDocument(JsonDocument):
    platform: str
    count: int


class DailySnapshotsDocument(DocumentOf[DailySnapshotCount]):
    begin: Timestamp = Field(validation_alias="start")
    taken: int
    proven: int = Field(validation_alias="verified")


class MonthlySnapshotsDocument(JsonDocument):
    taken: int
    kept: int
    encrypted: int
    removed: list[RemovalCountDocument]
    proven: int
    levels: dict[str, int]
    damaged: list[ExcludedSnapshotDocument]
    unsigned: list[ExcludedSnapshotDocument]
    vanished: list[ExcludedSnapshotDocument]
    unreadable: list[ExcludedSnapshotDocument]
    signers: list[SignerCountDocument]
    sources: list[PlatformCountDocument]
    days: list[DailySnapshotsDocument]

    @classmethod
    def of(cls, report: MonthlyReport) -> Self:
        return cls(
            taken=report.taken,
            kept=report.retained,
            encrypted=report.encrypted,
            removed=[RemovalCountDocument.of(removals) for removals in report.removed],
            proven=report.verified,
            levels=dict(report.levels),
            damaged=[ExcludedSnapshotDocument.of(snapshot) for snapshot in report.damaged],
            unsigned=[ExcludedSnapshotDocument.of(snapshot) for snapshot in report.unsigned],
            vanished=[ExcludedSnapshotDocument.of(snapshot) for snapshot in report.vanished],
            unreadable=[ExcludedSnapshotDocument.of(snapshot) for snapshot in report.unreadable],
            signers=[SignerCountDocument(signer=name, count=count) for name, count in report.signers.items()],
            sources=[
                PlatformCountDocument(platform=name, count=count) for name, count in report.counts_by_platform.items()
            ],
            days=[DailySnapshotsDocument.of(day) for day in report.days],
        )


class MonthlyDrillDocument(DocumentOf[ReportedDrill]):
    at: Timestamp
    snapshot: str = Field(validation_alias="snapshot_id")
    result: VerificationResult
    rto_seconds: Seconds | None = Field(validation_alias="seconds")
    objective_seconds: Seconds | None
    detail: str


class CoverageGapDocument(DocumentOf[RpoGap]):
    """An interval in which backup coverage was insufficient or is unknown."""

    begin: Timestamp = Field(validation_alias="start")
    end: Timestamp | None = Field(validation_alias="ended_at")
    seconds: Duration = Field(validation_alias="length")
    loss_seconds: Duration | None = Field(validation_alias="loss")


class MonthlyRpoDocument(JsonDocument):
    objective_seconds: Duration | None
    gap_limit_seconds: Duration
    kept_share: Ratio | None
    kept_share_wanted: Number | None
    kept_seconds: Duration | None
    missed_seconds: Duration | None
    unknown_seconds: Duration | None
    worst_seconds: Duration | None
    gaps: list[CoverageGapDocument]
    unknown: list[CoverageGapDocument]

    @classmethod
    def of(cls, report: MonthlyReport) -> Self:
        history = report.history
        return cls(
            objective_seconds=report.settings.objectives.rpo,
            gap_limit_seconds=report.settings.gap_limit,
            kept_share=None if history is None else history.share,
            kept_share_wanted=report.settings.target_share,
            kept_seconds=None if history is None else history.met,
            missed_seconds=None if history is None else history.missed,
            unknown_seconds=None if history is None else history.unknown,
            worst_seconds=None if history is None else history.worst,
            gaps=[CoverageGapDocument.of(gap) for gap in report.gaps],
            unknown=[CoverageGapDocument.of(gap) for gap in report.unknown],
        )


class MonthlyRtoDocument(JsonDocument):
    """The status of the recovery time objective (RTO) at the end of the reporting period."""

    objective_seconds: Duration | None
    status: ObjectiveStatus | None
    """None if the RTO was not evaluated because the recovery time could not be estimated."""
    expected_seconds: Duration | None
    basis: RtoBasis | None

    @classmethod
    def of(cls, rto: RtoStatus) -> Self:
        return cls(
            objective_seconds=rto.objective,
            status=rto.status if rto.basis else None,
            expected_seconds=rto.expected,
            basis=rto.basis,
        )


class ReportOriginDocument(JsonDocument):
    at: Timestamp
    by: str
    tool_version: str
    store: str
    retention: str
    snapshots_by: tuple[str, ...]

    @classmethod
    def of(cls, origin: ReportOrigin, report: MonthlyReport) -> Self:
        return cls(
            at=report.created_at,
            by=origin.created_by,
            tool_version=origin.tool_version,
            store=origin.store,
            retention=origin.retention,
            snapshots_by=report.tool_versions,
        )


class ReportSignerDocument(DocumentOf[ReportSigner]):
    name: str
    key: str
    fingerprint: str


class ReportFileSignerDocument(ReportSignerDocument):
    namespace: str = REPORT_SIGNATURE_NAMESPACE


class MonthlyReportDocument(JsonDocument):
    version: int = 1
    cluster: str
    month: str
    time_zone: str
    since: Timestamp | None
    until: Timestamp
    is_over: bool
    answer: ReportVerdict
    summary: str
    remarks: tuple[str, ...]
    snapshots: MonthlySnapshotsDocument
    drills: list[MonthlyDrillDocument]
    last_good_drill_at: Timestamp | None
    rpo: MonthlyRpoDocument
    rto: MonthlyRtoDocument
    etcd_versions: tuple[str, ...]
    made: ReportOriginDocument
    signer: ReportFileSignerDocument | None

    @classmethod
    def of(cls, report: MonthlyReport, origin: ReportOrigin) -> Self:
        return cls(
            cluster=report.cluster,
            month=str(report.month),
            time_zone=report.month.time_zone,
            since=report.since,
            until=report.until,
            is_over=report.until == report.month.end,
            answer=report.verdict,
            summary=report.summary,
            remarks=report.remarks,
            snapshots=MonthlySnapshotsDocument.of(report),
            drills=[MonthlyDrillDocument.of(drill) for drill in report.drills],
            last_good_drill_at=report.last_good_drill_at,
            rpo=MonthlyRpoDocument.of(report),
            rto=MonthlyRtoDocument.of(report.rto),
            etcd_versions=report.etcd_versions,
            made=ReportOriginDocument.of(origin, report),
            signer=None if origin.signer is None else ReportFileSignerDocument.of(origin.signer),
        )


class WrittenReportDocument(JsonDocument):
    cluster: str
    answer: ReportVerdict
    summary: str
    files: list[str]

    @classmethod
    def of(cls, report: MonthlyReport, files: Sequence[Path]) -> Self:
        return cls(
            cluster=report.cluster, answer=report.verdict, summary=report.summary, files=[str(file) for file in files]
        )


class FailedReportDocument(JsonDocument):
    cluster: str
    code: str
    message: str
    next_step: str

    @classmethod
    def of(cls, cluster: str, error: EtcdDrError) -> Self:
        return cls(cluster=cluster, code=error.code, message=str(error), next_step=error.next_step)


class ReportRunDocument(JsonDocument):
    """The output of `etcd-dr status report`."""

    month: str
    directory: str
    signer: ReportSignerDocument | None
    reports: list[WrittenReportDocument]
    refused: list[FailedReportDocument]
