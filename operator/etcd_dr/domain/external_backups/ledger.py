"""The stored state for external backups, which other tools write and etcd-dr monitors in place.

Each usable backup file is registered as a snapshot in etcd-dr's own store, but its data stays in the external store.
The snapshot ID ends with a digest of the file's name, size and modification time (`file_token`). As a result, new and
deleted files can be found by listing the two stores, and files do not have to be read again after a restart. If several
processes read the same file at the same time, they create only one record.

Unusable files are recorded in `ExternalBackupLedger`, because a backup job can write empty files without reporting an
error. The external tool may delete old files at any time. If a newer file exists, a deleted file is not reported as a
problem.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import pairwise
from math import ceil
from typing import Literal

from pydantic import AwareDatetime, Field

from etcd_dr.domain.external_backups.classification import (
    skip_reason,
)
from etcd_dr.domain.external_backups.file_kind import BackupContent
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import member_identifiers
from etcd_dr.domain.text import common_prefix
from etcd_dr.errors import (
    DecryptionFailed,
    IdentityMissing,
    SnapshotDamaged,
    StoreDenied,
    UnsupportedFormat,
)

LEDGER_NAME = "watched.json"
_MAX_GAPS = 50
_MIN_GAPS = 2
_MAX_ESTIMATED_INTERVAL = timedelta(days=32)
"""The longest gap between backups that is used to estimate the backup interval.

Longer gaps are ignored, because they result from occasional manual backups or outages and not from a schedule.
"""
_SAME_RUN_WINDOW = timedelta(minutes=10)
"""The maximum time between files that are considered part of the same backup run.

One run can produce several files. For example, k3s writes a file on every server at the same time.
"""
_DECRYPTION_ERROR_CODES = (IdentityMissing.code, DecryptionFailed.code)
_CONTENT_ERROR_CODES = (SnapshotDamaged.code, UnsupportedFormat.code, *_DECRYPTION_ERROR_CODES)

_FULL_TOKEN = re.compile(r"K10(?:[0-9a-f]{64})?::(?P<credentials>.*)", re.DOTALL)
_AGENT_TOKEN = re.compile(r"[a-z0-9]{6}\.[a-z0-9]{16}", re.ASCII)


def file_token(name: str, size_bytes: int, modified_at: datetime) -> str:
    identity = f"{name}\0{size_bytes}\0{int(modified_at.timestamp())}"
    return hashlib.sha256(identity.encode()).hexdigest()[:12]


class BadFile(StoredRecord):
    """A file that was found to be unusable.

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
        """Whether the `content` field contains a known content type.

        Records from earlier releases lack this field, because those releases classified files by name.
        """
        return self.content in tuple(BackupContent)

    @property
    def needs_retry(self) -> bool:
        """Whether the next scan should try to read the file again, because the read error may be temporary."""
        return self.is_unreadable and (self.is_backup or self.content == BackupContent.UNREADABLE)

    @property
    def skip_reason(self) -> str:
        return skip_reason(BackupContent(self.content))

    @property
    def token(self) -> str:
        return file_token(self.name, self.size_bytes, self.modified_at)

    @property
    def is_unreadable(self) -> bool:
        return self.code not in _CONTENT_ERROR_CODES

    @property
    def fault(self) -> str:
        if not self.size_bytes:
            return "EMPTY"
        if self.is_unreadable:
            return "NO ACCESS" if self.code == StoreDenied.code else "NOT READ"
        if self.code in _DECRYPTION_ERROR_CODES:
            return "NO KEY"
        if self._is_unsupported:
            return "UNSUPPORTED"
        return "NO DATABASE" if self.content in (BackupContent.ARCHIVE, BackupContent.OTHER) else "DAMAGED"

    @property
    def _is_unsupported(self) -> bool:
        return self.code == UnsupportedFormat.code and self.content in (
            BackupContent.DATABASE,
            BackupContent.UNSUPPORTED,
        )

    @property
    def may_be_good(self) -> bool:
        """Whether the file may be a valid backup that etcd-dr could not read, decrypt or unpack."""
        return self.is_unreadable or self.code in _DECRYPTION_ERROR_CODES or self._is_unsupported


class ServerToken(StoredRecord):
    """The server token required by the newest backup, and whether it is available."""

    names: tuple[str, ...]
    """The names under which the certificates are stored in the backup. There is one name for each token that decrypts
    them."""
    fits: bool | None = None
    """Whether the available token matches one of these names, or None if no token is available."""
    is_for_agents: bool = False
    """Whether the available token is an agent token rather than a server token."""

    @classmethod
    def check(cls, names: tuple[str, ...], secret: str | None) -> ServerToken:
        """Check whether a token can decrypt a k3s or RKE2 backup. `secret` is None if no token is available.

        The cluster's certificates are encrypted with the password in the token. They are stored under an etcd key that
        consists of `/bootstrap/` and the first 12 hexadecimal digits of the password's SHA-256 hash (k3s:
        pkg/cluster/encrypt.go, storage.go). This method therefore only compares key names and does not decrypt
        anything.

        A full token has the form `K10<hash>::<user>:<password>`, and the password may contain colons. A token in any
        other form is treated as the password itself (pkg/clientaccess/token.go). Old k3s releases used the full token
        or an empty string as the password, and servers still accept both. Agent tokens, such as
        `abcdef.0123456789abcdef` or the contents of the `agent-token` file, cannot decrypt a backup.
        """
        if secret is None:
            return cls(names=names)
        token = secret.rstrip("\r\n")
        if full_token := _FULL_TOKEN.fullmatch(token):
            credentials = full_token["credentials"]
            user, _, password = credentials.partition(":")
        else:
            credentials = token
            user = ""
            password = token

        matches = bool(
            {_bootstrap_key_name(password), _bootstrap_key_name(token), _bootstrap_key_name("")} & set(names)
        )
        is_agent_token = not matches and (user == "node" or _AGENT_TOKEN.fullmatch(credentials) is not None)
        return cls(names=names, fits=matches, is_for_agents=is_agent_token)


