"""The space usage table that `snapshot show` and `snapshot status` print."""

from __future__ import annotations

from etcd_dr.cli.output import Cell, Page, table
from etcd_dr.domain.text import format_size
from etcd_dr.domain.usage import UsageTable

_NUMERIC_HEADINGS = ("KEYS", "BYTES", "OLD REVISIONS", "OLD BYTES")


def usage_page(usage: UsageTable) -> Page:
    rows: list[tuple[Cell, ...]] = [
        (*usage.names(row), row.keys, format_size(row.bytes), row.old_revisions, format_size(row.old_bytes))
        for row in (*usage.rows, usage.total)
    ]
    yield table((*map(str.upper, usage.headings), *_NUMERIC_HEADINGS), rows, right=_NUMERIC_HEADINGS)
    yield usage.summary
