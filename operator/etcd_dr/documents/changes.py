"""JSON documents that describe the change log."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument, Timestamp
from etcd_dr.domain.changes.change_log import RecoveryWindow


class TimeRangeDocument(JsonDocument):
    since: Timestamp
    until: Timestamp


class CoveredRangeDocument(JsonDocument):
    """A period for which point-in-time recovery is possible."""

    since: Timestamp
    until: Timestamp
    first_revision: int
    last_revision: int

    @classmethod
    def of(cls, covered: RecoveryWindow) -> Self:
        return cls(
            since=covered.since,
            until=covered.until,
            first_revision=covered.first_revision,
            last_revision=covered.last_revision,
        )


class ChangeLogCoverageDocument(JsonDocument):
    is_recorded: bool
    """Whether changes are still being recorded."""
    covered: tuple[CoveredRangeDocument, ...]
    """The periods that the change log covers, newest first."""
