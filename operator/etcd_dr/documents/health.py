"""The JSON output of `etcd-dr status health` and `etcd-dr members`. Unknown values are null and are never omitted."""

from __future__ import annotations

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, EtcdId, ExactTimestamp, Number, Seconds
from etcd_dr.documents.common import FindingDocument
from etcd_dr.documents.defragmentation import DefragmentationDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.members.observation import Certificate, CertificateRole
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict


class QuorumDocument(DocumentOf[Quorum]):
    verdict: QuorumVerdict
    reason: str
    voters: int | None
    needed: int | None
    answering: int
    agreeing: int
    tolerance: int | None
    view_is_partial: bool
    would_tell: str


class MemberHealthDocument(DocumentOf[MemberHealth]):
    """The health of one member. Latency and clock measurements are not rounded."""

    label: str
    role: MemberRole
    answers: bool = Field(validation_alias="is_reachable")
    endpoint: str | None
    member_id: EtcdId | None
    is_configured: bool
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    failure_code: str
    failure: str
    version: str | None
    has_leader: bool | None
    answers_quorum_read: bool | None = Field(validation_alias="serves_quorum_reads")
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


class CertificateDocument(DocumentOf[Certificate]):
    role: CertificateRole
    subject: str
    issuer: str
    serial: str
    not_before: ExactTimestamp
    not_after: ExactTimestamp
    source: str
    key_id: str
    issuer_key_id: str


class MemberListDocument(DocumentOf[HealthReport]):
    cluster: str
    cluster_id: EtcdId | None
    members: list[MemberHealthDocument]


class HealthDocument(DocumentOf[HealthReport]):
    version: int = 1
    cluster: str
    cluster_id: EtcdId | None
    taken_at: ExactTimestamp
    duration_seconds: Seconds = Field(validation_alias="seconds")
    severity: Severity
    exit_status: int
    summary: str
    quorum: QuorumDocument
    members: list[MemberHealthDocument]
    findings: list[FindingDocument]
    certificates: list[CertificateDocument]
    defragmented: list[DefragmentationDocument]
