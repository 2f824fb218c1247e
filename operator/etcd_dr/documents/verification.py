"""The JSON output of `etcd-dr snapshot verify` and `etcd-dr drill`."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument, Seconds, only_with_copies
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.copy_commands import (
    CopyProblemDocument,
)
from etcd_dr.documents.rebuild import RebuildStatusDocument
from etcd_dr.documents.records import EnvironmentDifferenceDocument, KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument, UnreadableEntryDocument
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import DrillCheck, Verification, VerificationLevel, VerificationResult


class SkippedVerificationDocument(JsonDocument):
    level: VerificationLevel
    code: str
    reason: str


class ChangeLogVerificationDocument(JsonDocument):
    result: VerificationResult
    detail: str
    behind: str
    changes: int


class VerifiedSnapshotDocument(JsonDocument):
    snapshot: SnapshotDocument
    is_damaged: bool
    proofs: tuple[VerificationDocument, ...]
    not_made: tuple[SkippedVerificationDocument, ...]
    not_recorded: str | None
    companions: VerificationResult | None
    duration_seconds: Seconds
    key_files: tuple[KeyFileCheckDocument, ...]
    changes: ChangeLogVerificationDocument | None
    error: FailureDocument | None


class StoreVerifyDocument(JsonDocument):
    store: str
    verified: tuple[VerifiedSnapshotDocument, ...]
    absent: list[str]
    unreadable: tuple[UnreadableEntryDocument, ...]
    problems: tuple[CopyProblemDocument, ...]
    repaired: list[str]
    error: FailureDocument | None


class SnapshotVerifyDocument(JsonDocument):
    cluster: str
    verified: tuple[VerifiedSnapshotDocument, ...]
    unreadable: tuple[UnreadableEntryDocument, ...]
    stores: tuple[StoreVerifyDocument, ...] = only_with_copies()


class DrillCheckDocument(JsonDocument):
    name: str
    passed: bool | None
    detail: str

    @classmethod
    def of(cls, check: DrillCheck) -> Self:
        return cls(name=check.name, passed=check.passed, detail=check.detail)


class DrillRunDocument(JsonDocument):
    snapshot: SnapshotDocument
    is_restorable: bool
    meets_objective: bool | None
    checks: tuple[DrillCheckDocument, ...]
    proof: VerificationDocument
    not_recorded: str | None
    duration_seconds: Seconds
    key_files: tuple[KeyFileCheckDocument, ...]
    differences: tuple[EnvironmentDifferenceDocument, ...]
    rebuild: RebuildStatusDocument


class ListedDrillDocument(JsonDocument):
    snapshot: SnapshotDocument
    proof: VerificationDocument

    @classmethod
    def of(cls, snapshot: Snapshot, verification: Verification) -> Self:
        return cls(snapshot=SnapshotDocument.of(snapshot), proof=VerificationDocument.of(verification))


class DrillListDocument(JsonDocument):
    cluster: str
    drills: tuple[ListedDrillDocument, ...]
