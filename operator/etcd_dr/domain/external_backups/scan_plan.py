"""Selects the external backups to read. Every listed file is either evaluated or counted as skipped."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import Enum, auto

from etcd_dr.domain.backup_names import (
    MAX_DATE_ERROR,
    infer_utc_offsets,
    infer_utc_offsets_from_dates,
    parse_backup_name,
    series_key,
)
from etcd_dr.domain.external_backups.classification import BackupClassifier, has_unrelated_extension, is_named_as_backup
from etcd_dr.domain.external_backups.file_kind import BackupContent
from etcd_dr.domain.external_backups.ledger import BadFile, file_token
from etcd_dr.domain.snapshots.manifest import ExternalBackupLocation

_SETTLE_TIME = timedelta(minutes=1)
_MAX_BAD_FILES = 1000
_EXTRA_SKIPPED_FILES = 100
"""The maximum number of files that a scan inspects in each name group in addition to the newest backups."""
NATIVE_SNAPSHOTS = "snapshots created by etcd-dr"
_OTHER_TYPES = "logs and other files with the extension of another file type"
_SNAPSHOT_ID = r"\d{8}T\d{6}Z-[0-9a-f]{12}"
_NATIVE_DATABASE = re.compile(rf"(?:.*/)?{_SNAPSHOT_ID}/data", re.ASCII)
_NATIVE_FILE = re.compile(
    rf"(?:.*/)?(?:v1/[^/]+/(?:(?:recoveries|claims)/.*|[^/]+\.json)|{_SNAPSHOT_ID}(?:/.*|\.json))",
    re.IGNORECASE | re.ASCII,
)


def is_native_file(name: str) -> bool:
    """Return whether a file belongs to a store of etcd-dr."""
    return _NATIVE_FILE.fullmatch(name) is not None


def is_native_database(name: str) -> bool:
    return _NATIVE_DATABASE.fullmatch(name) is not None


@dataclass(frozen=True, slots=True, order=True)
class ListedBackupFile:
    """A file listed in an external backup store.

    `name` is relative to the store's prefix. `modified_at` is truncated to seconds, because S3 listings and object
    metadata differ in precision. `utc_offset` is the offset inferred for a file name whose timestamp has no time zone.
    """

    name: str
    size_bytes: int
    modified_at: datetime
    utc_offset: timedelta = field(default=timedelta(), compare=False)

    @property
    def token(self) -> str:
        return file_token(self.name, self.size_bytes, self.modified_at)

    @property
    def taken_at(self) -> datetime:
        """The backup time, estimated from the file name, with the modification time as a fallback."""
        parsed = parse_backup_name(self.name).with_utc_offset(self.utc_offset)
        if parsed.taken_at is None or parsed.taken_at > self.modified_at:
            return self.modified_at
        is_same_day = parsed.is_approximate and self.modified_at - parsed.taken_at < MAX_DATE_ERROR - self.utc_offset
        return self.modified_at if is_same_day else parsed.taken_at

    def is_settled(self, now: datetime) -> bool:
        """Return whether the file has been unmodified for at least a minute.

        A file dated a minute or more in the future also counts as settled. Its age is unknown, so concurrent writes can
        be detected only by reading it.
        """
        return abs(now - self.modified_at) >= _SETTLE_TIME

    def to_record(self, store_url: str) -> ExternalBackupLocation:
        return ExternalBackupLocation(
            store=store_url, name=self.name, size_bytes=self.size_bytes, modified_at=self.modified_at
        )


def with_utc_offsets(files: Iterable[ListedBackupFile]) -> list[ListedBackupFile]:
    result: list[ListedBackupFile] = []
    series: defaultdict[tuple[str, bool], list[tuple[datetime, ListedBackupFile]]] = defaultdict(list)
    for file in files:
        parsed = parse_backup_name(file.name)
        if parsed.taken_at is None or not parsed.assumption:
            result.append(file)
        else:
            series[series_key(file.name), parsed.is_approximate].append((parsed.taken_at, file))
    for (_, is_rough), dated_files in series.items():
        dated_files.sort()
        infer_offsets = infer_utc_offsets_from_dates if is_rough else infer_utc_offsets
        offsets = infer_offsets([(taken_at, file.modified_at) for taken_at, file in dated_files])
        result += [replace(file, utc_offset=offset) for (_, file), offset in zip(dated_files, offsets, strict=True)]
    return result


class NameGroup(Enum):
    """Classifies a file by how much its name resembles a backup name.

    A scan has a separate read limit for each group, so that unrelated files cannot crowd out the backups.
    """

    BACKUP = auto()
    NEUTRAL = auto()
    AUXILIARY = auto()

    @classmethod
    def of(cls, name: str) -> NameGroup:
        if has_unrelated_extension(name) or parse_backup_name(name).unusable_reason:
            return cls.AUXILIARY
        return cls.BACKUP if is_named_as_backup(name) else cls.NEUTRAL


@dataclass(frozen=True, slots=True)
class BackupScanPlan:
    """The backup files that have not been read yet, newest first."""

    to_read: tuple[ListedBackupFile, ...] = ()
    unsettled: tuple[ListedBackupFile, ...] = ()
    """Files that may still be being written."""
    reserve: Mapping[NameGroup, tuple[ListedBackupFile, ...]] = field(default_factory=dict)
    """Older files that exceed the scan's file limit.

    If a selected file turns out not to be a backup, the scan reads one of these files from the same name group instead.
    """
    skipped_counts: Mapping[str, int] = field(default_factory=dict)
    """The number of files that are skipped without inspection, by category."""
    beyond_limit: int = 0
    """The number of files that exceed the scan's file limit, not counting auxiliary files such as logs."""

    def without_first(self) -> BackupScanPlan:
        return replace(self, to_read=self.to_read[1:])

    def with_replacement_for(self, skipped: ListedBackupFile) -> BackupScanPlan:
        group = NameGroup.of(skipped.name)
        if not self.reserve.get(group):
            return self
        replacement, *rest = self.reserve[group]
        is_auxiliary = group is NameGroup.AUXILIARY
        return replace(
            self,
            to_read=tuple(sorted((*self.to_read, replacement), key=_age_order, reverse=True)),
            reserve={**self.reserve, group: tuple(rest)},
            skipped_counts=Counter(self.skipped_counts) - Counter({_OTHER_TYPES: is_auxiliary}),
            beyond_limit=self.beyond_limit if is_auxiliary else self.beyond_limit - 1,
        )


