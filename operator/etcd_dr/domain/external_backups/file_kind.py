"""Detects the format of a backup file from its size and its first and last bytes, regardless of its name.

Each file is classified as an etcd database, a wrapper format such as gzip, or an unusable file. For a wrapper format (a
"layer"), the caller must unpack the file and run the detection again.

As in etcdutl, a database is assumed to have a trailing checksum if its size is 32 bytes more than a multiple of 512
(see `hasChecksum` in v3_snapshot.go). If a database has no checksum, its size must be a multiple of the page size.
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.domain.database import Examination
from etcd_dr.domain.snapshots.stream import META_MAGIC, PAGE_SIZES, TRAILER_BYTES
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:  # padding.py loads pydantic, which `snapshot status FILE` must avoid.
    from etcd_dr.domain.external_backups.padding import PaddingWarning

HEAD_BYTES = 128 << 10
"""The number of bytes to read from the start of a file to detect its format.

This size covers both bbolt meta pages at the largest page size that is used in practice (64 KiB).
"""
TAIL_BYTES = 64 << 10
_SECTOR_BYTES = 512
_META_PREFIX = struct.pack("<II", META_MAGIC, 2)  # magic and version, bbolt's db.go
_META_OFFSET = 16
_FIRST_PAGE_HEADER = bytes(8) + b"\x04" + bytes(7)  # The header of page 0, with the meta flag set.

_NOT_A_DATABASE = (
    "Specify a snapshot created by `etcdctl snapshot save FILE` or `etcd-dr snapshot save`, or the file "
    "member/snap/db from a member's data directory."
)
_MIN_LINE_FEEDS = 4

_HTTP_PART = re.compile(
    rb"(?:HTTP/1\.[01] \d{3}[^\r\n]*|(?P<boundary>--[^\r\n]{1,200}))\r\n(?:[A-Za-z-]+:[^\r\n]*\r\n)+\r\n"
)
"""Matches the headers of an HTTP response or of a multipart form upload (RFC 7578)."""


class FileFormat(StrEnum):
    """The outermost format of a file.

    SNAPSHOT is an etcd database with a trailing checksum, and DATABASE has no checksum. Encodings such as `gzip` have
    the same names as in manifests.
    """

    SNAPSHOT = "snapshot"
    DATABASE = "database"
    TRUNCATED_DATABASE = "cut-database"
    EMPTY = "empty"

    ZSTD = "zstd"
    AGE = "age"
    GZIP = "gzip"
    ZLIB = "zlib"
    XZ = "xz"
    BZIP2 = "bzip2"
    LZW = "lzw"
    """The format of Go's compress/lzw, and not that of the `compress` program."""
    ZIP = "zip"
    TAR = "tar"
    PADDED = "padded"
    """A snapshot with extra bytes after its checksum, added by a tape drive, `dd` or an editor."""
    FRAMED = "framed"
    """A file that is preceded by text, such as HTTP headers or another program's output."""

    OTHER = "other"


class BackupContent(StrEnum):
    """The type of a file's content after decompression and unpacking. The values are stored in `watched.json`."""

    DATABASE = "database"
    """An etcd database, intact or damaged."""
    UNDECODABLE = "undecodable"
    """Data that is too damaged to identify."""
    FAILED_OUTPUT = "failed-output"
    """Typical output of a failed job: no data, zeros, an error message or an incomplete archive."""
    ENCRYPTED = "encrypted"
    UNSUPPORTED = "unsupported"
    """A container format that etcd-dr cannot unpack."""
    UNREADABLE = "unreadable"
    """The file could not be downloaded or opened."""
    BINARY = "binary"
    """Binary data of an unknown format."""
    TEXT = "text"
    ARCHIVE = "archive"
    """A complete archive without an etcd database."""
    OTHER = "other"
    """A known format that is not an etcd database, such as a certificate."""