def _bootstrap_key_name(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()[:12]


class ExternalBackupCluster(StoredRecord):
    """One of several clusters whose backups share a location.

    `members` lists the member names, and `files` is the common prefix of the cluster's file names.
    """

    members: tuple[str, ...]
    files: str


class ExternalBackupLedger(StoredRecord):
    """The scan state of a store of external backups.

    Each external backup is assigned a snapshot ID. The ID's suffix is a truncated SHA-256 hash of the file's name, size
    and date.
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
    clusters: tuple[ExternalBackupCluster, ...] = ()
    """The clusters that the valid files belong to, if there are several with no member in common. The cluster of the
    newest file comes first."""

    @property
    def complete_since(self) -> datetime:
        """The start of the period with a complete external backup history.

        This is never earlier than the first scan, because earlier deletions cannot be detected.
        """
        return max(self.looking_since, self.removed_until or self.looking_since)

    @property
    def failed_backups(self) -> tuple[BadFile, ...]:
        """The unusable backup files, newest first."""
        return tuple(
            sorted(
                (file for file in self.bad if file.is_backup), key=lambda file: (file.taken_at, file.name), reverse=True
            )
        )

    @property
    def skipped(self) -> tuple[BadFile, ...]:
        return tuple(file for file in self.bad if file.is_classified and not file.is_backup)

    def failed_since(self, last_good_at: datetime | None) -> tuple[BadFile, ...]:
        return tuple(file for file in self.failed_backups if last_good_at is None or file.taken_at > last_good_at)


def group_backups_by_cluster(catalog: Catalog) -> tuple[ExternalBackupCluster, ...]:
    """Group the external backups by cluster, starting with the cluster of the newest backup.

    The result is empty unless there are at least two clusters.
    """
    groups: list[_ClusterGroup] = []
    for snapshot in reversed(catalog.snapshots):
        file = snapshot.summary.external_file
        topology = snapshot.summary.external_topology
        identities = set(member_identifiers(topology)) if file is not None else None
        if file is None or not identities:
            continue
        new_group = _ClusterGroup(
            identities, dict.fromkeys(member.name or member.id for member in topology), [file.name]
        )
        # Groups that share a member with this backup belong to the same cluster, so merge them.
        first, *rest = [*(group for group in groups if group.identities & identities), new_group]
        for other in rest:
            first.merge(other)
        groups = [group for group in (*groups, new_group) if group not in rest]
    if len(groups) < 2:
        return ()
    return tuple(
        ExternalBackupCluster(members=tuple(group.names), files=_common_name_prefix(group.files)) for group in groups
    )


@dataclass(slots=True, eq=False)
class _ClusterGroup:
    identities: set[tuple[str, str]]
    names: dict[str, None]
    files: list[str]

    def merge(self, other: _ClusterGroup) -> None:
        self.identities |= other.identities
        self.names |= other.names
        self.files += other.files


def _common_name_prefix(names: list[str]) -> str:
    if len(names) == 1:
        return names[0]
    prefix = common_prefix(names)
    return re.sub(r"[\d:TZ_.-]+$", "", prefix, flags=re.ASCII)


def estimate_backup_interval(catalog: Catalog, ledger: ExternalBackupLedger | None) -> timedelta | None:
    """Estimate the interval between external backups, or return None if there are too few files.

    The estimate is the 90th percentile of the gaps between backup runs. This percentile reflects regular pauses, such
    as weekends, but is not affected by a single outage. Files that were written together, such as one file for each
    server, are counted as one run.
    """
    times = [snapshot.taken_at for snapshot in catalog.snapshots if snapshot.summary.external_file is not None]
    times += [file.taken_at for file in (ledger.failed_backups if ledger is not None else ())]
    runs: list[datetime] = []
    for taken_at in sorted(times):
        if not runs or taken_at - runs[-1] >= _SAME_RUN_WINDOW:
            runs.append(taken_at)
    gaps = sorted(later - earlier for earlier, later in pairwise(runs[-_MAX_GAPS - 1 :]))
    gaps = [gap for gap in gaps if gap <= _MAX_ESTIMATED_INTERVAL]
    if len(gaps) < _MIN_GAPS:
        return None
    return gaps[ceil(len(gaps) * 9 / 10) - 1]
