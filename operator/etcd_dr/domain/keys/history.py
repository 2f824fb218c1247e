"""The recorded changes to etcd keys, and the periods for which no record is available."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.database import KeyVersion


@dataclass(frozen=True, slots=True)
class HistoryGap:
    """Changes that could not be searched. `reason` is safe to print.

    The gap covers an inclusive range of revisions. Both ends are None if a source was unusable and its revisions are
    unknown.
    """

    reason: str
    first_revision: int | None = None
    last_revision: int | None = None

    def __str__(self) -> str:
        if self.first_revision is None or self.last_revision is None:
            return self.reason
        return f"changes at {format_revisions(self.first_revision, self.last_revision)} are unknown: {self.reason}"


@dataclass(frozen=True, slots=True)
class KeyHistoryEntry:
    """A write or deletion of a key. `at` is known only for changes in the change log.

    If `is_exact` is false, the entry is a deletion that happened in a gap, no later than `version.revision`.
    """

    version: KeyVersion
    source: str
    at: datetime | None = None
    is_exact: bool = True


@dataclass(frozen=True, slots=True)
class KeyHistoryResult:
    """A key's versions and deletions, newest first. `is_truncated` is true if the limit excluded older entries."""

    key: bytes
    entries: tuple[KeyHistoryEntry, ...]
    searched: tuple[str, ...]
    gaps: tuple[HistoryGap, ...] = ()
    is_truncated: bool = False


def format_revisions(first: int, last: int) -> str:
    return f"revision {last}" if first >= last else f"revisions {first} to {last}"
