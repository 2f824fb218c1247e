"""Lists and reads the entries of tar and zip archives. An entry's name is never used as a path on this machine.

If a name occurs several times, it means the last entry, as it does for `tar -x`. The earlier entries are called
`NAME.~1~`, `NAME.~2~` and so on, as with `tar -x --backup=numbered`.
"""

from __future__ import annotations

import os
import posixpath
import stat
import tarfile
import zipfile
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import IO, BinaryIO

from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, BackupContent, FileFormat
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.external_backups.locations import broken_link
from etcd_dr.workflows.external_backups.sources import (
    MAX_FILES,
    BackupSource,
    Listing,
    ListingGap,
    too_many_files,
)
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, add_layer, byte_range_stage

_MAX_DEPTH = 4
_MAX_LINK_BYTES = 4096
_ARCHIVE_ERRORS = (zipfile.BadZipFile, tarfile.TarError, zlib.error, EOFError, NotImplementedError, OSError, ValueError)
_ZIP64_END = b"PK\x06\x06"
"""The record that counts more than 65,535 entries, at offset 32. It is near the end (APPNOTE.TXT, 4.3.14)."""


@dataclass(frozen=True, slots=True)
class _Entry:
    """`info` is None for a directory or a device. `link` is the target of a symbolic link."""

    name: str
    info: tarfile.TarInfo | zipfile.ZipInfo | None
    size_bytes: int = 0
    changed_at: datetime | None = None
    link: str = ""


