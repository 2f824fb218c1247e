"""The JSON output of `etcd-dr operator notify test` and the `etcd-dr operator request` commands."""

from __future__ import annotations

from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, JsonDocument, Seconds, Timestamp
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


class RequestedSnapshotDocument(DocumentOf[SnapshotRequestResult]):
    id: str = Field(validation_alias="snapshot_id")
    taken_at: Timestamp
    revision: int
    size_bytes: int
    stored_bytes: int
    store: str
    proven: str
    is_pinned: bool


class RequestedDrillCheckDocument(DocumentOf[RequestCheckSummary]):
    name: str
    result: str
    detail: str


class RequestedDrillDocument(DocumentOf[DrillRequestResult]):
    snapshot_id: str
    result: str
    rto_seconds: Seconds | None
    objective_seconds: Seconds | None
    checks: list[RequestedDrillCheckDocument]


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
