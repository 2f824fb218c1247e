"""Identifies the content of a file, even if the file is compressed, encrypted or archived.

Unlike `unwrap_file`, which fails on a damaged file, this module inspects all data that can be decoded before the
damaged part. It can therefore detect a database even inside a truncated archive.
"""

from __future__ import annotations

import mmap
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import IO

from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.external_backups.candidates import DatabaseHeader
from etcd_dr.domain.external_backups.classification import NameMatch, match_name
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, BackupContent, FileFormat, FileKind, detect_file_kind
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.stream import META_MAGIC
from etcd_dr.errors import DecryptionFailed, IdentityMissing, SnapshotDamaged, UnsupportedFormat
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.workflows.external_backups.unwrap import MAX_LAYERS, MAX_PLAIN_BYTES, UnwrapDependencies

_CHUNK_BYTES = 1 << 20
_SMALL_SLICE_BYTES = 256
_ARCHIVE_ERRORS = (tarfile.TarError, zipfile.BadZipFile, zlib.error, EOFError)
_ZIP_ENTRY_SIGNATURE = b"PK\x03\x04"
_ZIP_ENTRY_HEADER = struct.Struct("<8xH16xHH")  # method, name length, extra length (APPNOTE.TXT, 4.3.7)
_META_START = struct.pack("<II", META_MAGIC, 2)
_META_COUNTERS = struct.Struct("<40xQQ")  # pgid and txid (bbolt, internal/common/meta.go)


def read_head(chunks: Iterator[bytes]) -> bytes:
    head = bytearray()
    while len(head) < HEAD_BYTES and (chunk := next(chunks, None)) is not None:
        head += chunk
    return bytes(head)


@dataclass(frozen=True, slots=True)
class FileHead:
    """The facts in the first bytes of a file.

    `kind` is the format inside any compression or encryption, or None if the complete file is needed. `header` is that
    of the first database, which may be in an archive.
    """

    kind: FileKind | None
    header: DatabaseHeader | None = None
    is_encoded: bool = False


def inspect_head(head: bytes, *, name: str, dependencies: UnwrapDependencies) -> FileHead:
    """Raises IdentityMissing or DecryptionFailed if the file is encrypted to another key."""
    for depth in range(MAX_LAYERS):
        kind = _recognize(head)
        if depth and len(head) < HEAD_BYTES // 2 and not kind.is_database:
            break
        if not kind.is_layer:
            return FileHead(kind, _find_header(head) if kind.is_database else None, is_encoded=depth > 0)
        if kind.format is FileFormat.AGE:
            head = _decrypt_head(head, name, dependencies.decoder)
        elif kind.is_compressed:
            head = read_head(_DecodedChunks(_decompress([head], kind, dependencies.decoder), dependencies.context))
        else:
            is_zip = kind.format is FileFormat.ZIP
            return FileHead(None, _find_header(_first_zip_entry(head, dependencies) if is_zip else head))
    return FileHead(None)


def identify_head(head: bytes, *, dependencies: UnwrapDependencies) -> BackupContent | None:
    """Identify a file's content type from its first bytes. Return None if the complete file is needed."""
    try:
        kind = inspect_head(head, name="", dependencies=dependencies).kind
    except (IdentityMissing, DecryptionFailed):
        return None
    return kind.content if kind is not None else None


def _decrypt_head(head: bytes, name: str, decoder: Decoder) -> bytes:
    decrypted = bytearray()
    stages = (StageFacts(name=FileFormat.AGE.value),)
    with suppress(SnapshotDamaged, UnsupportedFormat):  # The input is truncated. age authenticates each chunk.
        decoder.decode(iter([head]), decrypted.extend, stages=stages, subject=name, limit_bytes=MAX_PLAIN_BYTES)
    return bytes(decrypted)


def _first_zip_entry(head: bytes, dependencies: UnwrapDependencies) -> bytes:
    if len(head) < _ZIP_ENTRY_HEADER.size:
        return b""
    method, name_bytes, extra_bytes = _ZIP_ENTRY_HEADER.unpack_from(head)
    data = head[_ZIP_ENTRY_HEADER.size + name_bytes + extra_bytes :]
    if method != zipfile.ZIP_DEFLATED:
        return data
    chunks = dependencies.decoder.decompress(_small_slices_first([data]), stage=StageFacts(name="deflate"), subject="")
    return read_head(_DecodedChunks(chunks, dependencies.context))


