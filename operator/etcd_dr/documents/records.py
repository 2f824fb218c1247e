"""JSON documents for the records stored with a snapshot: its manifest, verification results and pin.

Each document declares its own fields instead of reusing the stored record's model, so that a field added to a record
does not accidentally appear in the public JSON. Timestamps and durations appear as they are stored, without rounding or
conversion to UTC.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from pydantic import Field

from etcd_dr.documents.base import DocumentOf
from etcd_dr.domain.auth_users import KnownUsers
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.nodes.keys import KeyFile, NodeFingerprints
from etcd_dr.domain.snapshots.manifest import (
    ComparedChanges,
    ControlPlaneFileEntry,
    ControlPlaneFilesFacts,
    DatabaseFacts,
    ExternalBackupLocation,
    KeyFileTrial,
    LatePeriod,
    Manifest,
    MisrecordedEntry,
    MissingControlPlaneFile,
    SourceFacts,
    StageFacts,
    StoredHashKv,
    TopologyMember,
)
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.verification import (
    DrillRecord,
    HashKvWitness,
    PointInTimeDrillResult,
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.domain.stale_state import BlockingWebhook, RecordedNode, StaleKubernetesState
from etcd_dr.domain.usage import UsageRow, UsageTable


class NodeKeyFileDocument(DocumentOf[KeyFile]):
    path: str
    keys: tuple[str, ...]
    is_private: bool
    certificates: tuple[str, ...] = Field(exclude_if=lambda value: not value)


class NodeFilesDocument(DocumentOf[NodeFingerprints]):
    node: str
    token_keys: tuple[NodeKeyFileDocument, ...]
    authorities: tuple[NodeKeyFileDocument, ...]
    flags: Mapping[str, tuple[str, ...]]


class KnownUsersDocument(DocumentOf[KnownUsers]):
    names: tuple[str, ...]
    count: int
    login: str
    result: str


class RegisteredNodeDocument(DocumentOf[RecordedNode]):
    name: str
    addresses: tuple[str, ...]


class FailClosedWebhookDocument(DocumentOf[BlockingWebhook]):
    kind: str
    configuration: str
    place: int
    service: str
    is_missing: bool


class KubernetesLeftoversDocument(DocumentOf[StaleKubernetesState]):
    addresses: tuple[str, ...]
    nodes: tuple[RegisteredNodeDocument, ...]
    webhooks: tuple[FailClosedWebhookDocument, ...]


class ClusterContentDocument(DocumentOf[ClusterFingerprint]):
    namespaces: tuple[str, ...]
    records: tuple[str, ...]


class ExpectedEnvironmentDocument(DocumentOf[Expectations]):
    nodes: tuple[NodeFilesDocument, ...] | None = Field(exclude_if=lambda value: value is None)
    users: KnownUsersDocument | None
    left: KubernetesLeftoversDocument | None
    events: int | None
    content: ClusterContentDocument | None = Field(exclude_if=lambda value: value is None)


class EnvironmentDifferenceDocument(DocumentOf[EnvironmentDifference]):
    code: str
    summary: str
    before: str
    after: str
    hinders: bool


class HashKvWitnessDocument(DocumentOf[HashKvWitness]):
    member: str
    revision: int
    compact_revision: int
    live_hash: int
    file_hash: int


class DrilledRestorePointDocument(DocumentOf[PointInTimeDrillResult]):
    revision: int
    at: datetime | None
    changes: int
    result: VerificationResult
    detail: str
    compared_with: str | None


class DrillRecordDocument(DocumentOf[DrillRecord]):
    phases: Mapping[str, float]
    rto_seconds: float | None
    objective_seconds: float | None
    restored_with: str
    started_with: str
    keys_compared: int
    restore_point: DrilledRestorePointDocument | None = Field(serialization_alias="moment")


class VerificationDocument(DocumentOf[Verification]):
    level: VerificationLevel
    result: VerificationResult
    at: datetime
    made_from: VerificationOrigin
    detail: str
    tool_version: str
    plain_digest: Digest | None
    stored_digest: Digest | None
    witnesses: tuple[HashKvWitnessDocument, ...]
    findings: tuple[str, ...]
    drill: DrillRecordDocument | None
    expects: ExpectedEnvironmentDocument | None


class KeyCountDropDocument(DocumentOf[KeyCountDrop]):
    keys_before: int
    before_at: datetime
    keys_after: int
    at: datetime
    namespaces: tuple[str, ...]


class PinDocument(DocumentOf[Pin]):
    version: int
    at: datetime
    by: str
    reason: str
    fall: KeyCountDropDocument | None


class ManifestSourceDocument(DocumentOf[SourceFacts]):
    kind: str
    cluster_id: str | None
    member_id: str | None
    member_name: str | None
    endpoint: str | None
    etcd_version: str | None
    platform: str
    original_name: str | None


class TopologyMemberDocument(DocumentOf[TopologyMember]):
    id: str
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


class ManifestHashKvDocument(DocumentOf[StoredHashKv]):
    hash: int
    revision: int
    compact_revision: int


class MisrecordedEntryDocument(DocumentOf[MisrecordedEntry]):
    id: str
    name: str
    is_really: str


class ManifestDatabaseDocument(DocumentOf[DatabaseFacts]):
    revision: int
    compact_revision: int
    status_hash: int
    hash_kv: ManifestHashKvDocument | None
    live_keys: int
    all_records: int
    size_bytes: int
    total_size_bytes: int
    storage_version: str | None
    cluster_version: str | None
    auth_enabled: bool
    alarms: tuple[str, ...]
    consistent_index: int | None
    downgrade_to: str | None
    misrecorded: tuple[MisrecordedEntryDocument, ...] | None


class EncodingStageDocument(DocumentOf[StageFacts]):
    name: str
    parameters: Mapping[str, str | int | tuple[str, ...]]


class ControlPlaneFileEntryDocument(DocumentOf[ControlPlaneFileEntry]):
    name: str
    size_bytes: int
    mode: int


class MissingControlPlaneFileDocument(DocumentOf[MissingControlPlaneFile]):
    name: str
    reason: str


class ControlPlaneFilesDocument(DocumentOf[ControlPlaneFilesFacts]):
    plain_digest: Digest
    plain_size_bytes: int
    stored_digest: Digest
    stored_size_bytes: int
    stages: tuple[EncodingStageDocument, ...]
    files: tuple[ControlPlaneFileEntryDocument, ...]
    missing: tuple[MissingControlPlaneFileDocument, ...]


class KeyFileCheckDocument(DocumentOf[KeyFileTrial]):
    name: str
    tried: int
    opened: int
    problem: str
    is_in_use: bool


class ExternalFileLocationDocument(DocumentOf[ExternalBackupLocation]):
    store: str
    name: str
    size_bytes: int
    modified_at: datetime


class UploadDelayDocument(DocumentOf[LatePeriod]):
    since: datetime
    until: datetime


class ChangeLogComparisonDocument(DocumentOf[ComparedChanges]):
    stretch: str
    after: int
    up_to: int | None
    records: int
    agrees: bool
    detail: str
    late: tuple[UploadDelayDocument, ...]


class ManifestDocument(DocumentOf[Manifest]):
    """The public fields of a manifest, excluding verification results and space usage."""

    version: int
    id: str
    cluster: str
    taken_at: datetime
    finished_at: datetime
    taken_by: str
    tool_version: str
    reason: str
    duration_seconds: float
    source: ManifestSourceDocument
    topology: tuple[TopologyMemberDocument, ...]
    database: ManifestDatabaseDocument
    plain_digest: Digest
    trailer_digest: Digest | None
    stored_digest: Digest
    stored_size_bytes: int
    stages: tuple[EncodingStageDocument, ...]
    commit: str
    fencing: int | None
    labels: Mapping[str, str]
    control_plane_files: ControlPlaneFilesDocument | None = Field(serialization_alias="companions")
    key_files: tuple[KeyFileCheckDocument, ...]
    expects: ExpectedEnvironmentDocument | None
    watched: ExternalFileLocationDocument | None
    is_confirmed: bool = Field(exclude_if=lambda value: not value)
    changes: ChangeLogComparisonDocument | None


class UsageRowDocument(DocumentOf[UsageRow]):
    prefix: str
    is_rest: bool
    keys: int
    bytes: int
    old_revisions: int
    old_bytes: int
    etcd_prefix: str | None
    kind: str | None
    namespace: str | None


class UsageTableDocument(DocumentOf[UsageTable]):
    rows: tuple[UsageRowDocument, ...]
    total: UsageRowDocument
    free_bytes: int
    has_names: bool
