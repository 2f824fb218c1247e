"""The JSON output of `etcd-dr operator notify test` and the `etcd-dr operator request` commands."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument, Seconds, Timestamp
from etcd_dr.domain.operator.requests import (
    DrillRequestResult,
    RequestCheckSummary,
    RequestKind,
    RequestPhase,
    RequestResource,
    SnapshotRequestResult,
)
from etcd_dr.errors import EtcdDrError


class DeliveryResultDocument(JsonDocument):
    name: str
    format: str
    is_delivered: bool
    error_code: str | None
    error: str | None
    next_step: str | None

    @classmethod
    def of(cls, name: str, message_format: str, error: EtcdDrError | None) -> Self:
        return cls(
            name=name,
            format=message_format,
            is_delivered=error is None,
            error_code=None if error is None else error.code,
            error=None if error is None else str(error),
            next_step=None if error is None else error.next_step,
        )


class NotifyTestDocument(JsonDocument):
    receivers: list[DeliveryResultDocument]


class RequestedSnapshotDocument(JsonDocument):
    id: str
    taken_at: Timestamp
    revision: int
    size_bytes: int
    stored_bytes: int
    store: str
    proven: str
    is_pinned: bool

    @classmethod
    def of(cls, snapshot: SnapshotRequestResult) -> Self:
        return cls(
            id=snapshot.snapshot_id,
            taken_at=snapshot.taken_at,
            revision=snapshot.revision,
            size_bytes=snapshot.size_bytes,
            stored_bytes=snapshot.stored_bytes,
            store=snapshot.store,
            proven=snapshot.proven,
            is_pinned=snapshot.is_pinned,
        )


class RequestedDrillCheckDocument(JsonDocument):
    name: str
    result: str
    detail: str

    @classmethod
    def of(cls, check: RequestCheckSummary) -> Self:
        return cls(name=check.name, result=check.result, detail=check.detail)


class RequestedDrillDocument(JsonDocument):
    snapshot_id: str
    result: str
    rto_seconds: Seconds | None
    objective_seconds: Seconds | None
    checks: list[RequestedDrillCheckDocument]

    @classmethod
    def of(cls, drill: DrillRequestResult) -> Self:
        return cls(
            snapshot_id=drill.snapshot_id,
            result=drill.result,
            rto_seconds=drill.rto_seconds,
            objective_seconds=drill.objective_seconds,
            checks=[RequestedDrillCheckDocument.of(check) for check in drill.checks],
        )


class OperatorRequestDocument(JsonDocument):
    """The output of `etcd-dr operator request snapshot` and `etcd-dr operator request drill`."""

    kind: RequestKind
    name: str
    uid: str
    cluster: str
    phase: RequestPhase | None
    claimed_by: str | None
    started_at: Timestamp | None
    finished_at: Timestamp | None
    snapshot: RequestedSnapshotDocument | None
    drill: RequestedDrillDocument | None

    @classmethod
    def of(cls, request: RequestResource) -> Self:
        result = request.result
        return cls(
            kind=request.kind,
            name=request.name,
            uid=request.uid,
            cluster=request.cluster,
            phase=request.phase,
            claimed_by=request.claimed_by or None,
            started_at=request.started_at,
            finished_at=request.finished_at,
            snapshot=RequestedSnapshotDocument.of(result) if isinstance(result, SnapshotRequestResult) else None,
            drill=RequestedDrillDocument.of(result) if isinstance(result, DrillRequestResult) else None,
        )
