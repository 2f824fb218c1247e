"""JSON documents that describe the change log."""

from __future__ import annotations

from etcd_dr.documents.base import DocumentOf, JsonDocument, Timestamp
from etcd_dr.domain.changes.change_log import RecoveryWindow


class TimeRangeDocument(JsonDocument):
    since: Timestamp
    until: Timestamp


class CoveredRangeDocument(DocumentOf[RecoveryWindow]):
    """A period for which point-in-time recovery is possible."""

    since: Timestamp
    until: Timestamp
    first_revision: int
    last_revision: int


class ChangeLogCoverageDocument(JsonDocument):
    is_recorded: bool
    """Whether changes are still being recorded."""
    covered: tuple[CoveredRangeDocument, ...]
    """The periods that the change log covers, newest first."""
