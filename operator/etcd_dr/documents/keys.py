"""The JSON output of `etcd-dr config keygen` and `etcd-dr snapshot sign`."""

from __future__ import annotations

from pydantic import Field

from etcd_dr.documents.base import JsonDocument, only_with_copies
from etcd_dr.documents.copy_commands import StoreCopyDocument
from etcd_dr.documents.records import VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.documents.verification import SkippedVerificationDocument


class PublicKeyDocument(JsonDocument):
    file: str
    public_key: str


class SigningKeyDocument(JsonDocument):
    file: str
    public_key_file: str
    signer: str


class EncryptionKeyDocument(JsonDocument):
    file: str
    recipient: str


class SigningResultDocument(JsonDocument):
    snapshot: SnapshotDocument
    is_signed: bool
    problem: str | None
    verifications: tuple[VerificationDocument, ...] = Field(serialization_alias="proofs")
    not_made: tuple[SkippedVerificationDocument, ...]


class SnapshotSignDocument(JsonDocument):
    cluster: str
    dry_run: bool
    snapshots: tuple[SigningResultDocument, ...]
    signed_before: tuple[str, ...]
    removed: tuple[str, ...]
    stores: tuple[StoreCopyDocument, ...] = only_with_copies()
