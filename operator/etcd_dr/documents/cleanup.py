"""The JSON output of `recover clean`."""

from __future__ import annotations

from etcd_dr.documents.base import JsonDocument
from etcd_dr.domain.nodes.old_files import OldKind


class OldFilesDocument(JsonDocument):
    """`node` is null for this machine's work directory. `snapshot_id` is the snapshot that has the same data, if any."""

    recovery_id: str
    node: str | None
    paths: tuple[str, ...]
    kind: OldKind
    size_bytes: int
    reason: str
    snapshot_id: str | None
    may_be_only_copy: bool
    next_step: str


class UncheckedNodeDocument(JsonDocument):
    node: str
    problem: str


class CleanupDocument(JsonDocument):
    """In a dry run, `deleted` and `freed_bytes` describe what would be deleted."""

    cluster: str
    dry_run: bool
    deleted: list[OldFilesDocument]
    kept: list[OldFilesDocument]
    freed_bytes: int
    unchecked: list[UncheckedNodeDocument]
    warnings: list[str]
