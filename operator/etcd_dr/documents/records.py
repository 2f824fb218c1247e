"""JSON documents for the records stored with a snapshot: its manifest, verification results and pin.

Each document declares its own fields instead of reusing the stored record's model, so that a field added to a record
does not accidentally appear in the public JSON. Timestamps and durations appear as they are stored, without rounding or
conversion to UTC.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Self

from pydantic import Field

from etcd_dr.documents.base import JsonDocument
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


class NodeKeyFileDocument(JsonDocument):
    path: str
    keys: tuple[str, ...]
    is_private: bool
    certificates: tuple[str, ...] = Field(exclude_if=lambda value: not value)

    @classmethod
    def of(cls, file: KeyFile) -> Self:
        return cls(path=file.path, keys=file.keys, is_private=file.is_private, certificates=file.certificates)


class NodeFilesDocument(JsonDocument):
    node: str
    token_keys: tuple[NodeKeyFileDocument, ...]
    authorities: tuple[NodeKeyFileDocument, ...]
    flags: Mapping[str, tuple[str, ...]]

    @classmethod
    def of(cls, files: NodeFingerprints) -> Self:
        return cls(
            node=files.node,
            token_keys=tuple(map(NodeKeyFileDocument.of, files.token_keys)),
            authorities=tuple(map(NodeKeyFileDocument.of, files.authorities)),
            flags=files.flags,
        )


class KnownUsersDocument(JsonDocument):
    names: tuple[str, ...]
    count: int
    login: str
    result: str

    @classmethod
    def of(cls, users: KnownUsers) -> Self:
        return cls(names=users.names, count=users.count, login=users.login, result=users.result)


class RegisteredNodeDocument(JsonDocument):
    name: str
    addresses: tuple[str, ...]

    @classmethod
    def of(cls, node: RecordedNode) -> Self:
        return cls(name=node.name, addresses=node.addresses)


class FailClosedWebhookDocument(JsonDocument):
    kind: str
    configuration: str
    place: int
    service: str
    is_missing: bool

    @classmethod
    def of(cls, webhook: BlockingWebhook) -> Self:
        return cls(
            kind=webhook.kind,
            configuration=webhook.configuration,
            place=webhook.place,
            service=webhook.service,
            is_missing=webhook.is_missing,
        )


class KubernetesLeftoversDocument(JsonDocument):
    addresses: tuple[str, ...]
    nodes: tuple[RegisteredNodeDocument, ...]
    webhooks: tuple[FailClosedWebhookDocument, ...]

    @classmethod
    def of(cls, leftovers: StaleKubernetesState) -> Self:
        return cls(
            addresses=leftovers.addresses,
            nodes=tuple(map(RegisteredNodeDocument.of, leftovers.nodes)),
            webhooks=tuple(map(FailClosedWebhookDocument.of, leftovers.webhooks)),
        )


class ClusterContentDocument(JsonDocument):
    namespaces: tuple[str, ...]
    records: tuple[str, ...]

    @classmethod
    def of(cls, content: ClusterFingerprint) -> Self:
        return cls(namespaces=content.namespaces, records=content.records)


class ExpectedEnvironmentDocument(JsonDocument):
    nodes: tuple[NodeFilesDocument, ...] | None = Field(exclude_if=lambda value: value is None)
    users: KnownUsersDocument | None
    left: KubernetesLeftoversDocument | None
    events: int | None
    content: ClusterContentDocument | None = Field(exclude_if=lambda value: value is None)

    @classmethod
    def of(cls, environment: Expectations) -> Self:
        return cls(
            nodes=tuple(map(NodeFilesDocument.of, environment.nodes)) if environment.nodes is not None else None,
            users=KnownUsersDocument.of(environment.users) if environment.users is not None else None,
            left=KubernetesLeftoversDocument.of(environment.left) if environment.left is not None else None,
            events=environment.events,
            content=ClusterContentDocument.of(environment.content) if environment.content is not None else None,
        )


class EnvironmentDifferenceDocument(JsonDocument):
    code: str
    summary: str
    before: str
    after: str
    hinders: bool

    @classmethod
    def of(cls, difference: EnvironmentDifference) -> Self:
        return cls(
            code=difference.code,
            summary=difference.summary,
            before=difference.before,
            after=difference.after,
            hinders=difference.hinders,
        )


class HashKvWitnessDocument(JsonDocument):
    member: str
    revision: int
    compact_revision: int
    live_hash: int
    file_hash: int

    @classmethod
    def of(cls, witness: HashKvWitness) -> Self:
        return cls(
            member=witness.member,
            revision=witness.revision,
            compact_revision=witness.compact_revision,
            live_hash=witness.live_hash,
            file_hash=witness.file_hash,
        )


class DrilledRestorePointDocument(JsonDocument):
    revision: int
    at: datetime | None
    changes: int
    result: VerificationResult
    detail: str
    compared_with: str | None

    @classmethod
    def of(cls, restore_point: PointInTimeDrillResult) -> Self:
        return cls(
            revision=restore_point.revision,
            at=restore_point.at,
            changes=restore_point.changes,
            result=restore_point.result,
            detail=restore_point.detail,
            compared_with=restore_point.compared_with,
        )


class DrillRecordDocument(JsonDocument):
    phases: Mapping[str, float]
    rto_seconds: float | None
    objective_seconds: float | None
    restored_with: str
    started_with: str
    keys_compared: int
    restore_point: DrilledRestorePointDocument | None = Field(serialization_alias="moment")

    @classmethod
    def of(cls, record: DrillRecord) -> Self:
        return cls(
            phases=record.phases,
            rto_seconds=record.rto_seconds,
            objective_seconds=record.objective_seconds,
            restored_with=record.restored_with,
            started_with=record.started_with,
            keys_compared=record.keys_compared,
            restore_point=DrilledRestorePointDocument.of(record.restore_point)
            if record.restore_point is not None
            else None,
        )


class VerificationDocument(JsonDocument):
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

    @classmethod
    def of(cls, verification: Verification) -> Self:
        return cls(
            level=verification.level,
            result=verification.result,
            at=verification.at,
            made_from=verification.made_from,
            detail=verification.detail,
            tool_version=verification.tool_version,
            plain_digest=verification.plain_digest,
            stored_digest=verification.stored_digest,
            witnesses=tuple(map(HashKvWitnessDocument.of, verification.witnesses)),
            findings=verification.findings,
            drill=DrillRecordDocument.of(verification.drill) if verification.drill is not None else None,
            expects=ExpectedEnvironmentDocument.of(verification.expects) if verification.expects is not None else None,
        )


class KeyCountDropDocument(JsonDocument):
    keys_before: int
    before_at: datetime
    keys_after: int
    at: datetime
    namespaces: tuple[str, ...]

    @classmethod
    def of(cls, drop: KeyCountDrop) -> Self:
        return cls(
            keys_before=drop.keys_before,
            before_at=drop.before_at,
            keys_after=drop.keys_after,
            at=drop.at,
            namespaces=drop.namespaces,
        )


class PinDocument(JsonDocument):
    version: int
    at: datetime
    by: str
    reason: str
    fall: KeyCountDropDocument | None

    @classmethod
    def of(cls, pin: Pin) -> Self:
        return cls(
            version=pin.version,
            at=pin.at,
            by=pin.by,
            reason=pin.reason,
            fall=KeyCountDropDocument.of(pin.fall) if pin.fall is not None else None,
        )


class ManifestSourceDocument(JsonDocument):
    kind: str
    cluster_id: str | None
    member_id: str | None
    member_name: str | None
    endpoint: str | None
    etcd_version: str | None
    platform: str
    original_name: str | None

    @classmethod
    def of(cls, source: SourceFacts) -> Self:
        return cls(
            kind=source.kind,
            cluster_id=source.cluster_id,
            member_id=source.member_id,
            member_name=source.member_name,
            endpoint=source.endpoint,
            etcd_version=source.etcd_version,
            platform=source.platform,
            original_name=source.original_name,
        )


class TopologyMemberDocument(JsonDocument):
    id: str
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool

    @classmethod
    def of(cls, member: TopologyMember) -> Self:
        return cls(
            id=member.id,
            name=member.name,
            peer_urls=member.peer_urls,
            client_urls=member.client_urls,
            is_learner=member.is_learner,
        )


class ManifestHashKvDocument(JsonDocument):
    hash: int
    revision: int
    compact_revision: int

    @classmethod
    def of(cls, hash_kv: StoredHashKv) -> Self:
        return cls(hash=hash_kv.hash, revision=hash_kv.revision, compact_revision=hash_kv.compact_revision)


class MisrecordedEntryDocument(JsonDocument):
    id: str
    name: str
    is_really: str

    @classmethod
    def of(cls, entry: MisrecordedEntry) -> Self:
        return cls(id=entry.id, name=entry.name, is_really=entry.is_really)


class ManifestDatabaseDocument(JsonDocument):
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

    @classmethod
    def of(cls, database: DatabaseFacts) -> Self:
        return cls(
            revision=database.revision,
            compact_revision=database.compact_revision,
            status_hash=database.status_hash,
            hash_kv=ManifestHashKvDocument.of(database.hash_kv) if database.hash_kv is not None else None,
            live_keys=database.live_keys,
            all_records=database.all_records,
            size_bytes=database.size_bytes,
            total_size_bytes=database.total_size_bytes,
            storage_version=database.storage_version,
            cluster_version=database.cluster_version,
            auth_enabled=database.auth_enabled,
            alarms=database.alarms,
            consistent_index=database.consistent_index,
            downgrade_to=database.downgrade_to,
            misrecorded=tuple(map(MisrecordedEntryDocument.of, database.misrecorded))
            if database.misrecorded is not None
            else None,
        )


class EncodingStageDocument(JsonDocument):
    name: str
    parameters: Mapping[str, str | int | tuple[str, ...]]

    @classmethod
    def of(cls, stage: StageFacts) -> Self:
        return cls(name=stage.name, parameters=stage.parameters)


class ControlPlaneFileEntryDocument(JsonDocument):
    name: str
    size_bytes: int
    mode: int

    @classmethod
    def of(cls, entry: ControlPlaneFileEntry) -> Self:
        return cls(name=entry.name, size_bytes=entry.size_bytes, mode=entry.mode)


class MissingControlPlaneFileDocument(JsonDocument):
    name: str
    reason: str

    @classmethod
    def of(cls, missing: MissingControlPlaneFile) -> Self:
        return cls(name=missing.name, reason=missing.reason)


class ControlPlaneFilesDocument(JsonDocument):
    plain_digest: Digest
    plain_size_bytes: int
    stored_digest: Digest
    stored_size_bytes: int
    stages: tuple[EncodingStageDocument, ...]
    files: tuple[ControlPlaneFileEntryDocument, ...]
    missing: tuple[MissingControlPlaneFileDocument, ...]

    @classmethod
    def of(cls, control_plane_files: ControlPlaneFilesFacts) -> Self:
        return cls(
            plain_digest=control_plane_files.plain_digest,
            plain_size_bytes=control_plane_files.plain_size_bytes,
            stored_digest=control_plane_files.stored_digest,
            stored_size_bytes=control_plane_files.stored_size_bytes,
            stages=tuple(map(EncodingStageDocument.of, control_plane_files.stages)),
            files=tuple(map(ControlPlaneFileEntryDocument.of, control_plane_files.files)),
            missing=tuple(map(MissingControlPlaneFileDocument.of, control_plane_files.missing)),
        )


class KeyFileCheckDocument(JsonDocument):
    name: str
    tried: int
    opened: int
    problem: str
    is_in_use: bool

    @classmethod
    def of(cls, check: KeyFileTrial) -> Self:
        return cls(
            name=check.name, tried=check.tried, opened=check.opened, problem=check.problem, is_in_use=check.is_in_use
        )


class ExternalFileLocationDocument(JsonDocument):
    store: str
    name: str
    size_bytes: int
    modified_at: datetime

    @classmethod
    def of(cls, file: ExternalBackupLocation) -> Self:
        return cls(store=file.store, name=file.name, size_bytes=file.size_bytes, modified_at=file.modified_at)


class UploadDelayDocument(JsonDocument):
    since: datetime
    until: datetime

    @classmethod
    def of(cls, delay: LatePeriod) -> Self:
        return cls(since=delay.since, until=delay.until)


class ChangeLogComparisonDocument(JsonDocument):
    stretch: str
    after: int
    up_to: int | None
    records: int
    agrees: bool
    detail: str
    late: tuple[UploadDelayDocument, ...]

    @classmethod
    def of(cls, comparison: ComparedChanges) -> Self:
        return cls(
            stretch=comparison.stretch,
            after=comparison.after,
            up_to=comparison.up_to,
            records=comparison.records,
            agrees=comparison.agrees,
            detail=comparison.detail,
            late=tuple(map(UploadDelayDocument.of, comparison.late)),
        )


class ManifestDocument(JsonDocument):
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

    @classmethod
    def of(cls, manifest: Manifest) -> Self:
        return cls(
            version=manifest.version,
            id=manifest.id,
            cluster=manifest.cluster,
            taken_at=manifest.taken_at,
            finished_at=manifest.finished_at,
            taken_by=manifest.taken_by,
            tool_version=manifest.tool_version,
            reason=manifest.reason,
            duration_seconds=manifest.duration_seconds,
            source=ManifestSourceDocument.of(manifest.source),
            topology=tuple(map(TopologyMemberDocument.of, manifest.topology)),
            database=ManifestDatabaseDocument.of(manifest.database),
            plain_digest=manifest.plain_digest,
            trailer_digest=manifest.trailer_digest,
            stored_digest=manifest.stored_digest,
            stored_size_bytes=manifest.stored_size_bytes,
            stages=tuple(map(EncodingStageDocument.of, manifest.stages)),
            commit=manifest.commit,
            fencing=manifest.fencing,
            labels=manifest.labels,
            control_plane_files=ControlPlaneFilesDocument.of(manifest.control_plane_files)
            if manifest.control_plane_files is not None
            else None,
            key_files=tuple(map(KeyFileCheckDocument.of, manifest.key_files)),
            expects=ExpectedEnvironmentDocument.of(manifest.expects) if manifest.expects is not None else None,
            watched=ExternalFileLocationDocument.of(manifest.watched) if manifest.watched is not None else None,
            is_confirmed=manifest.is_confirmed,
            changes=ChangeLogComparisonDocument.of(manifest.changes) if manifest.changes is not None else None,
        )


class UsageRowDocument(JsonDocument):
    prefix: str
    is_rest: bool
    keys: int
    bytes: int
    old_revisions: int
    old_bytes: int
    etcd_prefix: str | None
    kind: str | None
    namespace: str | None

    @classmethod
    def of(cls, row: UsageRow) -> Self:
        return cls(
            prefix=row.prefix,
            is_rest=row.is_rest,
            keys=row.keys,
            bytes=row.bytes,
            old_revisions=row.old_revisions,
            old_bytes=row.old_bytes,
            etcd_prefix=row.etcd_prefix,
            kind=row.kind,
            namespace=row.namespace,
        )


class UsageTableDocument(JsonDocument):
    rows: tuple[UsageRowDocument, ...]
    total: UsageRowDocument
    free_bytes: int
    has_names: bool

    @classmethod
    def of(cls, usage: UsageTable) -> Self:
        return cls(
            rows=tuple(map(UsageRowDocument.of, usage.rows)),
            total=UsageRowDocument.of(usage.total),
            free_bytes=usage.free_bytes,
            has_names=usage.has_names,
        )
