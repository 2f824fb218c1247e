"""Decides which files in an external backup location are backups.

A file that contains an etcd database is always a backup. Any other file is a failed backup if it is named like a
backup, and is unrelated otherwise. `_REQUIRED_MATCH` sets the name-matching threshold for each content type. The
threshold is lower for the typical output of a failed backup job, such as an empty file.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import IntEnum

from etcd_dr.domain.backup_names import normalize_file_name, parse_backup_name, series_key
from etcd_dr.domain.external_backups.file_kind import BackupContent

_FLAGS = re.IGNORECASE | re.ASCII
_LAYER_EXTENSION = r"\.(?:t?gz|t?zst|t?xz|t?bz2|zlib|lz4|7z|z|zip|tar|age|gpg|pgp|asc|enc)"
_LAYER_AND_NUMBER_SUFFIXES = re.compile(rf"(?:{_LAYER_EXTENSION}|[._-]\d[\dTZ:]*|\.~\d+~)+$", _FLAGS)
_EXTENSIONS = re.compile(r"(?:\.[a-z][a-z0-9]{0,9})+$", _FLAGS)
_DATABASE_STEM = re.compile(r"(?:.*\.)?db|.*\.(?:snap|snapshot|backup)", _FLAGS)
_UNRELATED_EXTENSION = re.compile(r"\.(?!(?:bak|bkp|bin|dat|dump)$)[a-z][a-z0-9]{0,9}$", _FLAGS)
_BACKUP_KEYWORD = re.compile(r"etcd|snapshot|backup", _FLAGS)
_AUXILIARY_KEYWORD = re.compile(
    r"(?<![a-z])(?:pki|certs?|certificates?|ssl|tls|keys?|token|manifests?|configs?|logs?|lock|lockfile|pid|status"
    r"|done|ok|success|completed?|stamp|timestamp|checksums?)(?![a-z])",
    _FLAGS,
)


class NameMatch(IntEnum):
    """How strongly a file name suggests an etcd backup, from weakest to strongest."""

    AUXILIARY = 0
    """The name indicates a file that is not a backup, such as a log, a lock or a certificate."""
    NEUTRAL = 1
    SAME_EXTENSION = 2
    """A database in the same location has the same file extensions."""
    KEYWORD = 3
    """The name contains "etcd", "snapshot" or "backup"."""
    DATABASE_NAME = 4
    """A known backup tool uses the name, or it has an extension such as `.db`."""
    SAME_SERIES = 5
    """The name differs from the name of a database in the same location only in numbers and dates."""


_REQUIRED_MATCH = {
    BackupContent.DATABASE: NameMatch.AUXILIARY,
    BackupContent.UNDECODABLE: NameMatch.NEUTRAL,
    BackupContent.FAILED_OUTPUT: NameMatch.SAME_EXTENSION,
    BackupContent.ENCRYPTED: NameMatch.SAME_EXTENSION,
    BackupContent.UNSUPPORTED: NameMatch.SAME_EXTENSION,
    BackupContent.UNREADABLE: NameMatch.SAME_EXTENSION,
    BackupContent.BINARY: NameMatch.KEYWORD,
    BackupContent.TEXT: NameMatch.DATABASE_NAME,
    BackupContent.ARCHIVE: NameMatch.SAME_SERIES,
    BackupContent.OTHER: NameMatch.SAME_SERIES,
}
_UNKNOWN_CONTENTS = (BackupContent.ENCRYPTED, BackupContent.UNSUPPORTED, BackupContent.UNREADABLE)
_SKIP_REASONS = {
    BackupContent.UNDECODABLE: "damaged files without a typical backup name",
    BackupContent.FAILED_OUTPUT: "empty or incomplete files and error output without a typical backup name",
    BackupContent.ENCRYPTED: "encrypted files without a typical backup name",
    BackupContent.UNSUPPORTED: "unsupported files without a typical backup name",
    BackupContent.UNREADABLE: "unreadable files without a typical backup name",
    BackupContent.TEXT: "text files",
    BackupContent.ARCHIVE: "archives without an etcd database",
}


def has_unrelated_extension(name: str) -> bool:
    """Return whether a name ends like `etcd.db.sha256` or `backup.log.2.gz`."""
    stem = _stem(name)
    return _UNRELATED_EXTENSION.search(stem) is not None and not _DATABASE_STEM.fullmatch(stem)


def _stem(name: str) -> str:
    return _LAYER_AND_NUMBER_SUFFIXES.sub("", normalize_file_name(name.rpartition("/")[2]))


def is_named_as_backup(name: str) -> bool:
    return parse_backup_name(name).platform != "etcd" or _BACKUP_KEYWORD.search(name) is not None


def match_name(name: str) -> NameMatch:
    parsed = parse_backup_name(name)
    stem = _stem(name)
    if parsed.unusable_reason:  # a WAL file, a delta, OpenShift's static pods
        return NameMatch.AUXILIARY
    if _DATABASE_STEM.fullmatch(stem) or parsed.platform != "etcd":
        return NameMatch.DATABASE_NAME
    if _AUXILIARY_KEYWORD.search(stem):
        return NameMatch.AUXILIARY
    if _BACKUP_KEYWORD.search(stem) and not _UNRELATED_EXTENSION.search(stem):
        return NameMatch.KEYWORD
    return NameMatch.NEUTRAL


def skip_reason(content: BackupContent) -> str:
    return _SKIP_REASONS.get(content, "other files without an etcd database")


class BackupClassifier:
    """Identifies the backup files in a backup location.

    Files are classified by comparing their names with the names of known etcd backups.
    """

    def __init__(self, database_names: Iterable[str]) -> None:
        self._series: set[str] = set()
        self._extensions: set[str] = set()
        for name in database_names:
            self.add_database(name)

    def add_database(self, name: str) -> None:
        self._series.add(series_key(name))
        if extensions := _extensions(name):
            self._extensions.add(extensions)

    def is_backup(self, name: str, content: BackupContent) -> bool:
        """Return whether a file is a backup or the output of a failed backup job."""
        if content in _UNKNOWN_CONTENTS and not self._series:
            # Do not report "no backups" if a file that could not be inspected may be a backup.
            return self._match(name) >= NameMatch.NEUTRAL
        return self._match(name) >= _REQUIRED_MATCH[content]

    def _match(self, name: str) -> NameMatch:
        if series_key(name) in self._series:
            return NameMatch.SAME_SERIES
        match = match_name(name)
        if match is NameMatch.NEUTRAL and _extensions(name) in self._extensions:
            return NameMatch.SAME_EXTENSION
        return match


def _extensions(name: str) -> str:
    match = _EXTENSIONS.search(name)
    return match[0].lower() if match else ""
