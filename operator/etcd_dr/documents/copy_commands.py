"""The JSON output of `etcd-dr snapshot copy`, and the per-store results of other commands."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument, Seconds
from etcd_dr.documents.common import FailureDocument
from etcd_dr.errors import Failure


class StoreResultDocument(JsonDocument):
    store: str
    result: str
    error: FailureDocument | None

    @classmethod
    def of(cls, store: str, result: str, failure: Failure | None = None) -> Self:
        return cls(store=store, result=result, error=FailureDocument.of(failure) if failure else None)


class CopyProblemDocument(JsonDocument):
    item: str
    error: FailureDocument


class StoreCopyDocument(JsonDocument):
    store: str
    is_complete: bool
    copied: list[str]
    already_present: int
    not_retained: int
    repaired: list[str]
    segments: int
    records: int
    size_bytes: int
    problems: tuple[CopyProblemDocument, ...]
    error: FailureDocument | None


class SnapshotCopyDocument(JsonDocument):
    cluster: str
    dry_run: bool
    sources: tuple[str, ...]
    destination: StoreCopyDocument
    duration_seconds: Seconds
