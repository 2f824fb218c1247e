"""Decides whether a file that cannot be used may be a backup that is newer than the chosen one.

The content decides wherever it can be read. A name matters only if the content is hidden or lost.
"""

from __future__ import annotations

from dataclasses import dataclass
from posixpath import basename

from etcd_dr.domain.backup_names import series_key
from etcd_dr.domain.external_backups.candidates import BackupCandidate, ExaminedBackup
from etcd_dr.domain.external_backups.classification import (
    NameMatch,
    has_unrelated_extension,
    is_named_as_backup,
    match_name,
)
from etcd_dr.domain.external_backups.file_kind import DELTA_SNAPSHOT, BackupContent, FileKind
from etcd_dr.errors import EtcdDrError, SnapshotDamaged, UnsupportedFormat

_SMALLEST_DATABASE_BYTES = 4 * 4096
"""bbolt creates a file with four pages (db.go, init)."""
_WRAPPED = (BackupContent.ENCRYPTED, BackupContent.UNSUPPORTED)
_UNKNOWN = (*_WRAPPED, BackupContent.UNREADABLE, BackupContent.UNDECODABLE, BackupContent.BINARY)


@dataclass(frozen=True, slots=True)
class UnusableFile:
    """A file, a directory or a link that did not yield an intact backup. `name` is its path or URL.

    `cause` is the error, or the format of a file that is not a database. `revision` is set if a damaged database shows
    how far it reaches.
    """

    name: str
    candidate: BackupCandidate
    content: BackupContent
    cause: EtcdDrError | FileKind
    revision: int | None = None

    @property
    def error(self) -> EtcdDrError:
        if isinstance(self.cause, EtcdDrError):
            return self.cause
        return UnsupportedFormat(
            f"the file is {self.cause.description}",
            subject=self.name,
            next_step=self.cause.advice,
            context={"is_encrypted": True} if self.cause.is_encrypted else None,
        )

    @property
    def is_content_unknown(self) -> bool:
        return self.content in _UNKNOWN

    @property
    def is_damaged(self) -> bool:
        """Whether it is proven that no key, permission or other program would make the file usable."""
        if isinstance(self.cause, SnapshotDamaged) or self.content is BackupContent.UNDECODABLE:
            return True
        has_data = self.content is BackupContent.DATABASE or self.cause is DELTA_SNAPSHOT
        return not self.is_content_unknown and not has_data

    def may_be_backup(self, backup_series: frozenset[str]) -> bool:
        """`backup_series` has the `series_key` of each file that is known to contain a database."""
        path = self.candidate.path
        if self.content is BackupContent.DATABASE or self.cause is DELTA_SNAPSHOT or series_key(path) in backup_series:
            return True
        if self.content is BackupContent.FAILED_OUTPUT:
            return match_name(path) is NameMatch.DATABASE_NAME
        if not self.is_content_unknown or (match := match_name(path)) is NameMatch.AUXILIARY:
            return False
        if self.content in _WRAPPED or match is NameMatch.DATABASE_NAME:
            return True
        if has_unrelated_extension(path) and self.candidate.size_bytes < _SMALLEST_DATABASE_BYTES:
            return False
        is_dated = self.candidate.named_at is not None and not has_unrelated_extension(path)
        return self.content is not BackupContent.BINARY or is_dated or is_named_as_backup(basename(path))

    def may_be_newer_than(self, chosen: ExaminedBackup) -> bool:
        if self.revision is None:
            return not self.candidate.precedes(chosen)
        damaged = ExaminedBackup(self.name, self.candidate, self.revision, frozenset(), None)
        return self.revision != chosen.revision and not chosen.supersedes(damaged)
