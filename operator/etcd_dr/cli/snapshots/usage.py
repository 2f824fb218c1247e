"""What fills a database, as `snapshot show` and `snapshot status` print it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.cli.output import Cell, Page, table
from etcd_dr.domain.text import size

if TYPE_CHECKING:
    from etcd_dr.domain.usage import UsageTable

_FIGURES = ("KEYS", "BYTES", "OLD REVISIONS", "OLD BYTES")


def usage_page(usage: UsageTable) -> Page:
    """Yield the table, and what upkeep would give back."""
    rows: list[tuple[Cell, ...]] = [
        (*usage.names(row), row.keys, size(row.bytes), row.old_revisions, size(row.old_bytes))
        for row in (*usage.rows, usage.total)
    ]
    yield table((*map(str.upper, usage.headings), *_FIGURES), rows, right=_FIGURES)
    yield usage.summary
