"""The JSON output that is specific to Talos."""

from __future__ import annotations

from typing import Any, Self

from etcd_dr.documents.base import EtcdId, JsonDocument
from etcd_dr.documents.common import FindingDocument
from etcd_dr.documents.doctor import DoctorDocument
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.talos.findings.legacy_codes import legacy_code_for
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation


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
    """The state of the etcd service. If Talos 1.15 or later lists no such service, the phase of the membership."""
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
            etcd=node.etcd_state or None,
            etcd_healthy=None if service is None else service.is_healthy,
            member_id=None if status is None else status.member_id,
            is_leader=None if status is None else status.is_leader,
            is_learner=None if status is None else status.is_learner,
            db_size_bytes=None if status is None else status.db_size_bytes,
            failure=str(node.version.failure) if node.version.failure and not node.is_reachable else None,
        )


def talos_doctor_document(report: DoctorReport) -> DoctorDocument:
    nodes = report.observation_as(TalosObservation).nodes
    return DoctorDocument.of(report, map(TalosNodeDocument.of, nodes), _finding_documents(report))


def _finding_documents(report: DoctorReport) -> list[FindingDocument]:
    """Return the report's findings. A finding that has a legacy code is listed under both codes."""
    documents = []
    for finding in report.findings:
        document = FindingDocument.of(finding)
        documents.append(document)
        legacy_code = legacy_code_for(finding)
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