@dataclass(frozen=True, slots=True)
class FileKind:
    """The detected format of a file.

    If the format is FRAMED, the backup is embedded in other data, and `start` and `end` are its byte offsets in the
    file.
    """

    format: FileFormat
    description: str
    advice: str = ""
    start: int = 0
    end: int | None = None
    content: BackupContent = BackupContent.OTHER
    """The type of content. It is not meaningful if `is_layer` is true."""

    @property
    def is_database(self) -> bool:
        return self.format in (FileFormat.SNAPSHOT, FileFormat.DATABASE, FileFormat.TRUNCATED_DATABASE)

    @property
    def is_encrypted(self) -> bool:
        return self.content is BackupContent.ENCRYPTED

    @property
    def is_archive(self) -> bool:
        return self.format in (FileFormat.TAR, FileFormat.ZIP)

    @property
    def is_compressed(self) -> bool:
        return self.format in ("zstd", "gzip", "zlib", "xz", "bzip2", "lzw")

    @property
    def is_layer(self) -> bool:
        return self.is_compressed or self.format in ("age", "zip", "tar", "padded", "framed")


def detect_file_kind(*, head: bytes, tail: bytes, size_bytes: int) -> FileKind:
    """Detect the format of a file from its first `HEAD_BYTES` and last `TAIL_BYTES`, which may overlap."""
    if not size_bytes:
        return _EMPTY
    if (part := _HTTP_PART.match(head)) is not None:
        return _framed(part.end(), end=_end_of_part(part["boundary"], tail, size_bytes))
    if _has_converted_line_endings(head):
        return _COPIED_AS_TEXT
    return (
        # Check magic numbers first, because a compressed file can contain a literal database page header. A database
        # starts with eight zero bytes (the ID of page 0), so it is not mistaken for another format.
        _detect_magic(head)
        or _detect_database(head, size_bytes)
        or _detect_database_after_text(head)
        or (_COPIED_AS_TEXT if _is_reencoded(head) else None)
        or _detect_zlib(head)
        or _detect_text(head)
        or (_unusable("in an unknown format", content=BackupContent.BINARY) if any(head) or any(tail) else _ZEROS)
    )


_EMPTY = FileKind(
    FileFormat.EMPTY,
    "empty",
    "No data was written to the file, or its upload failed. Check the source for another backup.",
    content=BackupContent.FAILED_OUTPUT,
)


def _unusable(
    description: str, advice: str = _NOT_A_DATABASE, *, content: BackupContent = BackupContent.OTHER
) -> FileKind:
    return FileKind(FileFormat.OTHER, description, advice, content=content)


_ZEROS = _unusable(
    "filled with zeros",
    "The file's blocks were allocated but never written, or they were lost. Check the source for another backup.",
    content=BackupContent.FAILED_OUTPUT,
)

_COPIED_AS_TEXT = _unusable(
    "a binary file that was irreversibly corrupted by a text-mode transfer (changed line endings or encoding)",
    hint(
        "Copy the file again in binary mode. Use scp, binary FTP, or kubectl exec without -t:",
        ShellCommand("kubectl exec POD -- cat FILE > NEW-FILE"),
        "In PowerShell, do not redirect with >, because it re-encodes the output. Let the program write the file "
        "instead. Compare both copies with sha256sum.",
    ),
    content=BackupContent.UNDECODABLE,
)


def _framed(start: int, *, end: int | None = None) -> FileKind:
    return FileKind(FileFormat.FRAMED, "a file wrapped in HTTP headers or other text", start=start, end=end)


def _end_of_part(boundary: bytes | None, tail: bytes, size_bytes: int) -> int | None:
    offset = tail.rfind(b"\r\n" + boundary) if boundary else -1
    return None if offset < 0 else size_bytes - len(tail) + offset


def _detect_database_after_text(head: bytes) -> FileKind | None:
    """Detect a database file that has unrelated text before its first page.

    Such a file can be produced by a command like `kubectl exec … 2>&1 > FILE`.
    """
    start = head.find(_FIRST_PAGE_HEADER + _META_PREFIX)
    return _framed(start) if start > 0 else None


