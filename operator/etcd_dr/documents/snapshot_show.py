"""The JSON output of `etcd-dr snapshot show`."""

from __future__ import annotations

from pydantic import Field

from etcd_dr.documents.base import JsonDocument, Timestamp
from etcd_dr.documents.records import ManifestDocument, PinDocument, UsageTableDocument, VerificationDocument
from etcd_dr.documents.snapshot_list import ListedSnapshotDocument
from etcd_dr.documents.snapshots import NeededKeyDocument


class ShownRestorePointDocument(JsonDocument):
    at: Timestamp
    revision: int | None
    stored_bytes: int


class SnapshotShowDocument(ListedSnapshotDocument):
    data_url: str
    manifest: ManifestDocument
    verifications: tuple[VerificationDocument, ...] = Field(serialization_alias="proofs")
    pin: PinDocument | None
    needed_keys: tuple[NeededKeyDocument, ...]
    restore_point: ShownRestorePointDocument | None = Field(serialization_alias="moment")
    usage: UsageTableDocument | None
