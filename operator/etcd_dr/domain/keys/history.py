"""The query and the results of a search in the history of a key range: versions, deletions and gaps."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.text import format_count, format_timestamp


@dataclass(frozen=True, slots=True)
class PastQuery:
    """The values of `--from`, `--at`, `--at-revision` and `--before-deletion`."""

    from_: str | None = None
    at: str | None = None
    revision: int | None = None
    before_deletion: bool = False

    def format_args(self) -> str:
        """Return the shell arguments that select this state in an `etcd-dr keys` command."""
        arguments = []
        for flag, value in (("--from", self.from_), ("--at", self.at), ("--at-revision", self.revision)):
            if value is not None:
                arguments += [flag, str(value)]
        if self.before_deletion:
            arguments.append("--before-deletion")
        return shlex.join(arguments)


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


def format_revisions(first: int, last: int) -> str:
    return f"revision {last}" if first >= last else f"revisions {first} to {last}"