def _find_header(head: bytes) -> DatabaseHeader | None:
    offset = head.find(_META_START)
    if offset < 0 or len(head) < offset + _META_COUNTERS.size:
        return None
    pages, transaction = _META_COUNTERS.unpack_from(head, offset)
    return DatabaseHeader(transaction, pages)


def identify_file(path: Path, *, dependencies: UnwrapDependencies) -> BackupContent:
    with path.open("rb") as file:
        return _identify(_read(file), dependencies, depth=0)


def _identify(chunks: Iterator[bytes], dependencies: UnwrapDependencies, *, depth: int) -> BackupContent:
    stream = _DecodedChunks(chunks, dependencies.context)
    head = read_head(stream)
    kind = _recognize(head)
    if kind.content is BackupContent.DATABASE:
        return BackupContent.DATABASE
    content: BackupContent
    if not kind.is_layer:
        content = kind.content
    elif depth == MAX_LAYERS:
        content = BackupContent.UNSUPPORTED
    else:
        content = _identify_layer(kind, chain([head], stream), dependencies, depth=depth + 1)
    if stream.error is None or content is BackupContent.DATABASE:
        return content
    if isinstance(stream.error, UnsupportedFormat):
        return BackupContent.UNSUPPORTED
    return (
        BackupContent.UNDECODABLE
        if len(head) < HEAD_BYTES or content is BackupContent.UNDECODABLE
        else BackupContent.FAILED_OUTPUT
    )


def _identify_layer(
    kind: FileKind, chunks: Iterator[bytes], dependencies: UnwrapDependencies, *, depth: int
) -> BackupContent:
    if kind.is_compressed:
        return _identify(_decompress(chunks, kind, dependencies.decoder), dependencies, depth=depth)
    if kind.format is FileFormat.FRAMED:
        return _identify(chain([next(chunks)[kind.start :]], chunks), dependencies, depth=depth)
    with dependencies.scratch.create(expected_bytes=HEAD_BYTES) as scratch:
        if kind.format is FileFormat.AGE:
            stages = (StageFacts(name=kind.format.value),)
            try:
                dependencies.decoder.decode(
                    chunks, scratch.append, stages=stages, subject="", limit_bytes=MAX_PLAIN_BYTES
                )
            except (IdentityMissing, DecryptionFailed, UnsupportedFormat):
                return BackupContent.ENCRYPTED
            except SnapshotDamaged:
                return BackupContent.UNDECODABLE
            with scratch.path.open("rb") as file:
                return _identify(_read(file), dependencies, depth=depth)
        for chunk in chunks:
            scratch.append(chunk)
        identify_members = _identify_tar_members if kind.format is FileFormat.TAR else _identify_zip_members
        return _identify_archive(identify_members(scratch.path, dependencies, depth=depth))


def _identify_archive(members: Iterator[tuple[str, BackupContent]]) -> BackupContent:
    content: BackupContent | None = None
    try:
        for name, member_content in members:
            # A member's database is recognized by its path even if it is destroyed.
            if member_content is BackupContent.DATABASE or f"/{name}".endswith(f"/{MEMBER_DATABASE_PATH}"):
                return BackupContent.DATABASE
            if match_name(name) is NameMatch.DATABASE_NAME and member_content not in (
                BackupContent.ARCHIVE,
                BackupContent.OTHER,
            ):
                content = member_content
            elif content is None:
                content = BackupContent.ARCHIVE
    except _ARCHIVE_ERRORS:
        return BackupContent.UNDECODABLE if content is None else BackupContent.FAILED_OUTPUT
    except _EncryptedArchive:
        return BackupContent.ENCRYPTED
    return content or BackupContent.FAILED_OUTPUT


def _identify_tar_members(
    path: Path, dependencies: UnwrapDependencies, *, depth: int
) -> Iterator[tuple[str, BackupContent]]:
    with tarfile.open(path, "r:") as archive, path.open("rb") as raw:
        for member in archive:
            if not member.isfile():
                continue
            if member.issparse():
                file = archive.extractfile(member) or raw
            else:
                # `extractfile` raises an error instead of returning the start of a truncated member.
                raw.seek(member.offset_data)
                file = raw
            yield member.name, _identify(_read(file, limit_bytes=member.size), dependencies, depth=depth)


