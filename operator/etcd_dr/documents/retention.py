"""The JSON output of `etcd-dr snapshot pin`, `unpin`, `prune`, `delete` and `undelete`."""

from __future__ import annotations

from typing import Self

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, JsonDocument, Timestamp, only_with_copies
from etcd_dr.documents.changes import TimeRangeDocument
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.copy_commands import StoreResultDocument
from etcd_dr.documents.records import PinDocument
from etcd_dr.documents.snapshots import HiddenSnapshotDocument, SnapshotDocument
from etcd_dr.domain.changes.retention import SegmentRemoval
from etcd_dr.domain.retention.policy import RetentionDecision, RetentionReason, RetentionReasonCode


class SnapshotPinDocument(JsonDocument):
    snapshot: SnapshotDocument
    pin: PinDocument
    dry_run: bool
    stores: tuple[StoreResultDocument, ...] = only_with_copies()


class SnapshotUnpinDocument(JsonDocument):
    snapshot: SnapshotDocument
    was_pinned: bool
    dry_run: bool
    stores: tuple[StoreResultDocument, ...] = only_with_copies()


class RetentionReasonDocument(DocumentOf[RetentionReason]):
    code: RetentionReasonCode
    detail: str


class RetentionDecisionDocument(JsonDocument):
    snapshot: SnapshotDocument
    is_kept: bool
    is_removed: bool
    spared_because: str | None
    reasons: tuple[RetentionReasonDocument, ...]

    @classmethod
    def of(cls, decision: RetentionDecision, *, is_removed: bool, spared_because: str | None) -> Self:
        return cls(
            snapshot=SnapshotDocument.of(decision.snapshot),
            is_kept=decision.is_kept,
            is_removed=is_removed,
            spared_because=spared_because,
            reasons=tuple(map(RetentionReasonDocument.of, decision.reasons)),
        )


class InterruptedUploadDocument(JsonDocument):
    name: str
    action: str
    reason: str


class SegmentRemovalDocument(JsonDocument):
    stretch: str
    until: Timestamp
    segments: int
    size_bytes: int
    reason: str

    @classmethod
    def of(cls, removal: SegmentRemoval) -> Self:
        return cls(
            stretch=str(removal.recording_id),
            until=removal.segments[-1].name.until,
            segments=len(removal.segments),
            size_bytes=removal.size_bytes,
            reason=removal.reason,
        )


class UndoRemovalDocument(JsonDocument):
    id: str
    size_bytes: int


class RemainingCopiesDocument(JsonDocument):
    id: str
    stores: list[str]


class StorePruneDocument(JsonDocument):
    store: str
    decisions: tuple[RetentionDecisionDocument, ...] = ()
    uploads: tuple[InterruptedUploadDocument, ...] = ()
    changes: tuple[SegmentRemovalDocument, ...] = ()
    undo_records: tuple[UndoRemovalDocument, ...] = ()
    unreadable: tuple[str, ...] = ()
    freed_bytes: int = 0
    remaining_copies: tuple[RemainingCopiesDocument, ...] = ()
    error: FailureDocument | None


class SnapshotPruneDocument(JsonDocument):
    cluster: str
    dry_run: bool
    decisions: tuple[RetentionDecisionDocument, ...]
    uploads: tuple[InterruptedUploadDocument, ...]
    changes: tuple[SegmentRemovalDocument, ...]
    undo_records: tuple[UndoRemovalDocument, ...]
    unreadable: tuple[str, ...]
    freed_bytes: int
    stores: tuple[StorePruneDocument, ...] = only_with_copies()


class SnapshotDeleteDocument(JsonDocument):
    snapshot: SnapshotDocument
    freed_bytes: int
    dry_run: bool
    restore_points_lost: tuple[TimeRangeDocument, ...] = Field(serialization_alias="moments_lost")
    other_stores: tuple[StoreResultDocument, ...] = only_with_copies()


class MissingSnapshotDeleteDocument(JsonDocument):
    id: str
    was_vanished: bool
    freed_bytes: int
    dry_run: bool
    other_stores: tuple[StoreResultDocument, ...] = only_with_copies()


class BrokenSnapshotDeleteDocument(JsonDocument):
    id: str
    fault: str
    freed_bytes: int
    dry_run: bool
    other_stores: tuple[StoreResultDocument, ...] = only_with_copies()


class SnapshotUndeleteDocument(JsonDocument):
    cluster: str
    store: str
    dry_run: bool
    snapshots: tuple[HiddenSnapshotDocument, ...]
    objects: list[str]
