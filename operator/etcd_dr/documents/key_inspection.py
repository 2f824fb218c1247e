"""The JSON output of `keys list`, `keys get`, `keys history` and `keys diff`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Self

from etcd_dr.documents.base import DocumentOf, EtcdId, ExactTimestamp, JsonDocument
from etcd_dr.documents.key_values import Base64, KeyRangeDocument, KeyValueDocument
from etcd_dr.domain.keys.comparison import KeyComparison, KeyDiffState
from etcd_dr.domain.keys.damage import DatabaseDamage
from etcd_dr.domain.keys.history import DeletedKey, HistoryGap, KeyHistoryEntry, RangeDeletion


class KeySourceDocument(JsonDocument):
    name: str
    revision: int
    taken_at: ExactTimestamp | None
    cluster_id: EtcdId | None
    is_complete: bool


class LostRevisionsDocument(JsonDocument):
    first_revision: int
    last_revision: int | None


class DamagedSourceDocument(JsonDocument):
    """An item of `damaged_sources`, which every `keys` and `objects` command adds to its result if necessary."""

    name: str
    unreadable_pages: int
    lost_revisions: Sequence[LostRevisionsDocument]
    has_unlinked_pages: bool

    @classmethod
    def of(cls, name: str, damage: DatabaseDamage) -> Self:
        return cls(
            name=name,
            unreadable_pages=damage.page_count,
            lost_revisions=[
                LostRevisionsDocument(first_revision=first, last_revision=last) for first, last in damage.lost
            ],
            has_unlinked_pages=damage.has_unlinked_pages,
        )


class KeyListDocument(JsonDocument):
    """The output of `keys list` and `keys get`."""

    range: KeyRangeDocument
    source: KeySourceDocument
    count: int
    kvs: Sequence[KeyValueDocument] = ()


class HistoryGapDocument(DocumentOf[HistoryGap]):
    first_revision: int | None
    last_revision: int | None
    reason: str


class ListedDeletionDocument(JsonDocument):
    first_revision: int
    last_revision: int
    at: ExactTimestamp | None
    is_exact: bool
    key_count: int
    missing_count: int
    restore_command: str

    @classmethod
    def of(cls, deletion: RangeDeletion, *, restore_command: str) -> Self:
        return cls(
            first_revision=deletion.first_revision,
            last_revision=deletion.last_revision,
            at=deletion.at,
            is_exact=deletion.is_exact,
            key_count=deletion.key_count,
            missing_count=deletion.missing_count,
            restore_command=restore_command,
        )


class DeletedKeyDocument(JsonDocument):
    revision: int
    at: ExactTimestamp | None
    is_exact: bool
    prev_kv: KeyValueDocument

    @classmethod
    def of(cls, deleted: DeletedKey, *, show_value: bool) -> Self:
        last_version = KeyValueDocument.of(deleted.last_version, show_value=show_value)
        return cls(
            revision=deleted.revision,
            at=deleted.at,
            is_exact=deleted.deletion.is_exact,
            prev_kv=last_version.model_copy(update={"value_size_bytes": deleted.size_bytes}),
        )


class DeletedKeysDocument(JsonDocument):
    range: KeyRangeDocument
    missing_in: str
    revision: int
    since: ExactTimestamp | None
    searched: Sequence[str]
    gaps: Sequence[HistoryGapDocument]
    deletions: Sequence[ListedDeletionDocument]
    leased_count: int
    count: int
    deleted: Sequence[DeletedKeyDocument] = ()


class KeyEventDocument(JsonDocument):
    type: Literal["put", "delete"]
    at: ExactTimestamp | None
    is_exact: bool
    source: str
    kv: KeyValueDocument

    @classmethod
    def of(cls, entry: KeyHistoryEntry, *, show_value: bool) -> Self:
        return cls(
            type="delete" if entry.version.value is None else "put",
            at=entry.at,
            is_exact=entry.is_exact,
            source=entry.source,
            kv=KeyValueDocument.of(entry.version, show_value=show_value),
        )


class KeyHistoryDocument(JsonDocument):
    key: Base64
    searched: Sequence[str]
    gaps: Sequence[HistoryGapDocument]
    is_truncated: bool
    events: Sequence[KeyEventDocument] = ()


class KeyComparisonDocument(JsonDocument):
    key: Base64
    state: KeyDiffState
    before: KeyValueDocument | None
    after: KeyValueDocument | None

    @classmethod
    def of(cls, comparison: KeyComparison, *, show_value: bool) -> Self:
        return cls(
            key=comparison.key,
            state=comparison.state,
            before=KeyValueDocument.of(comparison.before, show_value=show_value) if comparison.before else None,
            after=KeyValueDocument.of(comparison.after, show_value=show_value) if comparison.after else None,
        )


class KeyDiffDocument(JsonDocument):
    range: KeyRangeDocument
    before: KeySourceDocument
    after: KeySourceDocument
    counts: dict[KeyDiffState, int]
    differences: Sequence[KeyComparisonDocument] = ()
