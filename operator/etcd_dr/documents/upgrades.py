"""The JSON output of `etcd-dr upgrade check`, `upgrade status` and `upgrade rollback-plan`."""

from __future__ import annotations

from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, EtcdId, ExactTimestamp, JsonDocument, Seconds
from etcd_dr.documents.common import FindingDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.upgrade_facts import MemberUpgradeFacts, RollbackSnapshot
from etcd_dr.domain.nodes.releases import UpgradeTarget, format_minor
from etcd_dr.domain.upgrades.report import OutlookVerdict, UncheckedUpgradeItem, UpgradeReport
from etcd_dr.domain.upgrades.status import (
    MemberVersions,
    RollbackPath,
    RollbackPathName,
    UpgradeStage,
    format_member,
)
from etcd_dr.domain.upgrades.status_report import UpgradeStatusReport


class UpgradeTargetDocument(JsonDocument):
    etcd: str
    brought_by: str | None

    @classmethod
    def of(cls, target: UpgradeTarget) -> Self:
        return cls(etcd=str(target), brought_by=target.bundled_with or None)


class UpgradeMemberDocument(JsonDocument):
    member: str
    id: EtcdId | None
    version: str | None
    program: str | None
    seen: list[str]

    @classmethod
    def of(cls, member: MemberUpgradeFacts) -> Self:
        return cls(
            member=member.label,
            id=member.member_id,
            version=None if member.running is None else str(member.running),
            program=member.program or None,
            seen=member.inspected_sources,
        )


class UncheckedItemDocument(JsonDocument):
    member: str | None
    what: str
    reason: str

    @classmethod
    def of(cls, item: UncheckedUpgradeItem) -> Self:
        return cls(member=item.member or None, what=item.subject, reason=item.reason)


class UpgradeCheckSnapshotDocument(JsonDocument):
    snapshot: str
    taken_at: ExactTimestamp
    etcd: str

    @classmethod
    def of(cls, snapshot: RollbackSnapshot) -> Self:
        return cls(snapshot=snapshot.id, taken_at=snapshot.taken_at, etcd=str(snapshot.version))


class UpgradeCheckDocument(JsonDocument):
    version: int = 1
    cluster: str
    severity: Severity
    exit_status: int
    summary: str
    running: str
    coming: UpgradeTargetDocument
    members: list[UpgradeMemberDocument]
    findings: list[FindingDocument]
    not_looked_at: list[UncheckedItemDocument]
    rollback_snapshot: UpgradeCheckSnapshotDocument | None = Field(serialization_alias="way_back")
    duration_seconds: Seconds

    @classmethod
    def of(cls, report: UpgradeReport) -> Self:
        survey = report.survey
        return cls(
            cluster=report.cluster,
            severity=report.severity,
            exit_status=report.exit_status,
            summary=report.summary,
            running=survey.running_label,
            coming=UpgradeTargetDocument.of(survey.target),
            members=[UpgradeMemberDocument.of(member) for member in survey.members],
            findings=[FindingDocument.of(finding) for finding in report.findings],
            not_looked_at=[UncheckedItemDocument.of(item) for item in report.unchecked],
            rollback_snapshot=None
            if survey.rollback_snapshot is None
            else UpgradeCheckSnapshotDocument.of(survey.rollback_snapshot),
            duration_seconds=report.seconds,
        )


class UpgradeOutlookDocument(JsonDocument):
    """A cluster's readiness for the next minor version of etcd, as reported by the status API."""

    etcd: str
    verdict: OutlookVerdict
    next_step: str
    running: str
    findings: list[FindingDocument]
    not_looked_at: list[UncheckedItemDocument]

    @classmethod
    def of(cls, outlook: UpgradeReport) -> Self:
        return cls(
            etcd=outlook.minor,
            verdict=outlook.verdict,
            next_step=outlook.next_step,
            running=outlook.survey.running_label,
            findings=[FindingDocument.of(finding) for finding in outlook.findings],
            not_looked_at=[UncheckedItemDocument.of(item) for item in outlook.unchecked],
        )


class MemberVersionsDocument(JsonDocument):
    member: str
    version: str | None
    cluster_version: str | None
    storage_version: str | None

    @classmethod
    def of(cls, member: MemberVersions) -> Self:
        return cls(
            member=member.label,
            version=None if member.server is None else str(member.server),
            cluster_version=None if member.cluster is None else format_minor(member.cluster),
            storage_version=None if member.storage is None else format_minor(member.storage),
        )


class UpgradeStatusSnapshotDocument(JsonDocument):
    id: str
    taken_at: ExactTimestamp
    etcd: str

    @classmethod
    def of(cls, snapshot: RollbackSnapshot) -> Self:
        return cls(id=snapshot.id, taken_at=snapshot.taken_at, etcd=str(snapshot.version))


class RollbackPathDocument(DocumentOf[RollbackPath]):
    name: RollbackPathName
    is_open: bool = Field(validation_alias="is_available")
    loses: str = Field(validation_alias="data_loss")
    reason: str
    steps: tuple[str, ...]


class UpgradeStatusDocument(JsonDocument):
    """The output of `etcd-dr upgrade status` and `etcd-dr upgrade rollback-plan`."""

    version: int = 1
    cluster: str
    stage: UpgradeStage
    summary: str
    next_step: str
    cluster_version: str | None
    members: list[MemberVersionsDocument]
    returned_members: dict[str, list[str]]
    back_to: str | None
    kept_snapshot: UpgradeStatusSnapshotDocument | None
    rollback_paths: list[RollbackPathDocument] = Field(serialization_alias="ways")

    @classmethod
    def of(cls, report: UpgradeStatusReport) -> Self:
        progress = report.progress
        return cls(
            cluster=report.inspection.name,
            stage=progress.stage,
            summary=report.advice.summary,
            next_step=report.advice.next_step,
            cluster_version=None if progress.cluster is None else format_minor(progress.cluster),
            members=[MemberVersionsDocument.of(member) for member in progress.members],
            returned_members={label: list(map(format_member, members)) for label, members in report.reappeared.items()},
            back_to=None if report.target is None else format_minor(report.target),
            kept_snapshot=None
            if report.rollback_snapshot is None
            else UpgradeStatusSnapshotDocument.of(report.rollback_snapshot),
            rollback_paths=[RollbackPathDocument.of(path) for path in report.rollback_paths],
        )
