"""Finds the backups in a listing of files, and chooses the newest one by its data.

Names and modification times only decide which files are worth reading. A copy of an old backup has a new modification
time, and a job that outlives its cluster saves new backups of an empty one.
"""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.backup_names import parse_backup_name, series_key
from etcd_dr.domain.external_backups.classification import describe_auxiliary_name
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile, is_native_file, with_utc_offsets
from etcd_dr.domain.text import format_count, format_size, format_timestamp
from etcd_dr.domain.wal_position import is_wal_name

_COPY_DURATION = timedelta(minutes=10)
"""Modification times that are closer than this may be the result of one copy, so their order proves nothing."""
_CLOCK_SKEW = timedelta(minutes=1)
_UNDATED_READS = 8
"""The number of files to read from a series without times in its names. It covers a file for each weekday."""
_SHRINKAGE = 1.2
_TIME_DIGITS = re.compile(r"(?:\d\d[-_.: ]){0,2}\d{4,}(?:\D{1,2}\d{2,})*")


@dataclass(frozen=True, slots=True)
class BackupCandidate:
    """A file or a member's directory that may be a backup. The name of a member can be empty."""

    file: ListedBackupFile
    is_member: bool = False

    @property
    def name(self) -> str:
        return self.file.name

    @property
    def is_dated(self) -> bool:
        return parse_backup_name(f"{self.name}/snap/db" if self.is_member else self.name).taken_at is not None


def find_candidates(files: Iterable[ListedBackupFile]) -> list[BackupCandidate]:
    """Return the possible backups, newest first. The files of a member count as one backup."""
    by_folder: defaultdict[str, list[ListedBackupFile]] = defaultdict(list)
    members = set()
    others = []
    for file in files:
        folder, name = posixpath.split(file.name)
        parent, folder_name = posixpath.split(folder)
        if (folder_name, name) == ("snap", "db") or (folder_name == "wal" and is_wal_name(name)):
            members.add(parent)
        if folder_name in ("snap", "wal"):
            by_folder[parent].append(file)
        else:
            others.append(file)
    others += (file for parent, listed in by_folder.items() if parent not in members for file in listed)
    backups = (file for file in others if not describe_auxiliary_name(file.name) and not is_native_file(file.name))
    candidates = [BackupCandidate(file) for file in with_utc_offsets(backups)]
    candidates += (_member_candidate(member, by_folder[member]) for member in members)
    return sorted(candidates, key=lambda candidate: (candidate.file.taken_at, candidate.name), reverse=True)


def _member_candidate(name: str, files: Sequence[ListedBackupFile]) -> BackupCandidate:
    size_bytes = sum(file.size_bytes for file in files if posixpath.basename(file.name) == "db")
    return BackupCandidate(ListedBackupFile(name, size_bytes, max(file.modified_at for file in files)), is_member=True)


def group_series(candidates: Iterable[BackupCandidate]) -> list[list[BackupCandidate]]:
    """Group the files that one job has written, in the given order. `cp1-DATE` and `cp2-DATE` are different series."""
    series: defaultdict[tuple[str, ...], list[BackupCandidate]] = defaultdict(list)
    for candidate in candidates:
        numbers = re.findall(r"\d+", _TIME_DIGITS.sub("", candidate.name)) if candidate.is_dated else []
        series[series_key(candidate.name), *numbers].append(candidate)
    return list(series.values())


def find_rivals(newest: BackupCandidate, older: Sequence[BackupCandidate]) -> list[BackupCandidate]:
    """Return the older files of a series that may have better data than its newest intact file."""
    rivals = []
    if not newest.is_dated:
        copied = [other for other in older if newest.file.taken_at - other.file.taken_at < _COPY_DURATION]
        rivals = list(older[: max(len(copied), _UNDATED_READS - 1)])
    # The last backup before the cluster was emptied is the newest of the much larger ones.
    larger = next((other for other in older if other.file.size_bytes > newest.file.size_bytes * _SHRINKAGE), None)
    # A name can mislead, for example with a 12-hour clock.
    last_modified = max((newest, *older), key=lambda candidate: candidate.file.modified_at)
    return list(dict.fromkeys(rival for rival in (*rivals, larger, last_modified) if rival and rival != newest))


@dataclass(frozen=True, slots=True)
class ExaminedBackup:
    """An intact backup.

    `identity` has the IDs and peer URLs of its members. `data_time` is set if the name or the data has an exact time.
    """

    candidate: BackupCandidate
    revision: int
    live_keys: int
    identity: frozenset[str]
    data_time: datetime | None

    @property
    def taken_at(self) -> datetime:
        return self.data_time or self.candidate.file.taken_at

    @property
    def summary(self) -> str:
        time = f"{'taken' if self.data_time else 'dated'} {format_timestamp(self.taken_at)}"
        keys = format_count(self.live_keys, "key")
        return f"{time}, revision {self.revision}, {keys}, {format_size(self.candidate.file.size_bytes)}"

    def is_later_than(self, other: ExaminedBackup) -> bool:
        if self.data_time is not None and other.data_time is not None:
            return self.data_time - other.data_time > _CLOCK_SKEW
        was_written_earlier = other.candidate.file.modified_at - self.candidate.file.modified_at > _COPY_DURATION
        return self.taken_at - other.taken_at > _COPY_DURATION and not was_written_earlier

    def is_of_same_cluster(self, other: ExaminedBackup) -> bool:
        return not self.identity or not other.identity or not self.identity.isdisjoint(other.identity)


def newest_backups(backups: Iterable[ExaminedBackup]) -> list[ExaminedBackup]:
    """Return the newest backup of each cluster and history. If there are several, only the user can choose.

    A backup that is later than another one but has a lower revision belongs to another history. A backup without any
    key is returned only if there is no other.
    """
    ranked = sorted(backups, key=lambda backup: (backup.revision, backup.taken_at), reverse=True)
    newest: list[ExaminedBackup] = []
    for backup in [backup for backup in ranked if backup.live_keys] or ranked:
        if not any(backup.is_of_same_cluster(better) and not backup.is_later_than(better) for better in newest):
            newest.append(backup)
    return newest
