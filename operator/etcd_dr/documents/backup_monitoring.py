"""The JSON output of `etcd-dr snapshot verify-external`."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import DocumentOf, ExactTimestamp, JsonDocument, Number
from etcd_dr.domain.external_backups.evaluation import find_padding_warning
from etcd_dr.domain.external_backups.ledger import BadFile
from etcd_dr.domain.external_backups.padding import PaddingWarning
from etcd_dr.domain.findings import EvidenceValue, Severity
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel


class ExternalBackupWarningDocument(DocumentOf[PaddingWarning]):
    code: str
    summary: str
    next_step: str
    command: str


class ExternalBackupFileDocument(JsonDocument):
    name: str | None
    taken_at: ExactTimestamp
    size_bytes: int
    is_good: bool
    fault: str | None
    reason: str | None
    snapshot_id: str | None = None
    revision: int | None = None
    live_keys: int | None = None
    proven: VerificationLevel | None = None
    warnings: tuple[ExternalBackupWarningDocument, ...] = ()

    @classmethod
    def of(cls, file: Snapshot | BadFile) -> Self:
        if isinstance(file, BadFile):
            return cls(
                name=file.name,
                taken_at=file.taken_at,
                size_bytes=file.size_bytes,
                is_good=False,
                fault=file.code,
                reason=file.reason,
            )
        summary = file.summary
        padding = find_padding_warning(file)
        return cls(
            name=summary.external_file.name if summary.external_file is not None else None,
            taken_at=file.taken_at,
            size_bytes=summary.stored_size_bytes,
            is_good=file.is_verified,
            fault="snapshot.damaged" if file.is_damaged else None,
            reason=file.damage or None,
            snapshot_id=str(file.id),
            revision=summary.revision,
            live_keys=summary.live_keys,
            proven=file.level,
            warnings=() if padding is None else (ExternalBackupWarningDocument.of(padding),),
        )


class ExternalBackupFindingDocument(JsonDocument):
    code: str
    severity: Severity
    summary: str
    next_step: str
    evidence: dict[str, EvidenceValue]


class SkippedFileCountDocument(JsonDocument):
    what: str
    files: int


class SkippedFileDocument(JsonDocument):
    name: str
    what: str


class ExternalBackupsDocument(JsonDocument):
    version: int = 1
    cluster: str | None
    watched: str
    is_kept: bool
    severity: Severity
    exit_status: int
    summary: str
    interval_seconds: float | None
    files: tuple[ExternalBackupFileDocument, ...]
    findings: tuple[ExternalBackupFindingDocument, ...]
    passed_over: tuple[SkippedFileCountDocument, ...]
    skipped: tuple[SkippedFileDocument, ...]
    not_read: int
    still_written: tuple[str, ...]
    restored_in_seconds: Number | None
    drill_problem: str | None
