"""Compares backups, and chooses the newest one by its data.

Names and modification times do not decide. A copy of an old backup has a new modification time, and a job that outlives
its cluster saves new backups of an empty one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from etcd_dr.domain.backup_names import MAX_DATE_ERROR, parse_backup_name, series_key
from etcd_dr.domain.external_backups.member_entries import MemberEntries, split_members
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile, with_utc_offsets
from etcd_dr.domain.text import format_count, format_size, format_timestamp

COPY_DURATION = timedelta(minutes=10)
"""Modification times that are closer than this may be the result of one copy, so their order proves nothing."""
_CLOCK_SKEW = timedelta(minutes=1)
_REST_OF_DAY = timedelta(days=1, seconds=-1)
_TIME_DIGITS = re.compile(r"(?:\d\d[-_.: ]){0,2}\d{4,}(?:\D{1,2}\d{2,})*")


@dataclass(frozen=True, slots=True)
class BackupCandidate:
    """A file or a member that may be a backup.

    Attributes:
        name: The path in the directory, bucket or archive that contains it. The name of a member can be empty.
        path: The path from the top of the search, which includes the names of any archives.
        taken_at: The time in the path, or else the modification time.
        named_at: The time in the path, if any. `is_approximate` is set if it is only a date, or is that of a folder.
    """

    name: str
    path: str
    size_bytes: int
    modified_at: datetime
    taken_at: datetime
    named_at: datetime | None
    is_approximate: bool
    member: MemberEntries | None = None

    @classmethod
    def of(cls, file: ListedBackupFile, *, prefix: str = "", member: MemberEntries | None = None) -> BackupCandidate:
        """The name of `file` starts with `prefix`, which is the path of the archive that contains it."""
        parsed = parse_backup_name(file.name).with_utc_offset(file.utc_offset)
        return cls(
            name=member.name if member is not None else file.name.removeprefix(prefix),
            path=file.name,
            size_bytes=file.size_bytes,
            modified_at=file.modified_at,
            taken_at=file.taken_at,
            named_at=parsed.taken_at,
            is_approximate=parsed.is_approximate,
            member=member,
        )

    @property
    def is_own_member(self) -> bool:
        """Whether this is the member of the data directory that is being searched."""
        return self.path == "member/snap/db"

    @property
    def series(self) -> tuple[str, ...]:
        """Identifies the job that wrote a dated file. `cp1-DATE` and `cp2-DATE` are different series."""
        if self.named_at is None:
            return (self.path,)
        return series_key(self.path), *re.findall(r"\d+", _TIME_DIGITS.sub("", self.path))

    def precedes(self, backup: ExaminedBackup) -> bool:
        """Return whether the names and the modification times show that this file is older than a backup."""
        other = backup.candidate
        written_later_by = self.modified_at - other.modified_at
        if -written_later_by > COPY_DURATION and self.taken_at < backup.taken_at:
            return True
        earliest = backup.data_time or other.named_at
        if earliest is None:
            return False
        earliest = min(earliest, other.modified_at)
        if self.modified_at < earliest:
            return True
        if self.named_at is None:
            return False
        if other.named_at is not None and self.series == other.series:
            age = other.named_at - self.named_at
        else:
            age = earliest - self.named_at - (_REST_OF_DAY if self.is_approximate else timedelta())
        # A name can mislead by hours, for example with a 12-hour clock.
        return age > (MAX_DATE_ERROR if written_later_by > COPY_DURATION else timedelta())


def find_candidates(files: Iterable[ListedBackupFile], *, prefix: str = "") -> list[BackupCandidate]:
    """Return every member and every other file, probably newest first. `prefix` is the path of their archive."""
    members, others = split_members(files)
    listed = (ListedBackupFile(prefix + file.name, file.size_bytes, file.modified_at) for file in others)
    candidates = [BackupCandidate.of(file, prefix=prefix) for file in with_utc_offsets(listed)]
    for member in members:
        size_bytes = member.database.size_bytes if member.database is not None else 0
        file = ListedBackupFile(f"{prefix}{member.name}/snap/db", size_bytes, member.modified_at)
        candidates.append(BackupCandidate.of(file, member=member))
    return sorted(candidates, key=lambda candidate: (candidate.taken_at, candidate.name), reverse=True)


class DatabaseHeader(NamedTuple):
    """The counters in a database's first page. They only grow, until the file is defragmented or replaced."""

    transaction: int
    pages: int

    def precedes(self, other: DatabaseHeader) -> bool:
        return self.transaction < other.transaction and self.pages <= other.pages


@dataclass(frozen=True, slots=True)
class ExaminedBackup:
    """A backup whose database was read. `name` is the path or URL that selects it.

    `identity` has the IDs and peer URLs of its members. `data_time` is set if the name or the data has an exact time.
    `live_keys` is 0 until the backup is verified.
    """

    name: str
    candidate: BackupCandidate
    revision: int
    identity: frozenset[str]
    data_time: datetime | None
    live_keys: int = 0

    @property
    def taken_at(self) -> datetime:
        return self.data_time or self.candidate.taken_at

    @property
    def rank(self) -> tuple[bool, int, datetime]:
        return bool(self.live_keys), self.revision, self.taken_at

    @property
    def summary(self) -> str:
        time = f"{'taken' if self.data_time else 'dated'} {format_timestamp(self.taken_at)}"
        keys = format_count(self.live_keys, "key")
        return f"{time}, revision {self.revision}, {keys}, {format_size(self.candidate.size_bytes)}"

    def is_later_than(self, other: ExaminedBackup) -> bool:
        if self.data_time is not None and other.data_time is not None:
            return self.data_time - other.data_time > _CLOCK_SKEW
        written_later_by = self.candidate.modified_at - other.candidate.modified_at
        if self.data_time is None and self.candidate.named_at is None and written_later_by <= COPY_DURATION:
            return False  # Both may have been copied together.
        return self.taken_at - other.taken_at > COPY_DURATION and written_later_by >= -COPY_DURATION

    def is_of_same_cluster(self, other: ExaminedBackup) -> bool:
        """One job saves one cluster, even if all of its machines were replaced between two backups."""
        if not self.identity or not other.identity or not self.identity.isdisjoint(other.identity):
            return True
        return self.candidate.series == other.candidate.series

    def supersedes(self, other: ExaminedBackup) -> bool:
        """A backup that is later than another one but has a lower revision belongs to another history."""
        return self.revision >= other.revision and not other.is_later_than(self) and self.is_of_same_cluster(other)


def newest_backups(backups: Iterable[ExaminedBackup], *, limit: int) -> list[ExaminedBackup]:
    """Return the newest backup of each cluster and history, best first. If there are several, the user must choose.

    A backup without any key is returned only if there is no other.
    """
    ranked = sorted(backups, key=lambda backup: backup.rank, reverse=True)
    newest: list[ExaminedBackup] = []
    for backup in [backup for backup in ranked if backup.live_keys] or ranked:
        if len(newest) < limit and not any(better.supersedes(backup) for better in newest):
            newest.append(backup)
    return newest
