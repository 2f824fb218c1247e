"""Output that the read-only `keys` commands have in common."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from etcd_dr.cli.keys.parameters import KeySourceOptions
from etcd_dr.cli.output import Page, hint_block
from etcd_dr.documents.key_inspection import KeySourceDocument
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.history import HistoryGap, PastQuery
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.value_text import format_value
from etcd_dr.domain.text import format_size, format_timestamp
from etcd_dr.hints import ShellCommand
from etcd_dr.workflows.keys.past import PastRange

VALUES_BATCH_SIZE = 16
"""The number of keys to serialize at a time. Each key can have megabytes of values."""


def source_document(past: PastRange) -> KeySourceDocument:
    return KeySourceDocument(
        name=past.source,
        revision=past.revision,
        taken_at=past.taken_at,
        cluster_id=past.cluster_id,
        is_complete=past.is_complete,
    )


def keys_command(verb: str, key_range: KeyRange, source: KeySourceOptions, *flags: str) -> ShellCommand:
    arguments = key_range.format_args() + source.format_args()
    return ShellCommand(" ".join(["etcd-dr", f"keys {verb}", arguments, *flags]))


def with_query(source: KeySourceOptions, query: PastQuery) -> KeySourceOptions:
    """Return options that select `query`, and that trust the same snapshots as `source`."""
    return replace(
        source, from_=query.from_, at=query.at, revision=query.revision, before_deletion=query.before_deletion
    )


def format_lease(lease: int) -> str:
    """Format a lease ID as etcdctl does."""
    return f"{lease:016x}" if lease else "-"


def format_change_time(at: datetime | None) -> str:
    return format_timestamp(at) if at else "unknown"


def format_change_revision(revision: int, *, is_exact: bool) -> str:
    return str(revision) if is_exact else f"{revision} or earlier"


def describe_version(version: KeyVersion) -> str:
    lease = f", lease {format_lease(version.lease)}" if version.lease else ""
    return f"revision {version.revision}, {format_size(len(version.value or b''))}{lease}"


def value_block(heading: str, value: bytes | None) -> Page:
    """Yield a heading and the value below it. The value is indented so that it cannot be mistaken for a heading."""
    yield heading, "strong"
    if value:
        yield from ((f"    {line}", "whole") for line in format_value(value))


def search_summary(searched: Sequence[str], gaps: Sequence[HistoryGap]) -> Page:
    yield f"Searched: {', '.join(searched)}."
    yield from (hint_block(str(gap), label="note: ", style="doubtful") for gap in gaps)
