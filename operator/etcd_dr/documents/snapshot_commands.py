"""The JSON output of `etcd-dr snapshot save`, `fetch` and `import`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self

from pydantic import Field

from etcd_dr.documents.base import JsonDocument, Seconds, Timestamp, only_with_copies
from etcd_dr.documents.copy_commands import StoreCopyDocument
from etcd_dr.documents.records import VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.database import DatabaseCopy
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.wal_replay.result import WalReplay


class FailedAttemptDocument(JsonDocument):
    member: str
    endpoint: str
    code: str
    reason: str
    duration_seconds: Seconds


class SavePhaseDocument(JsonDocument):
    name: str
    seconds: Seconds
    bytes: int


class SnapshotSaveDocument(JsonDocument):
    snapshot: SnapshotDocument
    url: str
    verifications: tuple[VerificationDocument, ...] = Field(serialization_alias="proofs")
    warnings: tuple[str, ...]
    failed_attempts: tuple[FailedAttemptDocument, ...]
    phases: tuple[SavePhaseDocument, ...]
    duration_seconds: Seconds
    stores: tuple[StoreCopyDocument, ...] = only_with_copies()


class DatabaseCopyDocument(JsonDocument):
    node: str
    bytes: int
    revision: int | None
    consistent_index: int | None
    problem: str | None

    @classmethod
    def of(cls, copy: DatabaseCopy) -> Self:
        return cls(
            node=copy.address,
            bytes=copy.size_bytes,
            revision=copy.status.current_revision if copy.status is not None else None,
            consistent_index=copy.status.consistent_index if copy.status is not None else None,
            problem=copy.problem or None,
        )


class DisasterCopyDocument(JsonDocument):
    snapshot: SnapshotDocument
    url: str
    is_new: bool
    verifications: tuple[VerificationDocument, ...] = Field(serialization_alias="proofs")
    warnings: tuple[str, ...]
    copies: tuple[DatabaseCopyDocument, ...]
    stores: tuple[StoreCopyDocument, ...] = only_with_copies()


class FetchedRestorePointDocument(JsonDocument):
    at: Timestamp
    revision: int
    changes: int


class MemberDataDocument(JsonDocument):
    origin: str
    revision: int
    added_revisions: int
    missing_writes: int | None

    @classmethod
    def of(cls, replay: WalReplay) -> Self:
        return cls(
            origin=replay.origin,
            revision=replay.status.current_revision if replay.status is not None else 0,
            added_revisions=replay.added_revisions,
            missing_writes=None if replay.wal.problem else replay.remaining_writes + replay.uncertain_writes,
        )


class SnapshotFetchDocument(JsonDocument):
    snapshot: SnapshotDocument | None
    file: str | None
    size_bytes: int | None
    digest: Digest | None
    control_plane_files: tuple[str, ...] = Field(serialization_alias="companions")
    restore_command: str | None
    member_commands: Mapping[str, str]
    restore_point: FetchedRestorePointDocument | None = Field(serialization_alias="moment")
    raised_by: int
    member_data: MemberDataDocument | None = None
    warnings: tuple[str, ...] = ()


class ImportedFileDocument(JsonDocument):
    file: str
    snapshot: SnapshotDocument
    is_new: bool
    layers: tuple[str, ...]
    member_data: MemberDataDocument | None
    warnings: tuple[str, ...]


class RejectedImportDocument(JsonDocument):
    file: str
    code: str
    message: str


class SnapshotImportDocument(JsonDocument):
    cluster: str
    imported: tuple[ImportedFileDocument, ...]
    refused: tuple[RejectedImportDocument, ...]
    stores: tuple[StoreCopyDocument, ...] = only_with_copies()
