"""The stored state for external backups, which other tools write and etcd-dr monitors in place.

Each usable file becomes a catalog snapshot whose data stays in the external store. The suffix of its ID is a digest of
the file's name, size and modification time (`file_token`). Listing both stores is therefore enough to find new and
deleted files. No file is read again after a restart, and concurrent readers create only one record.

Unusable files are recorded in `ExternalBackupLedger`, because a backup job may not notice that it writes empty files.
The other tool may delete old files at any time. This is not reported as damage if a newer file exists.
"""

from __future__ import annotations

import hashlib
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from itertools import pairwise
from math import ceil
from os.path import commonprefix
from typing import Literal

from pydantic import AwareDatetime, Field

from etcd_dr.domain.backup_names import DAY_AND_ZONE, clocks_of, clocks_of_days, read_file_name, series_of
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import WatchedFile, member_marks
from etcd_dr.domain.watched.classification import (
    BackupClassifier,
    describe_auxiliary_name,
    is_named_as_backup,
    skip_reason,
)
from etcd_dr.domain.watched.file_kind import Content
from etcd_dr.errors import (
    DecryptionFailed,
    IdentityMissing,
    SnapshotDamaged,
    StoreDenied,
    UnsupportedFormat,
)

LEDGER_NAME = "watched.json"
_MOST_GAPS = 50
_FEWEST_GAPS = 2
_LONGEST_LEARNED_INTERVAL = timedelta(days=32)
"""Longer gaps come from occasional manual backups or from outages, not from a schedule."""
_SAME_RUN = timedelta(minutes=10)
"""Files within this interval belong to one backup run. k3s, for example, writes a file on every server at once."""
_RESTS_AFTER = timedelta(minutes=1)
_MOST_BAD_FILES = 1000
_EXTRA_SKIPPED_FILES = 100
"""In each name group, at most this many files are inspected in addition to the `newest` backups."""
_LOCKED = (IdentityMissing.code, DecryptionFailed.code)
_OF_THE_FILE = (SnapshotDamaged.code, UnsupportedFormat.code, *_LOCKED)

_WHOLE = re.compile(r"K10(?:[0-9a-f]{64})?::(?P<credentials>.*)", re.DOTALL)
_FOR_AGENTS = re.compile(r"[a-z0-9]{6}\.[a-z0-9]{16}", re.ASCII)

OWN_SNAPSHOTS = "snapshots created by etcd-dr"
_OWN_ID = r"\d{8}T\d{6}Z-[0-9a-f]{12}"
_OWN_DATABASE = re.compile(rf"(?:.*/)?{_OWN_ID}/data", re.ASCII)
_OWN_FILE = re.compile(
    rf"(?:.*/)?(?:v1/[^/]+/(?:(?:recoveries|claims)/.*|[^/]+\.json)|{_OWN_ID}(?:/.*|\.json))", re.IGNORECASE | re.ASCII
)


def file_token(name: str, size_bytes: int, modified_at: datetime) -> str:
    """Return a short digest that identifies one version of a file. It is the suffix of the file's snapshot ID."""
    identity = f"{name}\0{size_bytes}\0{int(modified_at.timestamp())}"
    return hashlib.sha256(identity.encode()).hexdigest()[:12]