def _identify_zip_members(
    path: Path, dependencies: UnwrapDependencies, *, depth: int
) -> Iterator[tuple[str, BackupContent]]:
    try:
        archive = zipfile.ZipFile(path)
    except zipfile.BadZipFile:
        if _damaged_zip_has_database(path, dependencies, depth=depth):
            yield "", BackupContent.DATABASE
        raise
    with archive:
        for member in archive.infolist():
            if member.flag_bits & 1:
                raise _EncryptedArchive
            if member.is_dir():
                continue
            if member.compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                yield (
                    member.filename,
                    _identify_zip_entry(path, member.header_offset, member.compress_size, dependencies, depth),
                )
            else:
                yield member.filename, BackupContent.UNSUPPORTED


def _damaged_zip_has_database(path: Path, dependencies: UnwrapDependencies, *, depth: int) -> bool:
    """Return whether a damaged zip archive contains an etcd database.

    The file is scanned for entry headers, because the central directory is missing from a truncated archive.
    """
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        offset = data.find(_ZIP_ENTRY_SIGNATURE)
        while offset >= 0:
            if _identify_zip_entry(path, offset, HEAD_BYTES, dependencies, depth) is BackupContent.DATABASE:
                return True
            offset = data.find(_ZIP_ENTRY_SIGNATURE, offset + 1)
    return False


def _identify_zip_entry(
    path: Path, offset: int, packed_bytes: int, dependencies: UnwrapDependencies, depth: int
) -> BackupContent:
    """Identify the content type of the zip entry at `offset`.

    `zipfile` is not used, because it returns no data for a small entry that fails its CRC check.
    """
    with path.open("rb") as file:
        file.seek(max(offset, 0))
        header = file.read(_ZIP_ENTRY_HEADER.size)
        if len(header) < _ZIP_ENTRY_HEADER.size:
            return BackupContent.UNDECODABLE
        method, name_bytes, extra_bytes = _ZIP_ENTRY_HEADER.unpack(header)
        file.seek(file.tell() + name_bytes + extra_bytes)
        chunks = _read(file, limit_bytes=packed_bytes)
        if method == zipfile.ZIP_DEFLATED:
            chunks = dependencies.decoder.decompress(
                _small_slices_first(chunks), stage=StageFacts(name="deflate"), subject=""
            )
        return _identify(chunks, dependencies, depth=depth)


def _recognize(head: bytes) -> FileKind:
    return detect_file_kind(head=head[:HEAD_BYTES], tail=b"", size_bytes=len(head))


def _read(file: IO[bytes], *, limit_bytes: int = MAX_PLAIN_BYTES) -> Iterator[bytes]:
    while chunk := file.read(min(_CHUNK_BYTES, limit_bytes)):
        limit_bytes -= len(chunk)
        yield chunk


def _decompress(chunks: Iterable[bytes], kind: FileKind, decoder: Decoder) -> Iterator[bytes]:
    return decoder.decompress(_small_slices_first(chunks), stage=StageFacts(name=kind.format.value), subject="")


def _small_slices_first(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the input data, with the first `HEAD_BYTES` split into small slices.

    If a decompressor encounters damaged data, it discards all output of the current call. Small slices limit how much
    output is lost.
    """
    sliced_bytes = 0
    for chunk in chunks:
        offset = 0
        while sliced_bytes < HEAD_BYTES and offset < len(chunk):
            yield chunk[offset : offset + _SMALL_SLICE_BYTES]
            offset += _SMALL_SLICE_BYTES
            sliced_bytes += _SMALL_SLICE_BYTES
        if offset < len(chunk):
            yield chunk[offset:]


class _DecodedChunks:
    """An iterator over decoded chunks that stops at a decoding error and keeps it in `error`."""

    def __init__(self, chunks: Iterator[bytes], context: Context) -> None:
        self.error: SnapshotDamaged | UnsupportedFormat | None = None
        self._chunks = chunks
        self._context = context
        self._total_bytes = 0

    def __iter__(self) -> _DecodedChunks:
        return self

    def __next__(self) -> bytes:
        self._context.raise_if_cancelled()
        if self.error is None and self._total_bytes > MAX_PLAIN_BYTES:
            self.error = UnsupportedFormat("the file is too large to inspect")
        if self.error is not None:
            raise StopIteration
        try:
            chunk = next(self._chunks)
        except (SnapshotDamaged, UnsupportedFormat) as error:
            self.error = error
            raise StopIteration from None
        self._total_bytes += len(chunk)
        return chunk


class _EncryptedArchive(Exception):
    """A zip archive has encrypted entries."""