class BackupArchive:
    """An open archive. `source` is the tar or zip file, without any compression or encryption around it."""

    is_remote = False

    def __init__(
        self,
        source: BackupSource,
        reader: tarfile.TarFile | zipfile.ZipFile,
        file: BinaryIO,
        dependencies: UnwrapDependencies,
        limit_bytes: int,
    ) -> None:
        self.source = source
        self.name = source.name
        self.format = FileFormat.ZIP if isinstance(reader, zipfile.ZipFile) else FileFormat.TAR
        self.parent = source.location if isinstance(source.location, BackupArchive) else None
        self.outermost: BackupArchive = self.parent.outermost if self.parent is not None else self
        self.depth: int = self.parent.depth + 1 if self.parent is not None else 1
        self._entries_left = MAX_FILES
        self._reader = reader
        self._file = file
        self._dependencies = dependencies
        self._limit_bytes = limit_bytes
        self._gaps: list[ListingGap] = []
        listed = self._list_zip(reader) if isinstance(reader, zipfile.ZipFile) else self._list_tar(reader)
        self._entries = self._index(self._limited(listed))
        changed_at = source.wrapping.changed_at or datetime.now(UTC)
        files = [
            ListedBackupFile(name, entry.size_bytes, min(entry.changed_at or changed_at, changed_at))
            for name, entry in self._entries.items()
        ]
        self.listing = Listing(files, self._gaps)

    def _limited(self, entries: Iterable[_Entry]) -> list[_Entry]:
        outermost = self.outermost
        listed = list(islice(entries, max(0, outermost._entries_left) + 1))  # noqa: SLF001 - the same class
        outermost._entries_left -= len(listed)  # noqa: SLF001
        if outermost._entries_left < 0:  # noqa: SLF001
            raise too_many_files(outermost.name, MAX_FILES)
        return listed

    def _list_zip(self, reader: zipfile.ZipFile) -> Iterator[_Entry]:
        for info in reader.infolist():
            name = _relative(info.filename)
            if info.is_dir():
                yield _Entry(name, None)
            elif stat.S_ISLNK(info.external_attr >> 16) and _is_supported(info):
                with reader.open(info) as file:
                    yield _Entry(name, None, link=os.fsdecode(file.read(_MAX_LINK_BYTES)))
            else:
                yield _Entry(name, info, info.file_size, _valid_time(partial(datetime, *info.date_time, tzinfo=UTC)))

    def _list_tar(self, reader: tarfile.TarFile) -> Iterator[_Entry]:
        """The reader skips anything that is not a header, so that it finds the entries after an end or after damage."""
        files: dict[str, _Entry] = {}
        end = 0
        is_complete = True
        try:
            for info in iter(reader.next, None):
                self._dependencies.context.raise_if_cancelled()
                is_complete = is_complete and self._has_only_zeros(end, info.offset)
                end = reader.offset
                name = _relative(info.name)
                if info.isfile():
                    changed_at = _valid_time(partial(datetime.fromtimestamp, info.mtime, UTC))
                    files[name] = _Entry(name, info, info.size, changed_at)
                    yield files[name]
                elif info.islnk() and (target := files.get(_relative(info.linkname))) is not None:
                    yield replace(target, name=name)
                else:
                    yield _Entry(name, None, link=info.linkname)
        except tarfile.TarError:
            is_complete = False
        last_block_end = self._file.seek(0, os.SEEK_END) // tarfile.BLOCKSIZE * tarfile.BLOCKSIZE
        if not is_complete or last_block_end <= end or not self._has_only_zeros(end, last_block_end):
            error = _corrupt(self.name, self.format, "it is truncated, or some of its entries are lost")
            self._gaps.append(ListingGap("", error, BackupContent.UNDECODABLE, self.source.wrapping.changed_at))

    def _has_only_zeros(self, start: int, end: int) -> bool:
        offsets = range(start, end, HEAD_BYTES)
        blocks = (os.pread(self._file.fileno(), min(HEAD_BYTES, end - offset), offset) for offset in offsets)
        return not any(block.strip(b"\0") for block in blocks)

    def _index(self, entries: list[_Entry]) -> dict[str, _Entry]:
        """Return the files by name. A link to a directory needs no entries, because its files are listed anyway."""
        files: dict[str, _Entry] = {}
        versions: Counter[str] = Counter()
        for entry in entries:
            if entry.info is not None:
                if entry.name in files:
                    versions[entry.name] += 1
                    files[f"{entry.name}.~{versions[entry.name]}~"] = files[entry.name]
                files[entry.name] = entry
        links = [entry for entry in entries if entry.link and entry.name not in files]
        names = {entry.name for entry in entries} if links else set[str]()
        folders = {name[:index] for name in names for index, character in enumerate(name) if character == "/"}
        for link in links:
            target = _relative(posixpath.join(posixpath.dirname(link.name), link.link))
            if target in files:
                files[link.name] = files[target]
            elif target and target not in names and target not in folders:
                self._gaps.append(broken_link(link.name, self.name_of(link.name), link.link))
        return files

    def name_of(self, name: str) -> str:
        return f"{self.name}/{name}" if name else self.name

    @contextmanager
    def read(self, name: str) -> Iterator[Iterator[bytes]]:
        """The reader stops at the declared size, and checks the CRC-32 of a zip entry."""
        with _translate_errors(self.name_of(name), self.format), self._open_entry(name) as file:
            yield iter(partial(file.read, HEAD_BYTES), b"")

    def _open_entry(self, name: str) -> IO[bytes]:
        entry = self._entries[name]
        if entry.size_bytes > self._limit_bytes:
            raise SnapshotDamaged(
                f"the archive declares an extracted size of {entry.size_bytes} bytes, which exceeds the limit of "
                f"{self._limit_bytes} bytes",
                subject=self.name_of(name),
                next_step="Do not trust this file. An etcd database is a few GB at most.",
                context={"limit_bytes": self._limit_bytes},
            )
        reader = self._reader
        if isinstance(reader, tarfile.TarFile) and isinstance(entry.info, tarfile.TarInfo):
            return reader.fileobject(reader, entry.info)
        if (
            isinstance(reader, zipfile.ZipFile)
            and isinstance(entry.info, zipfile.ZipInfo)
            and _is_supported(entry.info)
        ):
            return reader.open(entry.info)
        is_encrypted = isinstance(entry.info, zipfile.ZipInfo) and bool(entry.info.flag_bits & 1)
        raise UnsupportedFormat(
            f"the zip archive {'is encrypted' if is_encrypted else 'uses an unsupported compression method'}",
            subject=self.name_of(name),
            next_step=hint(
                "Extract the archive with another program, then specify the database file:", ShellCommand("7z x FILE")
            ),
            context={"is_encrypted": True} if is_encrypted else None,
        )

    @contextmanager
    def open(self, name: str) -> Iterator[BackupSource]:
        entry = self._entries[name]
        context = self._dependencies.context
        with ExitStack() as stack:
            with self.read(name) as chunks, context.phase(f"decoding {self.format}", total_bytes=entry.size_bytes):
                scratch = stack.enter_context(self._dependencies.scratch.create(expected_bytes=entry.size_bytes))
                for chunk in context.track_chunks(chunks):
                    scratch.append(chunk)
            wrapping = add_layer(
                self.source.wrapping, self.format, self._stage(entry), name=entry.name, changed_at=entry.changed_at
            )
            yield BackupSource(scratch.path, self.name_of(name), wrapping, location=self, file_name=name)

    def _stage(self, entry: _Entry) -> StageFacts | None:
        """Describe how to extract an entry from a stream. Return None for a sparse file."""
        info = entry.info
        if isinstance(info, zipfile.ZipInfo):  # The data follows the local header and its two variable-length fields.
            header = os.pread(self._file.fileno(), 30, info.header_offset)
            fields_bytes = int.from_bytes(header[26:28], "little") + int.from_bytes(header[28:30], "little")
            method = "stored" if info.compress_type == zipfile.ZIP_STORED else "deflate"
            return byte_range_stage("zip", info.header_offset + 30 + fields_bytes, info.compress_size, method=method)
        return None if info is None or info.issparse() else byte_range_stage("tar", info.offset_data, info.size)