class BadFile(StoredRecord):
    """A file that was read and cannot be used.

    `code` is the error code, such as `snapshot.damaged` or `identity.missing`.
    """

    name: str
    size_bytes: int
    modified_at: AwareDatetime
    taken_at: AwareDatetime
    code: str
    reason: str
    next_step: str = ""
    is_backup: bool = True
    """False if the file is not an etcd database and nothing suggests that it was intended as a backup."""
    content: str = ""
    """The type of content, such as `database`, `archive` or `text`.

    If the value is missing or unknown, the file is read again.
    """

    @property
    def is_classified(self) -> bool:
        """Whether `content` is valid. Earlier releases classified files by name and did not record it."""
        return self.content in tuple(Content)

    @property
    def needs_retry(self) -> bool:
        """Whether later scans read the file again, because the failure may be temporary."""
        return self.is_unread and (self.is_backup or self.content == Content.UNREADABLE)

    @property
    def skip_reason(self) -> str:
        """The category under which the file is counted if it is not a backup."""
        return skip_reason(self.name, Content(self.content))

    @property
    def token(self) -> str:
        return file_token(self.name, self.size_bytes, self.modified_at)

    @property
    def is_unread(self) -> bool:
        """Whether reading the file failed for a reason that is unrelated to its content."""
        return self.code not in _OF_THE_FILE

    @property
    def fault(self) -> str:
        """A short label for the problem, used in tables and to group files."""
        if not self.size_bytes:
            return "EMPTY"
        if self.is_unread:
            return "NO ACCESS" if self.code == StoreDenied.code else "NOT READ"
        if self.code in _LOCKED:
            return "NO KEY"
        if self._is_unsupported:
            return "UNSUPPORTED"
        return "NO DATABASE" if self.content in (Content.ARCHIVE, Content.OTHER) else "DAMAGED"

    @property
    def _is_unsupported(self) -> bool:
        return self.code == UnsupportedFormat.code and self.content in (Content.DATABASE, Content.UNSUPPORTED)

    @property
    def may_be_good(self) -> bool:
        """Whether the file may be a valid backup that etcd-dr could not read, decrypt or unpack."""
        return self.is_unread or self.code in _LOCKED or self._is_unsupported


class ServerToken(StoredRecord):
    """The server token that the newest backup requires, and whether that token is available."""

    names: tuple[str, ...]
    """The names under which the certificates are stored in the backup. There is one name for each token that decrypts
    them."""
    fits: bool | None = None
    """Whether the available token matches one of these names, or None if no token is available."""
    is_for_agents: bool = False
    """Whether the available token is an agent token rather than a server token."""

    @classmethod
    def judge(cls, names: tuple[str, ...], secret: str | None) -> ServerToken:
        """Check whether a token can decrypt a k3s or RKE2 backup. `secret` is None if no token is available.

        The cluster's certificates are encrypted with the token's password. Their etcd key is `/bootstrap/` followed by
        the first 12 digits of the password's SHA-256 (k3s: pkg/cluster/encrypt.go, storage.go). Comparing key names is
        therefore sufficient, and nothing is decrypted.

        A full token has the form `K10<hash>::<user>:<password>`, and the password may contain colons. Any other text is
        a bare password (pkg/clientaccess/token.go). Old releases used the full token or an empty string as the
        password, and servers still accept both. Agent tokens, such as `abcdef.0123456789abcdef` or the `agent-token`
        file, cannot decrypt a backup.
        """
        if secret is None:
            return cls(names=names)
        token = secret.rstrip("\r\n")
        if full_token := _WHOLE.fullmatch(token):
            credentials = full_token["credentials"]
            user, _, password = credentials.partition(":")
        else:
            credentials = token
            user = ""
            password = token

        matches = bool({_name_for(password), _name_for(token), _name_for("")} & set(names))
        is_agent_token = not matches and (user == "node" or _FOR_AGENTS.fullmatch(credentials) is not None)
        return cls(names=names, fits=matches, is_for_agents=is_agent_token)


