"""The JSON output of `etcd-dr status health` and `etcd-dr members`. Unknown values are null and are never omitted."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import EtcdId, ExactTimestamp, JsonDocument, Number, Seconds
from etcd_dr.documents.common import FindingDocument
from etcd_dr.documents.defragmentation import DefragmentationDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.members.observation import Certificate, CertificateRole
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict


class QuorumDocument(JsonDocument):
    verdict: QuorumVerdict
    reason: str
    voters: int | None
    needed: int | None
    answering: int
    agreeing: int
    tolerance: int | None
    view_is_partial: bool
    would_tell: str

    @classmethod
    def of(cls, quorum: Quorum) -> Self:
        return cls(
            verdict=quorum.verdict,
            reason=quorum.reason,
            voters=quorum.voters,
            needed=quorum.needed,
            answering=quorum.answering,
            agreeing=quorum.agreeing,
            tolerance=quorum.tolerance,
            view_is_partial=quorum.view_is_partial,
            would_tell=quorum.would_tell,
        )


class MemberHealthDocument(JsonDocument):
    """The health of one member. Latency and clock measurements are not rounded."""

    label: str
    role: MemberRole
    answers: bool
    endpoint: str | None
    member_id: EtcdId | None
    is_configured: bool
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    failure_code: str
    failure: str
    version: str | None
    has_leader: bool | None
    answers_quorum_read: bool | None
    revision: int | None
    revision_lag: int | None
    raft_term: int | None
    raft_applied_index: int | None
    applied_lag: int | None
    db_size_bytes: int | None
    db_in_use_bytes: int | None
    db_quota_bytes: int | None
    round_trip_seconds: Number | None
    clock_offset_seconds: Number | None
    clock_resolution_seconds: Number | None
    certificate_not_after: ExactTimestamp | None
    alarms: tuple[str, ...]

    @classmethod
    def of(cls, member: MemberHealth) -> Self:
        return cls(
            label=member.label,
            role=member.role,
            answers=member.is_reachable,
            endpoint=member.endpoint,
            member_id=member.member_id,
            is_configured=member.is_configured,
            peer_urls=member.peer_urls,
            client_urls=member.client_urls,
            failure_code=member.failure_code,
            failure=member.failure,
            version=member.version,
            has_leader=member.has_leader,
            answers_quorum_read=member.serves_quorum_reads,
            revision=member.revision,
            revision_lag=member.revision_lag,
            raft_term=member.raft_term,
            raft_applied_index=member.raft_applied_index,
            applied_lag=member.applied_lag,
            db_size_bytes=member.db_size_bytes,
            db_in_use_bytes=member.db_in_use_bytes,
            db_quota_bytes=member.db_quota_bytes,
            round_trip_seconds=member.round_trip_seconds,
            clock_offset_seconds=member.clock_offset_seconds,
            clock_resolution_seconds=member.clock_resolution_seconds,
            certificate_not_after=member.certificate_not_after,
            alarms=member.alarms,
        )


class CertificateDocument(JsonDocument):
    role: CertificateRole
    subject: str
    issuer: str
    serial: str
    not_before: ExactTimestamp
    not_after: ExactTimestamp
    source: str
    key_id: str
    issuer_key_id: str

    @classmethod
    def of(cls, certificate: Certificate) -> Self:
        return cls(
            role=certificate.role,
            subject=certificate.subject,
            issuer=certificate.issuer,
            serial=certificate.serial,
            not_before=certificate.not_before,
            not_after=certificate.not_after,
            source=certificate.source,
            key_id=certificate.key_id,
            issuer_key_id=certificate.issuer_key_id,
        )


class MemberListDocument(JsonDocument):
    cluster: str
    cluster_id: EtcdId | None
    members: list[MemberHealthDocument]

    @classmethod
    def of(cls, report: HealthReport) -> Self:
        return cls(
            cluster=report.cluster,
            cluster_id=report.cluster_id,
            members=[MemberHealthDocument.of(member) for member in report.members],
        )


class HealthDocument(JsonDocument):
    version: int = 1
    cluster: str
    cluster_id: EtcdId | None
    taken_at: ExactTimestamp
    duration_seconds: Seconds
    severity: Severity
    exit_status: int
    summary: str
    quorum: QuorumDocument
    members: list[MemberHealthDocument]
    findings: list[FindingDocument]
    certificates: list[CertificateDocument]
    defragmented: list[DefragmentationDocument]

    @classmethod
    def of(cls, report: HealthReport) -> Self:
        return cls(
            cluster=report.cluster,
            cluster_id=report.cluster_id,
            taken_at=report.taken_at,
            duration_seconds=report.seconds,
            severity=report.severity,
            exit_status=report.exit_status,
            summary=report.summary,
            quorum=QuorumDocument.of(report.quorum),
            members=[MemberHealthDocument.of(member) for member in report.members],
            findings=[FindingDocument.of(finding) for finding in report.findings],
            certificates=[CertificateDocument.of(certificate) for certificate in report.certificates],
            defragmented=[DefragmentationDocument.of(result) for result in report.defragmented],
        )