def _has_converted_line_endings(head: bytes) -> bool:
    """Return whether a terminal or an FTP transfer has converted every LF in binary data to CRLF.

    The check requires at least four line feeds, so the probability of a false positive on random data is at most 1 in
    2^32.
    """
    line_feeds = head.count(b"\n")
    return b"\0" in head and line_feeds >= _MIN_LINE_FEEDS and head.count(b"\r\n") == line_feeds


def _is_reencoded(head: bytes) -> bool:
    """Return whether binary data was mistakenly converted to UTF-16 or UTF-8 text.

    Such data is recognized by its NUL characters, which do not occur in real text.
    """
    if head.startswith((b"\xff\xfe", b"\xfe\xff")):
        return b"\0\0" in head
    try:
        text = head.decode("utf-8")
    except UnicodeDecodeError as error:
        if error.start < len(head) - 4:  # The last character may be truncated.
            return False
        text = head[: error.start].decode("utf-8")
    return "\0" in text and (not text.isascii() or head.startswith(_FIRST_PAGE_HEADER))


def _detect_database(head: bytes, size_bytes: int) -> FileKind | None:
    page_size = _page_size(head)
    if page_size is None:
        return None
    if size_bytes % _SECTOR_BYTES == TRAILER_BYTES:
        return FileKind(FileFormat.SNAPSHOT, "an etcd snapshot with a checksum", content=BackupContent.DATABASE)
    if size_bytes % page_size == 0:
        return FileKind(
            FileFormat.DATABASE,
            "an etcd database without a checksum, as found in a data directory",
            content=BackupContent.DATABASE,
        )
    return FileKind(
        FileFormat.TRUNCATED_DATABASE,
        f"a truncated etcd database ({size_bytes} bytes is not a valid size for a database or snapshot)",
        "Download or copy the file from its source again, and compare the file sizes.",
        content=BackupContent.DATABASE,
    )


def _page_size(head: bytes) -> int | None:
    """Return the page size of a bbolt database, or None if `head` contains no meta page.

    If the first meta page is damaged, the size is read from the second meta page, as bbolt does (db.go).
    """
    if head[_META_OFFSET : _META_OFFSET + 8] == _META_PREFIX and len(head) >= _META_OFFSET + 12:
        (page_size,) = struct.unpack_from("<I", head, _META_OFFSET + 8)
        return page_size if page_size in PAGE_SIZES else 4096
    for page_size in PAGE_SIZES:
        # Also match the page size field, because a tar archive has the database's first page at offset 512.
        if head[page_size + _META_OFFSET :][:12] == _META_PREFIX + struct.pack("<I", page_size):
            return page_size
    return None


