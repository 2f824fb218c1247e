"""The responses of the status page's JSON API. See docs/reference/status-api.md."""

from __future__ import annotations

from datetime import timedelta
from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, Duration, JsonDocument, Timestamp, only_with_copies
from etcd_dr.documents.changes import CoveredRangeDocument, TimeRangeDocument
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.health import HealthDocument
from etcd_dr.documents.readiness import ReadinessDocument
from etcd_dr.documents.records import UsageRowDocument, VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.documents.upgrades import UpgradeOutlookDocument
from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.objects.inventory import NamespaceLoss
from etcd_dr.domain.readiness.verdict import ReadinessVerdict
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.mass_deletion import undo_command
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification
from etcd_dr.domain.usage import UsageTable


class ApiErrorDocument(JsonDocument):
    error: FailureDocument


class ClusterSummaryDocument(JsonDocument):
    cluster: str
    recoverable: ReadinessVerdict
    summary: str
    as_of: Timestamp | None
    quorum: QuorumVerdict | None
    severity: Severity | None


class ClusterListDocument(JsonDocument):
    """The response to `GET /api/v1/clusters`. Clusters are listed in configuration order."""

    version: int = 1
    at: Timestamp
    clusters: list[ClusterSummaryDocument]


class ScheduleStatusDocument(JsonDocument):
    longest_gap_seconds: Duration | None
    next_start_at: Timestamp | None
    failures: int
    last_failure: FailureDocument | None


class StoreStatusDocument(JsonDocument):
    name: str
    read_at: Timestamp | None
    failure: FailureDocument | None
    put_if_absent: bool | None


class CopyStatusDocument(JsonDocument):
    name: str
    read_at: Timestamp | None
    lag_seconds: Duration
    snapshots: int | None
    changes_until: Timestamp | None
    damaged: tuple[str, ...] | None
    failure: FailureDocument | None

    @classmethod
    def of(cls, store: StoreCondition, lag: timedelta) -> Self:
        return cls(
            name=store.name,
            read_at=store.read_at,
            lag_seconds=lag,
            snapshots=None if store.catalog is None else len(store.catalog.snapshots),
            changes_until=store.changes_until,
            damaged=None if store.catalog is None else store.damaged,
            failure=None if store.failure is None else FailureDocument.of(store.failure),
        )


class RecordingStatusDocument(JsonDocument):
    enabled: bool
    recorded_here: bool
    as_of: Timestamp
    covered_until: Timestamp | None
    revision: int | None
    age_seconds: Duration | None
    waiting_bytes: int | None
    failure: FailureDocument | None
    covered: list[CoveredRangeDocument]
    gaps: list[TimeRangeDocument]

    @classmethod
    def of(cls, changes: ChangeLogStatus) -> Self:
        return cls(
            enabled=changes.settings.is_enabled,
            recorded_here=changes.is_receiving,
            as_of=changes.observed_at,
            covered_until=changes.covered_until,
            revision=None if changes.newest is None else changes.newest.last_revision,
            age_seconds=changes.age,
            waiting_bytes=None if changes.recording is None else changes.recording.waiting_bytes,
            failure=None if changes.failure is None else FailureDocument.of(changes.failure),
            covered=[CoveredRangeDocument.of(period) for period in changes.windows],
            gaps=[TimeRangeDocument(since=since, until=until) for since, until in changes.gaps],
        )


class ObservedRecoveryDocument(DocumentOf[MonitoredRecovery]):
    recovery_id: str
    state: MonitoredRecoveryState
    changed_at: Timestamp
    begun_at: Timestamp | None = Field(validation_alias="started_at")
    by: str
    step: str
    detail: str
    next_step: str


class NamespaceDeletionsDocument(JsonDocument):
    namespace: str | None
    is_gone: bool
    kinds: dict[str, int]
    etcd_prefix: str
    next_step: str

    @classmethod
    def of(cls, deletions: NamespaceLoss, *, is_shared_etcd: bool) -> Self:
        return cls(
            namespace=deletions.namespace or None,
            is_gone=deletions.is_gone,
            kinds=dict(deletions.kinds),
            etcd_prefix=deletions.prefix,
            next_step=undo_command(deletions.namespace, prefix=deletions.prefix if is_shared_etcd else ""),
        )


class RecentDeletionsDocument(JsonDocument):
    """The Kubernetes objects that were deleted between the operator's last two snapshots."""

    since: Timestamp
    until: Timestamp
    namespaces: list[NamespaceDeletionsDocument]
    namespace_count: int


class LatestUsageDocument(JsonDocument):
    snapshot_id: str
    rows: list[UsageRowDocument]
    total: UsageRowDocument
    free_bytes: int
    has_names: bool

    @classmethod
    def of(cls, usage: UsageTable, snapshot: Snapshot) -> Self:
        return cls(
            snapshot_id=str(snapshot.id),
            rows=[UsageRowDocument.of(row) for row in usage.rows],
            total=UsageRowDocument.of(usage.total),
            free_bytes=usage.free_bytes,
            has_names=usage.has_names,
        )


class ClusterDrillDocument(JsonDocument):
    snapshot_id: str
    verification: VerificationDocument = Field(serialization_alias="proof")

    @classmethod
    def of(cls, snapshot: Snapshot, verification: Verification) -> Self:
        return cls(snapshot_id=str(snapshot.id), verification=VerificationDocument.of(verification))


class ReplicaStatusDocument(JsonDocument):
    """The leader election status of the operator replica that served the request."""

    mode: str
    name: str | None
    leads: bool | None
    holder: str | None
    term: int | None
    silence: str | None


class ClusterDetailDocument(JsonDocument):
    """The response to `GET /api/v1/clusters/NAME`. Snapshots and drills are listed newest first."""

    version: int = 1
    at: Timestamp
    cluster: str
    recoverable: ReadinessVerdict
    summary: str
    as_of: Timestamp | None
    quorum: QuorumVerdict | None
    severity: Severity | None
    readiness: ReadinessDocument
    health: HealthDocument | None
    next_version: UpgradeOutlookDocument | None
    schedule: ScheduleStatusDocument
    store: StoreStatusDocument
    stores: tuple[CopyStatusDocument, ...] = only_with_copies()
    changes: RecordingStatusDocument | None
    recovery: ObservedRecoveryDocument | None
    vanished: RecentDeletionsDocument | None
    usage: LatestUsageDocument | None
    snapshots: list[SnapshotDocument]
    unsigned: list[SnapshotDocument]
    drills: list[ClusterDrillDocument]
    replicas: ReplicaStatusDocument