def _name_for(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()[:12]


class WatchedCluster(StoredRecord):
    """One of several clusters whose backups share a location.

    `members` lists the member names, and `files` is the common prefix of the cluster's file names.
    """

    members: tuple[str, ...]
    files: str


class WatchLedger(StoredRecord):
    """Additional state for a store of external backups.

    Each external backup is assigned a snapshot ID. To generate the ID's suffix, etcd-dr hashes the file's name, size
    and date with SHA-256 and truncates the result.
    """

    version: Literal[1] = 1
    store: str
    looking_since: AwareDatetime
    """The time of the first scan of the store."""
    removed_until: AwareDatetime | None = None
    """The time of the newest backup that the other tool has deleted, or None if it has not deleted any."""
    bad: tuple[BadFile, ...] = ()
    passed_over: Mapping[str, int] = Field(default_factory=dict)
    """The number of skipped files in each category."""
    beyond_limit: int = 0
    """The number of older files that are not read."""
    server_token: ServerToken | None = None
    clusters: tuple[WatchedCluster, ...] = ()
    """The clusters that the valid files belong to, if there are several with no member in common. The cluster of the
    newest file comes first."""

    @property
    def complete_since(self) -> datetime:
        """The time after which every backup is known to still exist. Deletions before the first scan are unknown."""
        return max(self.looking_since, self.removed_until or self.looking_since)

    @property
    def faulty(self) -> tuple[BadFile, ...]:
        """The unusable files that were intended as backups, newest first."""
        return tuple(
            sorted(
                (file for file in self.bad if file.is_backup), key=lambda file: (file.taken_at, file.name), reverse=True
            )
        )

    @property
    def skipped(self) -> tuple[BadFile, ...]:
        """The files that were inspected and are not backups, newest first."""
        return tuple(file for file in self.bad if file.is_classified and not file.is_backup)

    def since(self, good_at: datetime | None) -> tuple[BadFile, ...]:
        """Return the failed backups taken after `last_good_at`, newest first, or all of them if it is None."""
        return tuple(file for file in self.faulty if good_at is None or file.taken_at > good_at)


def clusters_in(catalogue: Catalogue) -> tuple[WatchedCluster, ...]:
    """Group the external backups by cluster, starting with the cluster of the newest backup.

    The result is empty unless there are at least two clusters.
    """
    groups: list[_Group] = []
    for snapshot in reversed(catalogue.snapshots):
        file = snapshot.summary.watched
        topology = snapshot.summary.external_topology
        identities = set(member_marks(topology)) if file is not None else None
        if file is None or not identities:
            continue
        new_group = _Group(identities, dict.fromkeys(member.name or member.id for member in topology), [file.name])
        # Groups that share a member with this backup belong to the same cluster, so merge them.
        first, *rest = [*(group for group in groups if group.marks & identities), new_group]
        for other in rest:
            first.take(other)
        groups = [group for group in (*groups, new_group) if group not in rest]
    if len(groups) < 2:
        return ()
    return tuple(WatchedCluster(members=tuple(group.names), files=_beginning(group.files)) for group in groups)


@dataclass(slots=True, eq=False)
class _Group:
    marks: set[tuple[str, str]]
    names: dict[str, None]
    files: list[str]

    def take(self, other: _Group) -> None:
        self.marks |= other.marks
        self.names |= other.names
        self.files += other.files


def _beginning(names: list[str]) -> str:
    """Return the common prefix of the file names, without a trailing partial timestamp."""
    if len(names) == 1:
        return names[0]
    prefix = commonprefix(names)  # noqa: RUF071 - a character-wise prefix is intended
    return re.sub(r"[\d:TZ_.-]+$", "", prefix, flags=re.ASCII)


def learned_interval(catalogue: Catalogue, ledger: WatchLedger | None) -> timedelta | None:
    """Estimate the interval between external backups, or return None if there are too few files.

    The estimate is the 90th percentile of the gaps between runs. This tolerates a job that pauses on weekends, but
    ignores a single outage. Files from the same run, such as one file for each server, count once.
    """
    times = [snapshot.taken_at for snapshot in catalogue.snapshots if snapshot.summary.watched is not None]
    times += [file.taken_at for file in (ledger.faulty if ledger is not None else ())]
    runs: list[datetime] = []
    for taken_at in sorted(times):
        if not runs or taken_at - runs[-1] >= _SAME_RUN:
            runs.append(taken_at)
    gaps = sorted(later - earlier for earlier, later in pairwise(runs[-_MOST_GAPS - 1 :]))
    gaps = [gap for gap in gaps if gap <= _LONGEST_LEARNED_INTERVAL]
    if len(gaps) < _FEWEST_GAPS:
        return None
    return gaps[ceil(len(gaps) * 9 / 10) - 1]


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
