"""Sorts the files of one location by their first bytes, into those that are worth opening and all others."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from posixpath import basename

from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.backup_names import series_key
from etcd_dr.domain.external_backups.candidates import BackupCandidate, DatabaseHeader, find_candidates
from etcd_dr.domain.external_backups.classification import NameMatch, match_name
from etcd_dr.domain.external_backups.delta_files import DeltaFile, split_deltas
from etcd_dr.domain.external_backups.file_kind import DELTA_SNAPSHOT, BackupContent
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile, is_native_database, is_native_file
from etcd_dr.domain.external_backups.unusable_files import UnusableFile
from etcd_dr.domain.wal_position import is_wal_name
from etcd_dr.errors import (
    DecryptionFailed,
    EtcdDrError,
    FileUnreadable,
    IdentityMissing,
    SnapshotAmbiguous,
    SnapshotDamaged,
    UnsupportedFormat,
)
from etcd_dr.workflows.external_backups.identify import FileHead, inspect_head, read_head
from etcd_dr.workflows.external_backups.sources import BackupLocation, Listing, ListingGap
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies

FILE_ERRORS = (IdentityMissing, DecryptionFailed, FileUnreadable, SnapshotAmbiguous, SnapshotDamaged, UnsupportedFormat)
"""The errors that concern one file, so that a search can continue."""

_PARALLEL_REQUESTS = 8
_BATCH_FILES = 32
_MAX_SAMPLED_FILES = 100
_NOT_READ = FileHead(None)
_UNKNOWN_TIME = datetime(9000, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class PossibleBackup:
    """A member, a database, an archive, or a file whose first bytes do not show its content."""

    candidate: BackupCandidate
    is_database: bool
    header: DatabaseHeader | None


@dataclass(slots=True)
class LocationContents:
    """`possible` starts with the files that are probably the newest."""

    possible: list[PossibleBackup] = field(default_factory=list)
    unusable: list[UnusableFile] = field(default_factory=list)
    deltas: list[DeltaFile] = field(default_factory=list)

    @property
    def has_one_backup(self) -> bool:
        if len(self.possible) != 1 or self.deltas:
            return False
        series = frozenset([series_key(self.possible[0].candidate.path)])
        return not any(file.may_be_backup(series) for file in self.unusable)


def read_contents(
    location: BackupLocation, listing: Listing, *, prefix: str, dependencies: UnwrapDependencies
) -> LocationContents:
    """`listing` is that of the location, or a part of it. `prefix` is the path of an archive within the search."""
    deltas, files = split_deltas([file for file in listing.files if not is_native_file(file.name)])
    contents = LocationContents(deltas=deltas)
    heads = _inspect_heads(location, [file for file in files if not is_wal_name(basename(file.name))], dependencies)
    for candidate in find_candidates(_without_unrelated(files, heads), prefix=prefix):
        name = location.name_of(candidate.name)
        head = heads.get(_head_name(candidate), _NOT_READ)
        if candidate.member is not None:
            contents.possible.append(
                PossibleBackup(candidate, True, head.header if isinstance(head, FileHead) else None)
            )
        elif isinstance(head, EtcdDrError):
            contents.unusable.append(UnusableFile(name, candidate, content_of(head), head))
        elif head.is_encoded and is_wal_name(basename(candidate.name).rpartition(".")[0]):
            contents.unusable.append(UnusableFile(name, candidate, BackupContent.UNSUPPORTED, _encoded_wal_error(name)))
        elif head.kind is None or head.kind.is_database:
            contents.possible.append(PossibleBackup(candidate, head.kind is not None, head.header))
        else:
            contents.unusable.append(UnusableFile(name, candidate, head.kind.content, head.kind))

    # An archive of other files, such as one of /etc, usually has links to files that are not in it.
    gaps = [gap for gap in listing.gaps if not gap.is_link or contents.possible or not prefix]
    if stored := [file for file in listing.files if is_native_database(file.name)]:
        newest = max(stored, key=lambda file: file.modified_at)
        store = location.name_of(f"/{newest.name}".partition("/v1/")[0][1:] if "v1/" in newest.name else "")
        gaps.append(ListingGap(newest.name, native_store_error(store), BackupContent.DATABASE, newest.modified_at))
    for gap in gaps:
        file = ListedBackupFile((prefix + gap.name).rstrip("/"), 0, gap.modified_at or _UNKNOWN_TIME)
        contents.unusable.append(UnusableFile(gap.error.subject, BackupCandidate.of(file), gap.content, gap.error))
    return contents


def find_probable_backup(location: BackupLocation, *, dependencies: UnwrapDependencies) -> BackupCandidate | None:
    """Return a recent file that appears to be a backup, for a hint. It reads only the first bytes of a few files."""
    _, files = split_deltas([file for file in location.listing.files if not is_native_file(file.name)])
    candidates = find_candidates(files)[:_MAX_SAMPLED_FILES]
    by_name = {file.name: file for file in files}
    for candidate in candidates:
        if candidate.member is not None:
            return candidate
        [head] = _inspect_heads(location, [by_name[candidate.name]], dependencies).values()
        kind = head.kind if isinstance(head, FileHead) else None
        is_probable = kind.is_database if kind is not None else match_name(candidate.name) >= NameMatch.KEYWORD
        if is_probable:
            return candidate
    return None


def content_of(error: EtcdDrError) -> BackupContent:
    """Return what an error shows of a file that could not be decoded."""
    if isinstance(error, IdentityMissing | DecryptionFailed) or error.context.get("is_encrypted"):
        return BackupContent.ENCRYPTED
    if isinstance(error, SnapshotDamaged):
        return BackupContent.UNDECODABLE
    return BackupContent.UNSUPPORTED if isinstance(error, UnsupportedFormat) else BackupContent.UNREADABLE


def native_store_error(name: str) -> FileUnreadable:
    return FileUnreadable(
        "this is a store of etcd-dr, and not a backup of another tool",
        subject=name,
        next_step=f"Specify it with --store {shlex.quote(name)}.",
    )


def _encoded_wal_error(name: str) -> UnsupportedFormat:
    return UnsupportedFormat(
        "the file is a compressed or encrypted WAL",
        subject=name,
        next_step="Decode all files of the data directory, so that they have their original names.",
    )


def _without_unrelated(
    files: Sequence[ListedBackupFile], heads: Mapping[str, FileHead | EtcdDrError]
) -> Iterator[ListedBackupFile]:
    """Omit the files with other known content early, because parsing their names would take most of the time.

    Such a file still matters if it is named like a backup next to it, or belongs to a member.
    """
    unrelated = {name for name, head in heads.items() if _has_other_content(head) and "/snap/" not in f"/{name}"}
    series = {series_key(file.name) for file in files if file.name not in unrelated}
    return (file for file in files if file.name not in unrelated or series_key(file.name) in series)


def _has_other_content(head: FileHead | EtcdDrError) -> bool:
    if not isinstance(head, FileHead) or head.kind is None or head.kind is DELTA_SNAPSHOT or head.is_encoded:
        return False
    return head.kind.content in (BackupContent.TEXT, BackupContent.OTHER)


def _head_name(candidate: BackupCandidate) -> str:
    database = candidate.member.database if candidate.member is not None else None
    return database.name if database is not None else candidate.name


def _inspect_heads(
    location: BackupLocation, files: Sequence[ListedBackupFile], dependencies: UnwrapDependencies
) -> dict[str, FileHead | EtcdDrError]:
    heads: dict[str, FileHead | EtcdDrError] = {}
    with DaemonThreadPool(_PARALLEL_REQUESTS) as pool:
        read_all = pool.map if location.is_remote else map
        for start in range(0, len(files), _BATCH_FILES):
            dependencies.context.raise_if_cancelled()
            batch = files[start : start + _BATCH_FILES]
            for file, head in zip(batch, read_all(partial(_read_head, location), batch), strict=True):
                if isinstance(head, EtcdDrError):
                    heads[file.name] = head
                    continue
                try:
                    heads[file.name] = inspect_head(head, name=location.name_of(file.name), dependencies=dependencies)
                except FILE_ERRORS as error:
                    heads[file.name] = error.with_traceback(None)
    return heads


def _read_head(location: BackupLocation, file: ListedBackupFile) -> bytes | EtcdDrError:
    if not file.size_bytes:  # Reading a file in /proc could block.
        return b""
    try:
        with location.read(file.name) as chunks:
            return read_head(chunks)
    except FILE_ERRORS as error:
        return error.with_traceback(None)