@contextmanager
def open_archive(
    source: BackupSource, archive_format: FileFormat, *, dependencies: UnwrapDependencies, limit_bytes: int
) -> Iterator[BackupArchive]:
    """List an archive. `limit_bytes` applies to each entry."""
    if isinstance(source.location, BackupArchive) and source.location.depth == _MAX_DEPTH:
        raise UnsupportedFormat(
            f"the archive is nested in {_MAX_DEPTH} other archives",
            subject=source.name,
            next_step="Extract the outer archives manually, and specify the resulting file.",
        )
    with ExitStack() as stack:
        with _translate_errors(source.name, archive_format):
            file = stack.enter_context(source.path.open("rb"))
            reader: tarfile.TarFile | zipfile.ZipFile
            if archive_format is FileFormat.TAR:
                reader = stack.enter_context(tarfile.open(fileobj=file, mode="r:", ignore_zeros=True))
            elif _count_zip64_entries(file) > MAX_FILES:  # The reader would load all of them at once.
                raise too_many_files(source.name, MAX_FILES)
            else:
                reader = stack.enter_context(zipfile.ZipFile(file))
            archive = BackupArchive(source, reader, file, dependencies, limit_bytes)
        yield archive


def _count_zip64_entries(file: BinaryIO) -> int:
    file.seek(max(0, file.seek(0, os.SEEK_END) - 256))
    _, signature, record = file.read().rpartition(_ZIP64_END)
    return int.from_bytes(record[28:36], "little") if signature else 0


def _is_supported(info: zipfile.ZipInfo) -> bool:
    return not info.flag_bits & 1 and info.compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)


def _relative(name: str) -> str:
    return posixpath.normpath(f"/{name}").lstrip("/")


def _valid_time(parse: Callable[[], datetime]) -> datetime | None:
    try:
        time = parse()
    except (ValueError, OverflowError, OSError):
        return None
    return time if time >= FIRST_ETCD_RELEASE else None  # 1970 and 1980 mean "no date".


def _corrupt(name: str, archive_format: FileFormat, problem: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        f"the {archive_format} archive is corrupt: {problem}",
        subject=name,
        next_step="Download or copy the file from its source again, and compare the file sizes.",
    )


@contextmanager
def _translate_errors(name: str, archive_format: FileFormat) -> Iterator[None]:
    try:
        yield
    except _ARCHIVE_ERRORS as error:
        raise _corrupt(name, archive_format, str(error)) from error
