"""The JSON output of `etcd-dr doctor`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Self

from pydantic import SerializeAsAny

from etcd_dr.documents.base import EtcdId, ExactTimestamp, JsonDocument, Seconds
from etcd_dr.documents.common import FindingDocument
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.nodes.report import NodeReport


class FindingCodeDocument(JsonDocument):
    """The output of `etcd-dr doctor --explain`."""

    code: str
    symptom: str
    checked: str
    remedy: str


class HostNodeDocument(JsonDocument):
    """The state of a node and its etcd member, as inspected through a shell."""

    name: str
    place: str
    answers: bool
    hostname: str | None
    etcd_running: bool | None
    etcd_version: str | None
    member_name: str | None
    member_id: EtcdId | None
    data_dir: str | None
    db_size_bytes: int | None
    failure: str | None

    @classmethod
    def of(cls, node: NodeReport, member: Member | None) -> Self:
        etcd = node.etcd
        return cls(
            name=node.name,
            place=node.location,
            answers=node.is_reachable,
            hostname=node.hostname or None,
            etcd_running=node.is_running,
            etcd_version=None if etcd is None else node.etcd_version,
            member_name=etcd.member_name if etcd is not None and etcd.settings else None,
            member_id=None if member is None else member.id,
            data_dir=None if etcd is None else etcd.data_dir,
            db_size_bytes=None if node.data is None else node.data.database_bytes,
            failure=None if node.failure is None else str(node.failure),
        )


class DoctorDocument(JsonDocument):
    """The output of `etcd-dr doctor`. The keys of `nodes` and `findings` depend on the platform."""

    version: int = 1
    cluster: str
    platform: str
    taken_at: ExactTimestamp
    duration_seconds: Seconds
    severity: Severity
    exit_status: int
    summary: str
    has_quorum: bool | None
    nodes: list[SerializeAsAny[JsonDocument]]
    findings: list[SerializeAsAny[FindingDocument]]
    not_looked_at: list[str]

    @classmethod
    def of(cls, report: DoctorReport, nodes: Iterable[JsonDocument], findings: Iterable[FindingDocument]) -> Self:
        return cls(
            cluster=report.cluster,
            platform=report.platform,
            taken_at=report.observation.taken_at,
            duration_seconds=report.seconds,
            severity=report.severity,
            exit_status=report.exit_status,
            summary=report.summary,
            has_quorum=report.observation.has_quorum,
            nodes=list(nodes),
            findings=list(findings),
            not_looked_at=[str(probe) for probe in report.failed_probes],
        )