def _age_order(file: ListedBackupFile | BadFile) -> tuple[datetime, str]:
    return file.taken_at, file.name


def plan_backup_scan(
    files: Iterable[ListedBackupFile],
    *,
    read_tokens: Collection[str],
    skipped_tokens: Collection[str],
    newest: int,
    now: datetime | None,
    include_native: bool = False,
) -> BackupScanPlan:
    """Select the external backup files to read in this scan.

    The most recent files in each `NameGroup` are selected, up to a limit of `newest`. Known non-backup files do not
    count toward the limit.

    `read_tokens` identifies previously read files, and `skipped_tokens` identifies known non-backup files. Pass
    `now=None` if the store never lists partially written files. Snapshots created by etcd-dr are selected only if
    `include_native` is true and there are no other candidates.
    """
    groups: dict[NameGroup, list[ListedBackupFile]] = {group: [] for group in NameGroup}
    native_files: list[ListedBackupFile] = []
    for file in with_utc_offsets(files):
        if is_native_file(file.name):
            native_files.append(file)
        else:
            groups[NameGroup.of(file.name)].append(file)
    skipped_counts = Counter({NATIVE_SNAPSHOTS: len(native_files)})
    if include_native and not groups[NameGroup.BACKUP] and not groups[NameGroup.NEUTRAL]:
        groups[NameGroup.NEUTRAL] = [file for file in native_files if is_native_database(file.name)]
        skipped_counts[NATIVE_SNAPSHOTS] -= len(groups[NameGroup.NEUTRAL])

    to_read: list[ListedBackupFile] = []
    unsettled: list[ListedBackupFile] = []
    reserve: dict[NameGroup, tuple[ListedBackupFile, ...]] = {}
    beyond_limit = 0
    for group, group_files in groups.items():
        selected, older, replacements = _apply_limit(
            group_files, read_tokens=read_tokens, skipped_tokens=skipped_tokens, newest=newest
        )
        changing = [file for file in selected if now is not None and not file.is_settled(now)]
        to_read += [file for file in selected if now is None or file.is_settled(now)]
        reserve[group] = tuple(file for file in older[:replacements] if now is None or file.is_settled(now))
        if group is NameGroup.AUXILIARY:  # an active log is not a backup in progress
            skipped_counts[_OTHER_TYPES] += len(changing) + len(older)
        else:
            unsettled += changing
            beyond_limit += len(older)
    return BackupScanPlan(
        to_read=tuple(sorted(to_read, key=_age_order, reverse=True)),
        unsettled=tuple(sorted(unsettled, key=_age_order, reverse=True)),
        reserve=reserve,
        skipped_counts=+skipped_counts,
        beyond_limit=beyond_limit,
    )


def _apply_limit(
    files: Iterable[ListedBackupFile], *, read_tokens: Collection[str], skipped_tokens: Collection[str], newest: int
) -> tuple[list[ListedBackupFile], list[ListedBackupFile], int]:
    """Apply the scan limit to the unread files.

    Returns the selected files, the remaining files, and how many more may be read if some selected files are not
    backups.
    """
    selected: list[ListedBackupFile] = []
    older: list[ListedBackupFile] = []
    backups_left = newest
    files_left = newest + _EXTRA_SKIPPED_FILES
    for file in sorted(files, key=_age_order, reverse=True):
        is_within_limit = backups_left > 0 and files_left > 0
        if file.token not in read_tokens:
            destination = selected if is_within_limit else older
            destination.append(file)
        if is_within_limit:
            if file.token not in skipped_tokens:
                backups_left -= 1
            files_left -= 1
    return selected, older, files_left


def classify_bad_files(
    bad: Iterable[BadFile], files: Iterable[ListedBackupFile], good_names: Iterable[str], *, newest: int
) -> tuple[BadFile, ...]:
    """Classify each invalid file as a failed backup or an unrelated file, and return records, newest first.

    Records for deleted files and records written by older etcd-dr releases are dropped.

    The number of records is capped per category, so unrelated files never evict a failed backup. The cap for unrelated
    files covers every file that a scan may read.
    """
    tokens = {file.token for file in files}
    present = sorted(
        (file for file in bad if file.token in tokens and file.is_classified), key=_age_order, reverse=True
    )
    classifier = BackupClassifier(
        [*good_names, *(file.name for file in present if file.content == BackupContent.DATABASE)]
    )
    records: list[BadFile] = []
    backups_left = max(_MAX_BAD_FILES, len(NameGroup) * newest)
    skipped_left = dict.fromkeys(NameGroup, newest + _EXTRA_SKIPPED_FILES)
    for file in present:
        if classifier.is_backup(file.name, BackupContent(file.content)):
            backups_left -= 1
            if backups_left >= 0:
                records.append(file.replace(is_backup=True))
        else:
            group = NameGroup.of(file.name)
            skipped_left[group] -= 1
            if skipped_left[group] >= 0:
                records.append(file.replace(is_backup=False))
    return tuple(records)
