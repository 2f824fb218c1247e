"""JSON documents for snapshots and other catalog entries."""

from __future__ import annotations

from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, JsonDocument, Timestamp, only_with_copies
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import UncommittedEntry, UnreadableEntry, VanishedSnapshot
from etcd_dr.domain.snapshots.cautions import CautionKind
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot
from etcd_dr.domain.snapshots.keys import NeededKey
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot, SnapshotLocation
from etcd_dr.domain.snapshots.verification import VerificationLevel


class SignatureDocument(DocumentOf[SignatureCheck]):
    standing: SignatureStatus = Field(validation_alias="status")
    signer: str | None = Field(validation_alias="signed_by")


class SnapshotLocationDocument(JsonDocument):
    store: str
    damage: str | None

    @classmethod
    def of(cls, location: SnapshotLocation) -> Self:
        return cls(store=location.store, damage=location.damage or None)


class SnapshotDocument(JsonDocument):
    """A summary of one snapshot.

    The summary is built without parsing the snapshot's manifest, so that listing many snapshots is fast.
    """

    id: str
    cluster: str
    taken_at: Timestamp
    current_at: Timestamp | None
    reason: str
    revision: int
    compact_revision: int
    live_keys: int
    all_records: int
    database_bytes: int
    stored_bytes: int
    level: VerificationLevel | None
    is_proven: bool
    is_damaged: bool
    data: DataPresence
    is_archived: bool
    is_pinned: bool
    is_encrypted: bool
    etcd_version: str | None
    kubernetes_versions: tuple[str, ...]
    member: str | None
    signature: SignatureDocument
    locations: tuple[SnapshotLocationDocument, ...] = only_with_copies()

    @classmethod
    def of(cls, snapshot: Snapshot, **subclass_fields: object) -> Self:
        return cls(
            id=snapshot.summary.id,
            cluster=snapshot.summary.cluster,
            taken_at=snapshot.taken_at,
            current_at=snapshot.current_at,
            reason=snapshot.summary.reason,
            revision=snapshot.summary.revision,
            compact_revision=snapshot.summary.compact_revision,
            live_keys=snapshot.summary.live_keys,
            all_records=snapshot.summary.all_records,
            database_bytes=snapshot.summary.database_bytes,
            stored_bytes=snapshot.summary.stored_size_bytes,
            level=snapshot.level,
            is_proven=snapshot.is_verified,
            is_damaged=snapshot.is_damaged,
            data=snapshot.data,
            is_archived=snapshot.is_archived,
            is_pinned=snapshot.is_pinned,
            is_encrypted=snapshot.summary.is_encrypted,
            etcd_version=snapshot.summary.etcd_version,
            kubernetes_versions=snapshot.summary.kubernetes_versions,
            member=snapshot.summary.member_name,
            signature=SignatureDocument.of(snapshot.signature),
            locations=tuple(map(SnapshotLocationDocument.of, snapshot.locations)),
            **subclass_fields,
        )


class CautionDocument(JsonDocument):
    kind: CautionKind
    message: str

    @classmethod
    def of(cls, caution: Finding) -> Self:
        return cls(kind=CautionKind(caution.code), message=caution.summary)


class VanishedSnapshotDocument(DocumentOf[VanishedSnapshot]):
    snapshot_id: str
    named_by: str


class HiddenSnapshotDocument(DocumentOf[HiddenSnapshot]):
    snapshot_id: str
    taken_at: Timestamp
    hidden_at: Timestamp


class HiddenCheckFailureDocument(DocumentOf[HiddenCheckFailure]):
    error_code: str
    reason: str
    next_step: str
    is_versioned: bool | None


class UnreadableEntryDocument(DocumentOf[UnreadableEntry]):
    name: str
    code: str
    reason: str


class UncommittedEntryDocument(DocumentOf[UncommittedEntry]):
    name: str
    newest_object_at: Timestamp
    objects: int = Field(validation_alias="object_count")
    bytes: int = Field(validation_alias="size_bytes")


class NeededKeyDocument(DocumentOf[NeededKey]):
    recipients: tuple[str, ...]
    snapshots: int = Field(validation_alias="snapshot_count")
    newest_id: str
    newest_taken_at: Timestamp = Field(validation_alias="newest_at")
    is_at_hand: bool | None = Field(validation_alias="is_available")
    summary: str
    next_step: str
