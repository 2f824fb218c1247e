"""Backups that other tools write, watched where they lie: what is kept of them, and what becomes of the records.

- A watched file is a snapshot of our own catalogue whose data lie elsewhere. The last part of its id is a digest of the
  file's name, size and date (`file_token`). So one listing of both stores tells what is new, what was read before, and
  what is gone; a restart reads nothing twice, and of two that read the same file one writes the record.
- What cannot be used is a fact as well, and kept (`WatchLedger`): a job that writes empty files every night looks fine
  to itself.
- The other tool removes its old files as it likes. Where a newer file is there, that is no damage
  (domain/snapshots/catalogue.py).
- Every listed file is evaluated or counted. The content decides whether a file is a backup (classification.py).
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
"""k3s takes a snapshot on every server at once, and each has a file of its own."""
_RESTS_AFTER = timedelta(minutes=1)
_MOST_BAD_FILES = 1000
_EXTRA_SKIPPED_FILES = 100
"""In each name group, at most this many files are inspected in addition to the `newest` backups."""
_LOCKED = (IdentityMissing.code, DecryptionFailed.code)
_OF_THE_FILE = (SnapshotDamaged.code, UnsupportedFormat.code, *_LOCKED)

_WHOLE = re.compile(r"K10(?:[0-9a-f]{64})?::(?P<said>.*)", re.DOTALL)
_FOR_AGENTS = re.compile(r"[a-z0-9]{6}\.[a-z0-9]{16}", re.ASCII)

OWN_SNAPSHOTS = "snapshots created by etcd-dr"
_OWN_ID = r"\d{8}T\d{6}Z-[0-9a-f]{12}"
_OWN_DATABASE = re.compile(rf"(?:.*/)?{_OWN_ID}/data", re.ASCII)
_OWN_FILE = re.compile(
    rf"(?:.*/)?(?:v1/[^/]+/(?:(?:recoveries|claims)/.*|[^/]+\.json)|{_OWN_ID}(?:/.*|\.json))", re.IGNORECASE | re.ASCII
)


def file_token(name: str, size_bytes: int, modified_at: datetime) -> str:
    """Return what a file is known by: another size or date makes it another file. It ends the id of its snapshot."""
    said = f"{name}\0{size_bytes}\0{int(modified_at.timestamp())}"
    return hashlib.sha256(said.encode()).hexdigest()[:12]


class BadFile(StoredRecord):
    """A file that was read and cannot be used. `code` is the error code, such as `snapshot.damaged` or
    `identity.missing`."""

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
    """What the file contains, such as `database`, `archive` or `text`. If the value is missing or unknown, the file is read again."""

    @property
    def is_classified(self) -> bool:
        """Whether `content` is valid. Earlier releases classified files by name and did not record it."""
        return self.content in tuple(Content)

    @property
    def needs_retry(self) -> bool:
        """Whether the file is read again in later rounds, because the failure may be temporary."""
        return self.is_unread and (self.is_backup or self.content == Content.UNREADABLE)

    @property
    def skip_reason(self) -> str:
        """The category under which the file is counted if it is not a backup."""
        return skip_reason(self.name, Content(self.content))

    @property
    def token(self) -> str:
        """What the file is known by."""
        return file_token(self.name, self.size_bytes, self.modified_at)

    @property
    def is_unread(self) -> bool:
        """Whether it could not be read from here, which says nothing about it."""
        return self.code not in _OF_THE_FILE

    @property
    def fault(self) -> str:
        """What is wrong in two words, for a table and for counting what is alike."""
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
        """Whether it may be good where it is, and only nobody here can tell."""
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
        """Compare the token of a file with what a backup of k3s or RKE2 needs; None: there is none at hand.

        - The certificates and keys of the cluster lie in its database, encrypted with the token's password, under
          `/bootstrap/` and the first 12 digits of the password's SHA-256 (k3s: pkg/cluster/encrypt.go, storage.go). So
          the name alone answers, and nothing is decrypted.
        - A whole token is `K10<hash>::<user>:<password>`, and a password may hold colons; any other text is a password
          itself (pkg/clientaccess/token.go). Old releases took the whole token for the password, or none at all, which
          every server still opens.
        - What agents join with, `abcdef.0123456789abcdef` or the file `agent-token`, opens nothing.
        """
        if secret is None:
            return cls(names=names)
        token = secret.rstrip("\r\n")
        whole = _WHOLE.fullmatch(token)
        said = whole["said"] if whole is not None else token
        user, _, password = said.partition(":") if whole is not None else ("", "", said)
        fits = bool({_name_for(password), _name_for(token), _name_for("")} & set(names))
        is_for_agents = not fits and (user == "node" or _FOR_AGENTS.fullmatch(said) is not None)
        return cls(names=names, fits=fits, is_for_agents=is_for_agents)


def _name_for(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()[:12]


class WatchedCluster(StoredRecord):
    """One of several clusters whose backups lie in one place: its members by name, and how the names
    of its files begin."""

    members: tuple[str, ...]
    files: str


class WatchLedger(StoredRecord):
    """Additional state for a store of external backups. Each external backup is assigned a snapshot ID. To generate the
    ID's suffix, etcd-dr hashes the file's name, size and date with SHA-256 and truncates the result."""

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
        """From when on each backup that there was is still there: what was removed before the first
        look is not known."""
        return max(self.looking_since, self.removed_until or self.looking_since)

    @property
    def faulty(self) -> tuple[BadFile, ...]:
        """Those that were meant to be backups, the newest first."""
        return tuple(sorted((f for f in self.bad if f.is_backup), key=lambda f: (f.taken_at, f.name), reverse=True))

    @property
    def skipped(self) -> tuple[BadFile, ...]:
        """The files that were inspected and are not backups, newest first."""
        return tuple(file for file in self.bad if file.is_classified and not file.is_backup)

    def since(self, good_at: datetime | None) -> tuple[BadFile, ...]:
        """Return the bad ones that are newer than the newest good one, the newest first."""
        return tuple(f for f in self.faulty if good_at is None or f.taken_at > good_at)


def clusters_in(catalogue: Catalogue) -> tuple[WatchedCluster, ...]:
    """Return the clusters that the watched files are of, that of the newest first; empty: it is one."""
    groups: list[_Group] = []
    for snapshot in reversed(catalogue.snapshots):
        watched = snapshot.summary.watched
        topology = snapshot.summary.external_topology
        marks = set(member_marks(topology)) if watched is not None else None
        if watched is None or not marks:
            continue
        found = _Group(marks, dict.fromkeys(member.name or member.id for member in topology), [watched.name])
        # A member that joined later belongs to both: they were one all the time.
        first, *rest = [*(group for group in groups if group.marks & marks), found]
        for other in rest:
            first.take(other)
        groups = [group for group in (*groups, found) if group not in rest]
    if len(groups) < 2:
        return ()
    return tuple(WatchedCluster(members=tuple(each.names), files=_beginning(each.files)) for each in groups)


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
    """Return how all these names begin, without the time in them."""
    return names[0] if len(names) == 1 else re.sub(r"[\d:TZ_.-]+$", "", commonprefix(names), flags=re.ASCII)  # noqa: RUF071 - letter by letter


def learned_interval(catalogue: Catalogue, ledger: WatchLedger | None) -> timedelta | None:
    """Return how often the other tool writes, by the times of its own files; None: too few tell it.

    It is the gap that nine of ten do not exceed: so a job that rests on weekends is not late on Sundays, and one outage
    does not make it slow. Files of one run, as of several servers, count once.
    """
    times = [s.taken_at for s in catalogue.snapshots if s.summary.watched is not None]
    times += [f.taken_at for f in (ledger.faulty if ledger is not None else ())]
    runs: list[datetime] = []
    for moment in sorted(times):
        if not runs or moment - runs[-1] >= _SAME_RUN:
            runs.append(moment)
    gaps = sorted(later - earlier for earlier, later in pairwise(runs[-_MOST_GAPS - 1 :]))
    gaps = [gap for gap in gaps if gap <= _LONGEST_LEARNED_INTERVAL]
    return gaps[-(-len(gaps) * 9 // 10) - 1] if len(gaps) >= _FEWEST_GAPS else None


@dataclass(frozen=True, slots=True, order=True)
class FoundFile:
    """One file of a watched store. `name` is its key below the store's prefix, `modified_at` has whole seconds: lists
    and single answers of S3 differ in the rest. `clock` is how far the one was ahead of UTC that gave a name without a
    zone (`with_clocks`)."""

    name: str
    size_bytes: int
    modified_at: datetime
    clock: timedelta = field(default=timedelta(), compare=False)

    @property
    def token(self) -> str:
        """What the file is known by."""
        return file_token(self.name, self.size_bytes, self.modified_at)

    @property
    def taken_at(self) -> datetime:
        """When it was taken, as far as its name tells, else when it was written: by this the newest are read first.

        A name that tells the day alone (`etcd-$(date +%F).db`) goes with the hour at which the file was written.
        """
        said = read_file_name(self.name).by_clock(self.clock)
        if said.taken_at is None or said.taken_at > self.modified_at:
            return self.modified_at
        is_of_that_day = said.is_rough and self.modified_at - said.taken_at < DAY_AND_ZONE - self.clock
        return self.modified_at if is_of_that_day else said.taken_at

    def rests(self, now: datetime) -> bool:
        """Whether nobody has written to it for a minute. One that is dated ahead is judged by whether
        it changes while it is read."""
        return abs(now - self.modified_at) >= _RESTS_AFTER

    def record(self, store_url: str) -> WatchedFile:
        """Return it as a manifest names it."""
        return WatchedFile(store=store_url, name=self.name, size_bytes=self.size_bytes, modified_at=self.modified_at)


def with_clocks(files: Iterable[FoundFile]) -> list[FoundFile]:
    """Return the files with the clocks that gave their names, each judged with the others of its series."""
    found: list[FoundFile] = []
    series: defaultdict[tuple[str, bool], list[tuple[datetime, FoundFile]]] = defaultdict(list)
    for file in files:
        said = read_file_name(file.name)
        if said.taken_at is None or not said.assumption:
            found.append(file)
        else:
            series[series_of(file.name), said.is_rough].append((said.taken_at, file))
    for (_, is_rough), named in series.items():
        named.sort()
        tell_clocks = clocks_of_days if is_rough else clocks_of
        clocks = tell_clocks([(taken_at, file.modified_at) for taken_at, file in named])
        found += [replace(file, clock=clock) for (_, file), clock in zip(named, clocks, strict=True)]
    return found


class NameGroup(Enum):
    """Each group has its own read limit, so that frequent unrelated files do not displace the backups."""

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
        """Return the survey after the first file of `to_read` has been read."""
        return replace(self, to_read=self.to_read[1:])

    def with_replacement_for(self, skipped: FoundFile) -> Survey:
        """Return the survey with the next older file added to `to_read` in place of a skipped file."""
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
            beyond_limit=self.beyond_limit - (not description),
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
    """Select the files to read: the `newest` files of each name group, not counting skipped files.

    `known` has the tokens of all files that were read, and `strange` the tokens of those that were skipped. `now` is
    None if the store lists only complete files. With `reads_own`, snapshots of etcd-dr are read if the location has no
    other candidates.
    """
    groups: dict[NameGroup, list[FoundFile]] = {group: [] for group in NameGroup}
    own: list[FoundFile] = []
    for file in with_clocks(files):
        (own if _OWN_FILE.fullmatch(file.name) else groups[NameGroup.of(file.name)]).append(file)
    passed_over = Counter({OWN_SNAPSHOTS: len(own)})
    if reads_own and not groups[NameGroup.BACKUP] and not groups[NameGroup.NEUTRAL]:
        groups[NameGroup.NEUTRAL] = [file for file in own if _OWN_DATABASE.fullmatch(file.name)]
        passed_over[OWN_SNAPSHOTS] -= len(groups[NameGroup.NEUTRAL])

    to_read: list[FoundFile] = []
    resting_soon: list[FoundFile] = []
    reserve: dict[NameGroup, tuple[FoundFile, ...]] = {}
    beyond_limit = 0
    for group, members in groups.items():
        selected, older, replacements = _apply_limit(members, known=known, skipped=strange, newest=newest)
        changing = [file for file in selected if now is not None and not file.rests(now)]
        to_read += [file for file in selected if now is None or file.rests(now)]
        reserve[group] = tuple(file for file in older[:replacements] if now is None or file.rests(now))
        if group is NameGroup.AUXILIARY:  # an active log is not a backup in progress
            passed_over.update(describe_auxiliary_name(file.name) for file in (*changing, *older))
        else:
            resting_soon += changing
            beyond_limit += len(older)
    return Survey(
        to_read=tuple(sorted(to_read, key=_age_order, reverse=True)),
        resting_soon=tuple(sorted(resting_soon, key=_age_order, reverse=True)),
        reserve=reserve,
        passed_over=+passed_over,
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
            (selected if is_within_limit else older).append(file)
        if is_within_limit:
            backups_left -= file.token not in skipped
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
    kept: list[BadFile] = []
    backups_left = max(_MOST_BAD_FILES, len(NameGroup) * newest)
    skipped_left = dict.fromkeys(NameGroup, newest + _EXTRA_SKIPPED_FILES)
    for file in present:
        if classifier.is_backup(file.name, Content(file.content)):
            backups_left -= 1
            if backups_left >= 0:
                kept.append(file.replace(is_backup=True))
        else:
            group = NameGroup.of(file.name)
            skipped_left[group] -= 1
            if skipped_left[group] >= 0:
                kept.append(file.replace(is_backup=False))
    return tuple(kept)
