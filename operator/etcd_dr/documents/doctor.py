"""The JSON output of `etcd-dr doctor`."""

from __future__ import annotations

from typing import Any, Self

from etcd_dr.documents.base import EtcdId, ExactTimestamp, JsonDocument, Seconds
from etcd_dr.documents.common import FindingDocument
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.talos.findings.legacy_codes import legacy_code_for
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation


class FindingCodeDocument(JsonDocument):
    """The output of `etcd-dr doctor --explain`."""

    code: str
    symptom: str
    checked: str
    remedy: str


class LegacyFindingDocument(FindingDocument):
    """A duplicate of a finding under its legacy code, for scripts that still match on that code."""

    same_as: str
    """The finding's current code."""


class TalosNodeDocument(JsonDocument):
    address: str
    answers: bool
    version: str | None
    machine_type: Any
    """Normally a string. The value is passed through from the Talos API without validation."""
    etcd: str | None
    etcd_healthy: bool | None
    member_id: EtcdId | None
    is_leader: bool | None
    is_learner: bool | None
    db_size_bytes: int | None
    failure: str | None

    @classmethod
    def of(cls, node: TalosReport) -> Self:
        service = node.service("etcd")
        status = node.status.value
        return cls(
            address=node.address,
            answers=node.is_reachable,
            version=None if node.version.value is None else node.version.value.tag,
            machine_type=node.machine_type.value,
            etcd=None if service is None else service.state,
            etcd_healthy=None if service is None else service.is_healthy,
            member_id=None if status is None else status.member_id,
            is_leader=None if status is None else status.is_leader,
            is_learner=None if status is None else status.is_learner,
            db_size_bytes=None if status is None else status.db_size_bytes,
            failure=str(node.version.failure) if node.version.failure and not node.is_reachable else None,
        )


class HostNodeDocument(JsonDocument):
    """The state of a node and its etcd member on any platform other than Talos."""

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
    version: int = 1
    cluster: str
    platform: str
    taken_at: ExactTimestamp
    duration_seconds: Seconds
    severity: Severity
    exit_status: int
    summary: str
    has_quorum: bool | None
    nodes: list[HostNodeDocument | TalosNodeDocument]
    findings: list[LegacyFindingDocument | FindingDocument]
    not_looked_at: list[str]

    @classmethod
    def of(cls, report: DoctorReport) -> Self:
        return cls(
            cluster=report.cluster,
            platform=report.platform,
            taken_at=report.observation.taken_at,
            duration_seconds=report.seconds,
            severity=report.severity,
            exit_status=report.exit_status,
            summary=report.summary,
            has_quorum=report.observation.has_quorum,
            nodes=_node_documents(report.observation),
            findings=_finding_documents(report),
            not_looked_at=[str(probe) for probe in report.failed_probes],
        )


def _node_documents(observation: HostsObservation | TalosObservation) -> list[HostNodeDocument | TalosNodeDocument]:
    if isinstance(observation, HostsObservation):
        return [HostNodeDocument.of(node, observation.member_of(node)) for node in observation.nodes]
    return [TalosNodeDocument.of(node) for node in observation.nodes]


def _finding_documents(report: DoctorReport) -> list[FindingDocument]:
    """Return the report's findings. On Talos, a finding that has a legacy code is listed under both codes."""
    documents = []
    for finding in report.findings:
        document = FindingDocument.of(finding)
        documents.append(document)
        legacy_code = legacy_code_for(finding) if isinstance(report.observation, TalosObservation) else None
        if legacy_code is not None:
            documents.append(
                LegacyFindingDocument(
                    code=legacy_code,
                    severity=document.severity,
                    member=document.member,
                    summary=document.summary,
                    next_step=document.next_step,
                    evidence=document.evidence,
                    same_as=document.code,
                )
            )
    return documents
