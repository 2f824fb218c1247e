"""Lists and reads the entries of tar and zip archives. An entry's name is never used as a path on this machine."""

from __future__ import annotations

import posixpath
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING

from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE
from etcd_dr.domain.external_backups.classification import NameMatch, match_name
from etcd_dr.domain.external_backups.file_kind import (
    HEAD_BYTES,
    FileFormat,
    FileKind,
    detect_file_kind,
)
from etcd_dr.domain.external_backups.key_directory import BackupKeys, find_key_directory
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import FileUnreadable

if TYPE_CHECKING:
    from etcd_dr.workflows.wal_replay.member_log import MemberLog

ARCHIVE_ERRORS = (zipfile.BadZipFile, tarfile.TarError, zlib.error, EOFError, NotImplementedError)


@dataclass(frozen=True, slots=True)
class UnwrappedMember:
    """The other files of a member's data directory. `changed_at` is the modification time of its newest file."""

    log: MemberLog
    has_database: bool
    changed_at: datetime


@dataclass(frozen=True, slots=True)
class PackedFile:
    """Metadata for an archived or compressed file.

    `stage` describes how to extract the file from a stream. It is None if the file cannot be streamed, such as a sparse
    file in a tar archive.
    """

    name: str = ""
    changed_at: datetime | None = None
    size_bytes: int = 0
    open: Callable[[], IO[bytes] | None] = lambda: None
    """Opens the archive entry, or returns None if it is encrypted or uses an unsupported compression method."""
    stage: StageFacts | None = None
    is_encrypted: bool = False
    member: UnwrappedMember | None = None

    @property
    def relative_name(self) -> str:
        return posixpath.normpath(self.name).lstrip("/")


def byte_range_stage(layer: str, start: int, size_bytes: int, **parameters: str) -> StageFacts:
    return StageFacts(name=layer, parameters={"start": start, "bytes": size_bytes, **parameters})


def _zip_entries(archive: zipfile.ZipFile, path: Path) -> list[PackedFile]:
    entries = []
    for entry in archive.infolist():
        is_supported = not entry.flag_bits & 1 and entry.compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
        try:
            changed_at = datetime(*entry.date_time, tzinfo=UTC)
        except ValueError:
            changed_at = None
        if not entry.is_dir():
            open_ = partial(archive.open, entry) if is_supported else PackedFile().open
            stage = _zip_entry_stage(path, entry) if is_supported else None
            is_encrypted = bool(entry.flag_bits & 1)
            entries.append(PackedFile(entry.filename, changed_at, entry.file_size, open_, stage, is_encrypted))
    return entries


def _zip_entry_stage(path: Path, entry: zipfile.ZipInfo) -> StageFacts:
    """Locate a zip entry's data, which follows the local header and its two variable-length fields."""
    with path.open("rb") as file:
        file.seek(entry.header_offset)
        header = file.read(30)
    start = entry.header_offset + 30 + int.from_bytes(header[26:28], "little") + int.from_bytes(header[28:30], "little")
    method = "stored" if entry.compress_type == zipfile.ZIP_STORED else "deflate"
    return byte_range_stage("zip", start, entry.compress_size, method=method)


def _tar_entries(archive: tarfile.TarFile) -> list[PackedFile]:
    return [
        PackedFile(
            entry.name,
            _to_datetime(entry.mtime),
            entry.size,
            partial(archive.extractfile, entry),
            None if entry.issparse() else byte_range_stage("tar", entry.offset_data, entry.size),
        )
        for entry in archive
        if entry.isfile()
    ]


@contextmanager
def open_archive(path: Path, layer: FileFormat) -> Iterator[list[PackedFile]]:
    if layer is FileFormat.ZIP:
        with zipfile.ZipFile(path) as zip_archive:
            yield _zip_entries(zip_archive, path)
    else:
        with tarfile.open(path, "r:") as tar_archive:
            yield _tar_entries(tar_archive)


def read_entry(path: Path, layer: FileFormat, name: str, *, limit_bytes: int) -> Iterator[bytes]:
    try:
        with open_archive(path, layer) as files:
            packed = {entry.name: entry for entry in files}[name]
            if packed.size_bytes > limit_bytes:
                problem = f"it is larger than {limit_bytes} bytes"
            elif (file := packed.open()) is None:
                problem = "it is encrypted or uses an unsupported compression method"
            else:
                with file:
                    yield from iter(partial(file.read, 1 << 20), b"")
                return
    except (*ARCHIVE_ERRORS, OSError) as error:
        problem = str(error)
    raise FileUnreadable(f"cannot read the archive entry: {problem}", subject=name)


def _to_datetime(seconds: float) -> datetime | None:
    try:
        return datetime.fromtimestamp(seconds, UTC)
    except (ValueError, OverflowError, OSError):
        return None


def kind_of(packed: PackedFile) -> FileKind | None:
    if (file := packed.open()) is None:
        return None
    with file:
        return detect_file_kind(head=file.read(HEAD_BYTES), tail=b"", size_bytes=packed.size_bytes)


def select_entries(files: Sequence[PackedFile], entry: str) -> list[PackedFile]:
    """Return the file or the directory `entry`. A member also gets the WAL from a separate directory (--wal-dir)."""
    if entry == ".":  # The member is at the root of the archive.
        return [file for file in files if file.relative_name.startswith(("snap/", "wal/"))]
    selected = [file for file in files if f"{file.relative_name}/".startswith(f"{entry}/")]
    databases = [file for file in files if is_member_database(file)]
    if len(databases) == 1 and databases[0] in selected:
        selected += (file for file in files if file.name.endswith(".wal") and file not in selected)
    return selected


def list_entries(entries: Sequence[PackedFile]) -> list[ListedBackupFile]:
    return [
        ListedBackupFile(entry.relative_name, entry.size_bytes, entry.changed_at or FIRST_ETCD_RELEASE)
        for entry in entries
    ]


def is_member_database(file: PackedFile) -> bool:
    return f"/{file.name}".endswith("/snap/db")


def may_be_backup(file: PackedFile) -> bool:
    return file.name.endswith((".wal", ".snap")) or match_name(file.name) >= NameMatch.KEYWORD


def read_keys(files: Sequence[PackedFile], *, near: PackedFile) -> BackupKeys | None:
    by_name = {file.relative_name: file for file in files}
    directory = find_key_directory({name: file.size_bytes for name, file in by_name.items()}, near=near.relative_name)
    if directory is None:
        return None
    keys = []
    for name, stored_name in directory.names.items():
        if (file := by_name[name].open()) is not None:
            with file:
                keys.append(ControlPlaneFile(stored_name, 0o644 if name.endswith(".crt") else 0o600, file.read()))
    return BackupKeys(f"{directory.directory or '.'} in the archive", tuple(keys))


def read_key_archive(path: Path) -> BackupKeys | None:
    """Return the keys in a tar archive of their own, which may be compressed. Return None if it cannot be read."""
    with suppress(*ARCHIVE_ERRORS, OSError), tarfile.open(path, "r:*") as archive:
        return read_keys(_tar_entries(archive), near=PackedFile())
    return None