_MAGIC_PATTERNS = (
    (rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18", FileKind(FileFormat.ZSTD, "compressed with zstd")),
    (rb"age-encryption\.org/v1\r?\n", FileKind(FileFormat.AGE, "encrypted with age")),
    (rb"\s*-----BEGIN AGE ENCRYPTED FILE-----", FileKind(FileFormat.AGE, "encrypted with age (ASCII armor)")),
    (rb"\x1f\x8b\x08", FileKind(FileFormat.GZIP, "compressed with gzip")),
    (rb"\xfd7zXZ\x00", FileKind(FileFormat.XZ, "compressed with xz")),
    (rb"BZh[1-9](1AY&SY|\x17rE8P\x90)", FileKind(FileFormat.BZIP2, "compressed with bzip2")),
    # LZW has no header. These are the codes for the first bytes of a database and of a delta snapshot.
    (rb"\x00\x01\x08\x1c\x28\x90|\x00\xb7\xec\x11\x51\x86", FileKind(FileFormat.LZW, "compressed with Go's LZW")),
    (rb"PK\x03\x04|PK\x05\x06", FileKind(FileFormat.ZIP, "a zip archive")),
    (rb".{257}ustar", FileKind(FileFormat.TAR, "a tar archive")),
    (
        rb"[0-9A-Fa-f]{1,8}(?:;chunk-signature=|\r\n(?:\0|\x1f\x8b|\x28\xb5\x2f\xfd))",
        _unusable(
            "an upload that still contains HTTP chunk markers",
            "The receiving server did not decode the chunked upload (aws-chunked or Transfer-Encoding: chunked). "
            "Upload the snapshot again with a different client, and compare the file sizes.",
            content=BackupContent.UNDECODABLE,
        ),
    ),
    (
        rb"\x04\x22\x4d\x18",
        _unusable(
            "compressed with lz4",
            hint("Decompress the file first:", ShellCommand("lz4 --decompress FILE OUTPUT")),
            content=BackupContent.UNSUPPORTED,
        ),
    ),
    (
        rb"\x1f\x9d",
        _unusable(
            "compressed with compress (LZW)",
            hint("Decompress the file first:", ShellCommand("uncompress -c FILE > NEW-FILE")),
            content=BackupContent.UNSUPPORTED,
        ),
    ),
    (
        rb"7z\xbc\xaf\x27\x1c",
        _unusable(
            "a 7-Zip archive",
            hint("Extract the archive first:", ShellCommand("7z x FILE")),
            content=BackupContent.UNSUPPORTED,
        ),
    ),
    (
        rb"-----BEGIN PGP MESSAGE-----|\x85[\x01-\x04].\x03|[\x84\xc1].\x03|[\x8c\xc3].[\x04-\x06][\x01-\x0d]",
        _unusable(
            "encrypted with OpenPGP",
            hint("Decrypt the file first:", ShellCommand("gpg --output NEW-FILE --decrypt FILE")),
            content=BackupContent.ENCRYPTED,
        ),
    ),
    (
        rb"Salted__",
        _unusable(
            "encrypted with openssl",
            hint(
                "Decrypt the file first. Add the cipher options that were used to encrypt it:",
                ShellCommand("openssl enc -d -in FILE -out NEW-FILE"),
            ),
            content=BackupContent.ENCRYPTED,
        ),
    ),
    (
        rb"SQLite format 3\x00",
        _unusable(
            "an SQLite database",
            hint(
                "A single k3s server stores its state in SQLite, which etcd-dr does not support. To migrate the "
                "server to etcd, run:",
                ShellCommand("k3s server --cluster-init"),
            ),
        ),
    ),
    (rb"\x7fELF", _unusable("an executable")),
    (rb"\x30\x82..[\x02\x30]", _unusable("a certificate or key in DER format")),
    (rb"(?:\x88.|\x89..|\xc2..?)\x04[\x00\x01]", _unusable("an OpenPGP signature")),
    # AppleDouble (._NAME), .DS_Store and Thumbs.db
    (rb"\0\x05\x16\x07|\0\0\0\x01Bud1|\xd0\xcf\x11\xe0", _unusable("a metadata file of macOS or Windows")),
    (rb"%PDF-|\x89PNG\r\n|\xff\xd8\xff[\xdb\xe0-\xef]|GIF8[79]a", _unusable("a document or an image")),
    (rb"!<arch>\ndebian-binary|\xed\xab\xee\xdb", _unusable("a software package")),
    (rb"PGDMP|REDIS\d{4}", _unusable("a backup of PostgreSQL or Redis")),
    (rb"b0VIM ", _unusable("a swap file of Vim")),
    (rb"LPKSHHRH", _unusable("a systemd journal")),
    # Every WAL starts with an 8-byte frame header, followed by a CRC record (wal/encoder.go).
    (
        rb".\x00\x00\x00\x00\x00\x00[\x00\x80-\x87]\x08\x04\x10",
        _unusable(
            "an etcd write-ahead log",
            "This file contains raft entries, not the database. Use member/snap/db from the same data directory.",
        ),
    ),
    (
        rb"\x08[\x80-\xff]{4}[\x01-\x0f]\x12",
        _unusable(
            "a raft snapshot",
            "This file contains the cluster membership, but no keys. Use the file member/snap/db from the same data "
            "directory.",
        ),
    ),
)
_ANY_MAGIC = re.compile(b"|".join(b"(%b)" % pattern for pattern, _ in _MAGIC_PATTERNS), re.DOTALL)


def _detect_magic(head: bytes) -> FileKind | None:
    if _ANY_MAGIC.match(head) is None:
        return None
    return next(kind for pattern, kind in _MAGIC_PATTERNS if re.match(pattern, head, re.DOTALL))


def _detect_zlib(head: bytes) -> FileKind | None:
    """Detect zlib data, which has no magic number, by validating its two-byte header (RFC 1950)."""
    if len(head) < 6 or head[0] != 0x78 or int.from_bytes(head[:2], "big") % 31 or head[1] & 0x20:
        return None
    return FileKind(FileFormat.ZLIB, "compressed with zlib")


DELTA_SNAPSHOT = _unusable(
    "a delta snapshot of etcd-backup-restore",
    "This file contains only the changes since a full snapshot. Give it its original name (Incr-FIRST-LAST-TIME), and "
    "specify the directory that has both.",
)
_TEXT_PATTERNS = (
    (
        r"(?i)<!doctype html|<html",
        _unusable(
            "a web page",
            "The download saved an error or login page instead of the snapshot. Read the page, then download the "
            "snapshot again.",
            content=BackupContent.FAILED_OUTPUT,
        ),
    ),
    (
        r"(<\?xml[^>]*>\s*)?<Error>",
        _unusable(
            "an error response from an object store",
            "The download failed and saved the error response. Read the response, then download the snapshot again.",
            content=BackupContent.FAILED_OUTPUT,
        ),
    ),
    (r"<\?xml", _unusable("an XML document", content=BackupContent.TEXT)),
    (r"\[?\s*\{\s*\"etcdEvent\"", DELTA_SNAPSHOT),
    (r"[{\[]", _unusable("a JSON document", content=BackupContent.TEXT)),
    (
        r"AAAAAAAAAAA|H4sI|KLUv|YWdlLW",
        _unusable(
            "base64-encoded, as in a Kubernetes Secret",
            hint("Decode the file first:", ShellCommand("base64 --decode FILE > NEW-FILE")),
            content=BackupContent.UNSUPPORTED,
        ),
    ),
    (r"-----BEGIN ", _unusable("a PEM file, such as a certificate or key")),
    (r"", _unusable("a text file", content=BackupContent.TEXT)),
)
_JOB_OUTPUT = (
    r"(?i)\b(?:error|fatal|panic|failed|cannot|unable to|denied|refused|not found|no such|no space left|timed out"
    r"|deadline exceeded|snapshot saved)\b"
)


def _detect_text(head: bytes) -> FileKind | None:
    sample = head[:512]
    try:
        text = sample.decode("utf-8")
    except UnicodeDecodeError as error:
        if error.start < len(sample) - 4:  # The last character may be truncated.
            return None
        text = sample[: error.start].decode("utf-8")
    if any(ord(character) < 32 and character not in "\t\n\r\f\b\x1b" for character in text):  # A log can have colors.
        return None
    stripped = text.lstrip("\ufeff \t\r\n")
    kind = next(kind for pattern, kind in _TEXT_PATTERNS if re.match(pattern, stripped))
    is_script = stripped.startswith("#!")
    if kind.content is BackupContent.TEXT and not is_script and (not stripped or re.search(_JOB_OUTPUT, stripped)):
        return replace(kind, content=BackupContent.FAILED_OUTPUT)
    return kind


@dataclass(frozen=True, slots=True)
class InspectedFile:
    """The format of a backup file and the result of examining the database in it.

    `layers` lists the file's encodings, such as compression and encryption, from outermost to innermost.
    """

    path: Path
    kind: FileKind
    layers: tuple[str, ...]
    plain_bytes: int
    examination: Examination
    warnings: tuple[PaddingWarning, ...] = ()

    @property
    def is_restorable(self) -> bool:
        """Whether `etcdutl snapshot restore` accepts the unpacked file."""
        return self.examination.is_intact and self.examination.trailer.present and not self.warnings
