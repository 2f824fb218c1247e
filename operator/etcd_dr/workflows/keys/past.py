"""The state of a key range at one revision."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.keys.deletions import RangeDeletion
from etcd_dr.domain.keys.query import PastQuery
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.text import escape_unprintable, format_timestamp
from etcd_dr.errors import EtcdDrError
from etcd_dr.workflows.keys.table import KeyTable

__all__ = ["PastQuery", "PastRange"]


@dataclass(frozen=True, slots=True)
class PastRange:
    """The keys in a range at `revision`, and where they were read from.

    Attributes:
        taken_at: A time at which the range had this state, if one is known.
        is_complete: False if keys may be missing, because the state was reconstructed from a partial WAL.
        pinned: Selects exactly this state again later. It contains no relative time and no `latest`.
        deletion: The deletion that `--before-deletion` selected.
        other_deletions: Earlier deletions with keys that are still missing, newest first.
        unsearched_until: The store may have more deletions up to this revision, or 0 if all sources were searched.
        newer_source_error: The error from an unreadable source that may contain a more recent deletion.
    """

    key_range: KeyRange
    keys: KeyTable
    source: str
    revision: int
    taken_at: datetime | None = None
    cluster_id: int | None = None
    is_complete: bool = True
    pinned: PastQuery = PastQuery()  # noqa: RUF009 - immutable
    deletion: RangeDeletion | None = None
    other_deletions: tuple[RangeDeletion, ...] = ()
    unsearched_until: int = 0
    newer_source_error: EtcdDrError | None = None

    @property
    def headline(self) -> str:
        time = f" ({format_timestamp(self.taken_at)})" if self.taken_at else ""
        return escape_unprintable(f"{self.source}, revision {self.revision}{time}")
