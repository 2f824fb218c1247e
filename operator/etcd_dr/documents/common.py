"""JSON documents shared by several commands and the status API."""

from __future__ import annotations

from etcd_dr.documents.base import DocumentOf
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.errors import Failure


class FailureDocument(DocumentOf[Failure]):
    code: str
    message: str
    next_step: str


class FindingDocument(DocumentOf[Finding]):
    code: str
    severity: Severity
    member: str | None
    summary: str
    next_step: str
    evidence: dict[str, EvidenceValue]
    """The values that support the finding. Numbers are not rounded."""
