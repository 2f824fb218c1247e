"""Describes the deletions that a search found in a key range."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.history import HistoryGap, format_revisions
from etcd_dr.domain.keys.query import PastQuery
from etcd_dr.domain.text import format_count, format_timestamp


@dataclass(frozen=True, slots=True)
class RangeDeletion:
    """One operation that deleted keys, such as `etcdctl del --prefix` or a script that deletes keys one by one.

    Attributes:
        key_count: The number of deleted keys, excluding keys that had a lease.
        missing_count: The number of these keys that have not been recreated.
        at: The time at which the deletion started, if it was read from the change log.
        is_exact: False if the deletion was inferred by comparing two states. It then happened somewhere between
            `first_revision` and `last_revision`, and the other changes in this period are unknown.
        from_argument: The `--from` value of the source that contains `revision_before`, if one is needed.
        last_write: The last revision that wrote one of the deleted keys.
    """

    first_revision: int
    last_revision: int
    key_count: int
    missing_count: int
    at: datetime | None = None
    is_exact: bool = True
    source: str = ""
    from_argument: str | None = None
    last_write: int = 0

    @property
    def revision_before(self) -> int:
        return self.first_revision - 1

    @property
    def query(self) -> PastQuery:
        """The query that selects the state just before this deletion."""
        return PastQuery(from_=self.from_argument, revision=self.revision_before)

    def describe_missing(self) -> str:
        return f"{self.missing_count} of the {self}" if self.missing_count < self.key_count else f"the {self}"

    def __str__(self) -> str:
        revisions = format_revisions(self.first_revision, self.last_revision)
        preposition = "at" if self.is_exact else "somewhere in"
        time = f" ({format_timestamp(self.at)})" if self.at else ""
        return f"{format_count(self.key_count, 'key')} deleted {preposition} {revisions}{time}"


def merge_deletions(deletions: Iterable[RangeDeletion]) -> list[RangeDeletion]:
    """Merge consecutive deletions if one state has the last values of all their keys. The order is newest first."""
    merged: list[RangeDeletion] = []
    for older in deletions:
        if not merged or merged[-1].last_write > older.revision_before:
            merged.append(older)
            continue
        newer = merged[-1]
        merged[-1] = replace(
            older,
            last_revision=newer.last_revision,
            key_count=older.key_count + newer.key_count,
            missing_count=older.missing_count + newer.missing_count,
            is_exact=older.is_exact and newer.is_exact,
            last_write=max(older.last_write, newer.last_write),
        )
    return merged


@dataclass(frozen=True, slots=True)
class DeletedKey:
    """A deleted key with its last known version. The value in `last_version` is empty unless values were requested.

    `revision` and `at` refer to the deletion. If `deletion.is_exact` is false, `revision` is an upper bound.
    """

    last_version: KeyVersion
    size_bytes: int
    revision: int
    at: datetime | None
    deletion: RangeDeletion


@dataclass(frozen=True, slots=True)
class DeletedKeys:
    """The keys that were deleted and are still missing in `source` at `revision`.

    `keys` and `deletions` start with the newest deletion. Keys that had a lease are only counted, in `leased_count`.
    """

    keys: tuple[DeletedKey, ...]
    deletions: tuple[RangeDeletion, ...]
    source: str
    revision: int
    searched: tuple[str, ...]
    gaps: tuple[HistoryGap, ...] = ()
    leased_count: int = 0
