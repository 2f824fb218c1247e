"""The JSON output of `etcd-dr snapshot verify` and `etcd-dr drill`."""

from __future__ import annotations

from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, JsonDocument, Seconds, only_with_copies
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.copy_commands import (
    CopyProblemDocument,
)
from etcd_dr.documents.records import EnvironmentDifferenceDocument, KeyFileCheckDocument, VerificationDocument
from etcd_dr.documents.reprovision import ReprovisionStatusDocument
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
    verifications: tuple[VerificationDocument, ...] = Field(serialization_alias="proofs")
    not_made: tuple[SkippedVerificationDocument, ...]
    not_recorded: str | None
    control_plane_files: VerificationResult | None = Field(serialization_alias="companions")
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


class DrillCheckDocument(DocumentOf[DrillCheck]):
    name: str
    passed: bool | None
    detail: str


class DrillRunDocument(JsonDocument):
    snapshot: SnapshotDocument
    is_restorable: bool
    meets_objective: bool | None
    checks: tuple[DrillCheckDocument, ...]
    verification: VerificationDocument = Field(serialization_alias="proof")
    not_recorded: str | None
    duration_seconds: Seconds
    key_files: tuple[KeyFileCheckDocument, ...]
    differences: tuple[EnvironmentDifferenceDocument, ...]
    reprovision: ReprovisionStatusDocument = Field(serialization_alias="rebuild")


class ListedDrillDocument(JsonDocument):
    snapshot: SnapshotDocument
    verification: VerificationDocument = Field(serialization_alias="proof")

    @classmethod
    def of(cls, snapshot: Snapshot, verification: Verification) -> Self:
        return cls(snapshot=SnapshotDocument.of(snapshot), verification=VerificationDocument.of(verification))


class DrillListDocument(JsonDocument):
    cluster: str
    drills: tuple[ListedDrillDocument, ...]
