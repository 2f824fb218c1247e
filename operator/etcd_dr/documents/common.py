"""JSON documents shared by several commands and the status API."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.errors import Failure


class FailureDocument(JsonDocument):
    code: str
    message: str
    next_step: str

    @classmethod
    def of(cls, failure: Failure) -> Self:
        return cls(code=failure.code, message=failure.message, next_step=failure.next_step)


class FindingDocument(JsonDocument):
    code: str
    severity: Severity
    member: str | None
    summary: str
    next_step: str
    evidence: dict[str, EvidenceValue]
    """The values that support the finding. Numbers are not rounded."""

    @classmethod
    def of(cls, finding: Finding) -> Self:
        return cls(
            code=finding.code,
            severity=finding.severity,
            member=finding.member,
            summary=finding.summary,
            next_step=finding.next_step,
            evidence=dict(finding.evidence),
        )
