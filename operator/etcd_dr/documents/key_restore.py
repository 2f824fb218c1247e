"""The JSON output of `keys restore` and `keys undo`."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Self

from pydantic import Field

from etcd_dr.documents.base import EtcdId, JsonDocument, Timestamp
from etcd_dr.documents.key_inspection import KeySourceDocument, ListedDeletionDocument
from etcd_dr.documents.key_values import Base64, KeyRangeDocument
from etcd_dr.domain.keys.plan import KeyAction
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo_jobs import UndoJob, UndoJobStatus


class KeyOutcome(StrEnum):
    WRITTEN = "written"
    CONFLICT = "conflict"
    TOO_LARGE = "too-large"
    MISMATCH = "mismatch"


class RestoredKeyDocument(JsonDocument):
    """The plan and the outcome for one key. The values are omitted unless the user requested them."""

    key: Base64
    action: KeyAction | None = None
    source_revision: int | None = None
    current_revision: int | None = None
    outcome: KeyOutcome | None = None
    detail: str | None = None
    source_value: Base64 | None = Field(default=None, exclude_if=lambda value: value is None)
    current_value: Base64 | None = Field(default=None, exclude_if=lambda value: value is None)


class KeyTargetDocument(JsonDocument):
    cluster: str
    cluster_id: EtcdId
    revision: int
    range: KeyRangeDocument


class KeyPlanCountsDocument(JsonDocument):
    create: int
    overwrite: int
    delete: int
    unchanged: int
    kept_changed: int
    kept_new: int
    skipped_lease: int


class KeyResultCountsDocument(JsonDocument):
    created: int
    overwritten: int
    deleted: int
    conflicts: int
    too_large: int
    mismatches: int
    verified: int | None


class SavedUndoDocument(JsonDocument):
    id: str
    url: str
    command: str


class KeyRestoreDocument(JsonDocument):
    """The output of `keys restore`, and of `keys undo` with an ID."""

    range: KeyRangeDocument
    source: KeySourceDocument
    deletion: ListedDeletionDocument | None
    other_deletions: Sequence[ListedDeletionDocument]
    target: KeyTargetDocument
    resumes: str | None
    undoes: str | None
    dry_run: bool
    plan: KeyPlanCountsDocument
    result: KeyResultCountsDocument | None
    undo: SavedUndoDocument | None
    keys: Sequence[RestoredKeyDocument] = ()


class UndoJobDocument(JsonDocument):
    id: str
    started_at: Timestamp
    created_by: str
    range: KeyRangeDocument | None
    planned_count: int
    status: UndoJobStatus
    undoes: str | None
    undone_by: str | None
    is_trusted: bool

    @classmethod
    def of(cls, job: UndoJob, key_range: KeyRange | None) -> Self:
        return cls(
            id=job.id,
            started_at=job.started_at,
            created_by=job.created_by,
            range=KeyRangeDocument.of(key_range) if key_range else None,
            planned_count=job.counts.total,
            status=job.status,
            undoes=job.undoes,
            undone_by=job.undone_by,
            is_trusted=job.is_trusted,
        )


class UndoListDocument(JsonDocument):
    restores: Sequence[UndoJobDocument]
