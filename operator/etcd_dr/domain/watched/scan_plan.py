"""Selects the files to read from a listing of external backups.

Every listed file is either evaluated or counted as skipped. `BackupClassifier` decides whether a file that was read is
a backup.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import Enum, auto

from etcd_dr.domain.backup_names import DAY_AND_ZONE, clocks_of, clocks_of_days, read_file_name, series_of
from etcd_dr.domain.snapshots.manifest import WatchedFile
from etcd_dr.domain.watched.classification import BackupClassifier, describe_auxiliary_name, is_named_as_backup
from etcd_dr.domain.watched.file_kind import Content
from etcd_dr.domain.watched.files import BadFile, file_token

_RESTS_AFTER = timedelta(minutes=1)
_MOST_BAD_FILES = 1000
_EXTRA_SKIPPED_FILES = 100
"""In each name group, at most this many files are inspected in addition to the `newest` backups."""
OWN_SNAPSHOTS = "snapshots created by etcd-dr"
_OWN_ID = r"\d{8}T\d{6}Z-[0-9a-f]{12}"
_OWN_DATABASE = re.compile(rf"(?:.*/)?{_OWN_ID}/data", re.ASCII)
_OWN_FILE = re.compile(
    rf"(?:.*/)?(?:v1/[^/]+/(?:(?:recoveries|claims)/.*|[^/]+\.json)|{_OWN_ID}(?:/.*|\.json))", re.IGNORECASE | re.ASCII
)


@dataclass(frozen=True, slots=True, order=True)
class FoundFile:
    """A file in the listing of an external backup store.

    `name` is relative to the store's prefix. `modified_at` is truncated to seconds, because S3 reports different
    precision for listings and single objects. `utc_offset` is the inferred offset for a name without a time zone.
    """

    name: str
    size_bytes: int
    modified_at: datetime
    clock: timedelta = field(default=timedelta(), compare=False)

    @property
    def token(self) -> str:
        return file_token(self.name, self.size_bytes, self.modified_at)

    @property
    def taken_at(self) -> datetime:
        """The estimated time of the backup, from the file name or else from the modification time.

        If the name contains only a date, as in `etcd-$(date +%F).db`, a modification time on that day is preferred.
        """
        parsed = read_file_name(self.name).by_clock(self.clock)
        if parsed.taken_at is None or parsed.taken_at > self.modified_at:
            return self.modified_at
        is_same_day = parsed.is_rough and self.modified_at - parsed.taken_at < DAY_AND_ZONE - self.clock
        return self.modified_at if is_same_day else parsed.taken_at

    def rests(self, now: datetime) -> bool:
        """Return whether the file has been unmodified for at least a minute.

        A file that is dated a minute or more in the future also qualifies. Such a file can only be checked for changes
        while it is read.
        """
        return abs(now - self.modified_at) >= _RESTS_AFTER

    def record(self, store_url: str) -> WatchedFile:
        """Return the reference to this file that is stored in a manifest."""
        return WatchedFile(store=store_url, name=self.name, size_bytes=self.size_bytes, modified_at=self.modified_at)


def with_clocks(files: Iterable[FoundFile]) -> list[FoundFile]:
    """Return the files with `utc_offset` inferred from the other files in the same series."""
    result: list[FoundFile] = []
    series: defaultdict[tuple[str, bool], list[tuple[datetime, FoundFile]]] = defaultdict(list)
    for file in files:
        parsed = read_file_name(file.name)
        if parsed.taken_at is None or not parsed.assumption:
            result.append(file)
        else:
            series[series_of(file.name), parsed.is_rough].append((parsed.taken_at, file))
    for (_, is_rough), dated_files in series.items():
        dated_files.sort()
        infer_offsets = clocks_of_days if is_rough else clocks_of
        offsets = infer_offsets([(taken_at, file.modified_at) for taken_at, file in dated_files])
        result += [replace(file, clock=offset) for (_, file), offset in zip(dated_files, offsets, strict=True)]
    return result


class NameGroup(Enum):
    """A category of file names. Each has its own read limit, so that unrelated files do not displace backups."""

    BACKUP = auto()
    NEUTRAL = auto()
    AUXILIARY = auto()

    @classmethod
    def of(cls, name: str) -> NameGroup:
        if describe_auxiliary_name(name):
            return cls.AUXILIARY
        return cls.BACKUP if is_named_as_backup(name) else cls.NEUTRAL


@dataclass(frozen=True, slots=True)
class Survey:
    """The listed files that have not been read yet. All tuples are ordered newest first."""

    to_read: tuple[FoundFile, ...] = ()
    resting_soon: tuple[FoundFile, ...] = ()
    """Files that may still be being written."""
    reserve: Mapping[NameGroup, tuple[FoundFile, ...]] = field(default_factory=dict)
    """Files beyond the read limit. One of them is read for each file of its group that is not a backup."""
    passed_over: Mapping[str, int] = field(default_factory=dict)
    """The number of files that are skipped without inspection, by category."""
    beyond_limit: int = 0
    """The number of files beyond the read limit that do not have an auxiliary name."""

    def without_first(self) -> Survey:
        """Return a copy without the first file of `to_read`."""
        return replace(self, to_read=self.to_read[1:])

    def with_replacement_for(self, skipped: FoundFile) -> Survey:
        """Return a copy with the next older file added to `to_read` in place of a skipped file."""
        group = NameGroup.of(skipped.name)
        if not self.reserve.get(group):
            return self
        replacement, *rest = self.reserve[group]
        description = describe_auxiliary_name(replacement.name)
        return replace(
            self,
            to_read=tuple(sorted((*self.to_read, replacement), key=_age_order, reverse=True)),
            reserve={**self.reserve, group: tuple(rest)},
            passed_over=Counter(self.passed_over) - Counter([description]),
            beyond_limit=self.beyond_limit if description else self.beyond_limit - 1,
        )


def _age_order(file: FoundFile | BadFile) -> tuple[datetime, str]:
    return file.taken_at, file.name


def survey(
    files: Iterable[FoundFile],
    *,
    known: Collection[str],
    strange: Collection[str],
    newest: int,
    now: datetime | None,
    reads_own: bool = False,
) -> Survey:
    """Select the files to read, which are the `newest` files of each name group, not counting skipped files.

    `read_tokens` identifies all files that were already read, and `skipped_tokens` the subset that were not backups.
    `now` is None if the store lists only complete files. If `include_native` is true and there are no other candidates,
    snapshots created by etcd-dr are selected.
    """
    groups: dict[NameGroup, list[FoundFile]] = {group: [] for group in NameGroup}
    native_files: list[FoundFile] = []
    for file in with_clocks(files):
        if _OWN_FILE.fullmatch(file.name):
            native_files.append(file)
        else:
            groups[NameGroup.of(file.name)].append(file)
    skipped_counts = Counter({OWN_SNAPSHOTS: len(native_files)})
    if reads_own and not groups[NameGroup.BACKUP] and not groups[NameGroup.NEUTRAL]:
        groups[NameGroup.NEUTRAL] = [file for file in native_files if _OWN_DATABASE.fullmatch(file.name)]
        skipped_counts[OWN_SNAPSHOTS] -= len(groups[NameGroup.NEUTRAL])

    to_read: list[FoundFile] = []
    unsettled: list[FoundFile] = []
    reserve: dict[NameGroup, tuple[FoundFile, ...]] = {}
    beyond_limit = 0
    for group, group_files in groups.items():
        selected, older, replacements = _apply_limit(group_files, known=known, skipped=strange, newest=newest)
        changing = [file for file in selected if now is not None and not file.rests(now)]
        to_read += [file for file in selected if now is None or file.rests(now)]
        reserve[group] = tuple(file for file in older[:replacements] if now is None or file.rests(now))
        if group is NameGroup.AUXILIARY:  # an active log is not a backup in progress
            skipped_counts.update(describe_auxiliary_name(file.name) for file in (*changing, *older))
        else:
            unsettled += changing
            beyond_limit += len(older)
    return Survey(
        to_read=tuple(sorted(to_read, key=_age_order, reverse=True)),
        resting_soon=tuple(sorted(unsettled, key=_age_order, reverse=True)),
        reserve=reserve,
        passed_over=+skipped_counts,
        beyond_limit=beyond_limit,
    )


def _apply_limit(
    files: Iterable[FoundFile], *, known: Collection[str], skipped: Collection[str], newest: int
) -> tuple[list[FoundFile], list[FoundFile], int]:
    """Return the new files within the read limit, the new files beyond it, and how many replacements are allowed."""
    selected: list[FoundFile] = []
    older: list[FoundFile] = []
    backups_left = newest
    files_left = newest + _EXTRA_SKIPPED_FILES
    for file in sorted(files, key=_age_order, reverse=True):
        is_within_limit = backups_left > 0 and files_left > 0
        if file.token not in known:
            destination = selected if is_within_limit else older
            destination.append(file)
        if is_within_limit:
            if file.token not in skipped:
                backups_left -= 1
            files_left -= 1
    return selected, older, files_left


def classify_bad_files(
    bad: Iterable[BadFile], files: Iterable[FoundFile], good_names: Iterable[str], *, newest: int
) -> tuple[BadFile, ...]:
    """Return the records to keep, newest first, with `is_backup` set.

    A record is dropped if its file is gone or if an earlier release wrote it. The number of records is limited, but
    skipped files never displace failed backups, and every skipped file within the read limit is kept.
    """
    tokens = {file.token for file in files}
    present = sorted(
        (file for file in bad if file.token in tokens and file.is_classified), key=_age_order, reverse=True
    )
    classifier = BackupClassifier([*good_names, *(file.name for file in present if file.content == Content.DATABASE)])
    records: list[BadFile] = []
    backups_left = max(_MOST_BAD_FILES, len(NameGroup) * newest)
    skipped_left = dict.fromkeys(NameGroup, newest + _EXTRA_SKIPPED_FILES)
    for file in present:
        if classifier.is_backup(file.name, Content(file.content)):
            backups_left -= 1
            if backups_left >= 0:
                records.append(file.replace(is_backup=True))
        else:
            group = NameGroup.of(file.name)
            skipped_left[group] -= 1
            if skipped_left[group] >= 0:
                records.append(file.replace(is_backup=False))
    return tuple(records)
