"""The JSON output of `etcd-dr snapshot status`.

These documents are TypedDicts instead of pydantic models, because the command must inspect plain database files quickly
and pydantic is slow to import.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

from etcd_dr.domain.cluster import Alarm, Member, format_etcd_id
from etcd_dr.domain.database import Damage, DatabaseStatus, HashKv, Trailer
from etcd_dr.domain.external_backups.file_kind import InspectedFile
from etcd_dr.domain.usage import UsageRow, UsageTable

if TYPE_CHECKING:
    from etcd_dr.domain.external_backups.padding import PaddingWarning


class FileWarningDocument(TypedDict):
    code: str
    summary: str
    next_step: str
    command: str


class FileDamageDocument(TypedDict):
    code: str
    severity: str
    where: str
    detail: str


class FileTrailerDocument(TypedDict):
    present: bool
    digest: str | None
    matches: bool | None


class FileUsageRowDocument(TypedDict):
    prefix: str
    is_rest: bool
    keys: int
    bytes: int
    old_revisions: int
    old_bytes: int
    etcd_prefix: str | None
    kind: str | None
    namespace: str | None


class FileUsageDocument(TypedDict):
    rows: list[FileUsageRowDocument]
    total: FileUsageRowDocument
    free_bytes: int
    has_names: bool


class FileAlarmDocument(TypedDict):
    member_id: str
    kind: str


class FileMemberDocument(TypedDict):
    id: str
    name: str
    peer_urls: list[str]
    client_urls: list[str]
    is_learner: bool


class FileHashKvDocument(TypedDict):
    hash: int
    revision: int
    compact_revision: int


class FileDatabaseDocument(TypedDict):
    status_hash: int
    revision: int
    total_size_bytes: int
    all_records: int
    live_keys: int | None
    key_records: int
    compact_revision: int
    hash_kv: FileHashKvDocument | None
    members: list[FileMemberDocument]
    alarms: list[FileAlarmDocument]
    auth_enabled: bool
    cluster_version: str | None
    storage_version: str | None
    consistent_index: int | None
    term: int | None
    leases: int
    page_size: int
    in_use_bytes: int
    usage: FileUsageDocument | None


class FileStatusDocument(TypedDict):
    file: str
    format: str
    layers: list[str]
    file_size_bytes: int
    is_intact: bool
    is_restorable: bool
    trailer: FileTrailerDocument
    status: FileDatabaseDocument | None
    findings: list[FileDamageDocument]
    suppressed_findings: int
    warnings: list[FileWarningDocument]


def file_status_document(inspected: InspectedFile) -> FileStatusDocument:
    examination = inspected.examination
    return FileStatusDocument(
        file=str(inspected.path),
        format=inspected.kind.format.value,
        layers=list(inspected.layers),
        file_size_bytes=inspected.plain_bytes,
        is_intact=examination.is_intact,
        is_restorable=inspected.is_restorable,
        trailer=_trailer_document(examination.trailer),
        status=_database_document(examination.status) if examination.status is not None else None,
        findings=[_damage_document(damage) for damage in examination.findings],
        suppressed_findings=examination.suppressed_finding_count,
        warnings=[_warning_document(warning) for warning in inspected.warnings],
    )


def _database_document(status: DatabaseStatus) -> FileDatabaseDocument:
    usage = status.usage.table if status.usage is not None else None
    return FileDatabaseDocument(
        status_hash=status.status_hash,
        revision=status.revision,
        total_size_bytes=status.total_size_bytes,
        all_records=status.record_count,
        live_keys=status.live_key_count,
        key_records=status.key_record_count,
        compact_revision=status.compact_revision,
        hash_kv=_hash_kv_document(status.hash_kv) if status.hash_kv is not None else None,
        members=[_member_document(member) for member in status.members],
        alarms=[_alarm_document(alarm) for alarm in status.alarms],
        auth_enabled=status.auth_enabled,
        cluster_version=status.cluster_version,
        storage_version=status.storage_version,
        consistent_index=status.consistent_index,
        term=status.term,
        leases=status.lease_count,
        page_size=status.page_size,
        in_use_bytes=status.in_use_bytes,
        usage=_usage_document(usage) if usage is not None else None,
    )


def _hash_kv_document(hash_kv: HashKv) -> FileHashKvDocument:
    return FileHashKvDocument(hash=hash_kv.hash, revision=hash_kv.revision, compact_revision=hash_kv.compact_revision)


def _member_document(member: Member) -> FileMemberDocument:
    return FileMemberDocument(
        id=format_etcd_id(member.id),
        name=member.name,
        peer_urls=list(member.peer_urls),
        client_urls=list(member.client_urls),
        is_learner=member.is_learner,
    )


def _alarm_document(alarm: Alarm) -> FileAlarmDocument:
    return FileAlarmDocument(member_id=format_etcd_id(alarm.member_id), kind=alarm.kind)


def _usage_document(usage: UsageTable) -> FileUsageDocument:
    return FileUsageDocument(
        rows=[_usage_row_document(row) for row in usage.rows],
        total=_usage_row_document(usage.total),
        free_bytes=usage.free_bytes,
        has_names=usage.has_names,
    )


def _usage_row_document(row: UsageRow) -> FileUsageRowDocument:
    return FileUsageRowDocument(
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


def _trailer_document(trailer: Trailer) -> FileTrailerDocument:
    return FileTrailerDocument(present=trailer.present, digest=trailer.digest, matches=trailer.matches)


def _damage_document(damage: Damage) -> FileDamageDocument:
    return FileDamageDocument(
        code=damage.code, severity=damage.severity.value, where=damage.location, detail=damage.detail
    )


def _warning_document(warning: PaddingWarning) -> FileWarningDocument:
    return FileWarningDocument(
        code=warning.code, summary=warning.summary, next_step=warning.next_step, command=warning.command
    )
