"""Extracts the etcd database from a compressed, encrypted or archived backup, without modifying the backup.

- Each compression, encryption or archive layer is identified by its content and decoded to a temporary file (mode
  0600). A size limit protects against decompression bombs.
- An archive must contain either a single file, as k3s and RKE2 backups do, or several files of which exactly one is a
  database. Otherwise, the caller must select an entry. On request, the archive of a member's data directory also
  provides the WAL.
- The modification time in an archive or gzip header is also read, because it is more reliable than the date of a file
  that may have been copied.
"""

from __future__ import annotations

import os
import posixpath
import shlex
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import IO, Protocol

from etcd_dr import boltdb
from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE, ParsedBackupName, parse_backup_name
from etcd_dr.domain.database import Damage
from etcd_dr.domain.external_backups.candidates import find_candidates
from etcd_dr.domain.external_backups.file_kind import (
    HEAD_BYTES,
    TAIL_BYTES,
    BackupContent,
    FileFormat,
    FileKind,
    InspectedFile,
    detect_file_kind,
)
from etcd_dr.domain.external_backups.key_directory import BackupKeys
from etcd_dr.domain.external_backups.padding import check_padding
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.snapshots.manifest import NO_TRAILER, StageFacts
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.errors import FileUnreadable, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.workflows.external_backups.archives import (
    ARCHIVE_ERRORS,
    PackedFile,
    UnwrappedMember,
    byte_range_stage,
    is_member_database,
    kind_of,
    list_entries,
    may_be_backup,
    open_archive,
    read_entry,
    read_keys,
    select_entries,
)

MAX_LAYERS = 4
_MAX_ARCHIVE_FILES = 1000
MAX_PLAIN_BYTES = 64 << 30
"""The size limit for decoded data. It is far above 8 GiB, the largest quota that etcd recommends."""

_CHUNK_BYTES = 1 << 20
_MAX_LISTED_ENTRIES = 5


class UnwrapDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class _SeveralBackups(Exception):
    """The cause of the UnsupportedFormat for an archive with more than one backup."""

    def __init__(self, files: Sequence[ListedBackupFile]) -> None:
        self.files = files


def entries_to_choose_from(error: UnsupportedFormat) -> Sequence[ListedBackupFile]:
    """Return the files of an archive's backups, if `unwrap_file` has failed because there are several."""
    return error.__cause__.files if isinstance(error.__cause__, _SeveralBackups) else ()


@dataclass(frozen=True, slots=True)
class UnwrappedFile:
    """The database extracted from a backup file.

    Attributes:
        path: The extracted file, or the original if it was a plain database.
        changed_at: The earliest modification time of the file and its layers, in UTC.
        layers: The formats that wrap the database, outermost first.
        stages: The layers in manifest format.
        is_streamable: Whether all layers can be decoded in one pass.
        member: Set if the database belongs to a data directory. `path` may then have any content.
        keys: The control plane's keys, if the archive has them and the caller asked for the member.
    """

    path: Path
    changed_at: datetime
    size_bytes: int
    kind: FileKind
    layers: tuple[str, ...]
    name: ParsedBackupName
    stages: tuple[StageFacts, ...] = ()
    is_streamable: bool = True
    member: UnwrappedMember | None = None
    keys: BackupKeys | None = None


@contextmanager
def unwrap_file(
    path: Path,
    *,
    name: str,
    dependencies: UnwrapDependencies,
    limit_bytes: int = MAX_PLAIN_BYTES,
    with_member: bool = False,
    entry: str = "",
) -> Iterator[UnwrappedFile]:
    """Extract the etcd database from a backup file and yield it. `name` is the original file name or URL.

    If `with_member` is set and the file is the archive of a data directory, the result provides its WAL, and the
    database may be damaged or missing. `entry` restricts an archive to one file or directory.

    Raises UnsupportedFormat if the file does not contain a database. Raises SnapshotDamaged if a compression,
    encryption or archive layer is corrupt, or if the decoded data exceeds `limit_bytes`.
    """
    facts = parse_backup_name(name if "://" in name else os.path.abspath(name))  # noqa: PTH100 - a name, not a path
    unwrapper = _Unwrapper(name, dependencies, limit_bytes, with_member, entry)
    member = None
    layers = list[str]()
    stages: list[StageFacts] = []
    is_streamable = True
    with ExitStack() as stack:
        kind, size_bytes, changed_at = unwrapper.identify(path)
        while kind.is_layer and member is None:
            if len(layers) == MAX_LAYERS:
                raise UnsupportedFormat(
                    f"the file has more than {MAX_LAYERS} layers of compression, encryption or archiving: "
                    f"{', '.join(layers)}, …",
                    subject=name,
                    next_step="Extract the outer layers manually, and specify the resulting file.",
                )
            layers.append(kind.format.value)
            with stack.pop_all() as previous:  # removes the previous layer's file after this layer is decoded
                scratch = stack.enter_context(dependencies.scratch.create(expected_bytes=size_bytes))
                packed = unwrapper.decode_layer(path, kind, scratch)
                if (member := packed.member) is not None:
                    stack.push(previous.pop_all())  # The WAL is read from the archive.
                    member = replace(member, changed_at=min(changed_at, member.changed_at))
            if (
                packed.changed_at is not None and packed.changed_at >= FIRST_ETCD_RELEASE
            ):  # 1970 and 1980 mean "no date"
                changed_at = min(changed_at, packed.changed_at)
            stages.append(packed.stage or StageFacts(name=kind.format.value))
            is_streamable = is_streamable and packed.stage is not None
            facts = choose_name_facts(facts, parse_backup_name(packed.name))
            path = scratch.path
            kind, size_bytes, _ = unwrapper.identify(path)
        if unwrapper.entry:
            raise FileUnreadable(
                "the file is not an archive with this entry",
                subject=name,
                next_step="Specify only the path of the file.",
            )
        if not kind.is_database and member is None:
            raise unwrapper.not_a_database(facts, kind, layers)
        if kind.format is FileFormat.DATABASE:
            stages.append(StageFacts(name=NO_TRAILER))
        stages.reverse()
        yield UnwrappedFile(
            path,
            changed_at,
            size_bytes,
            kind,
            tuple(layers),
            facts,
            tuple(stages),
            is_streamable,
            member,
            unwrapper.keys,
        )


def choose_name_facts(outside: ParsedBackupName, inside: ParsedBackupName) -> ParsedBackupName:
    """Choose whether to use metadata from the archive's name or the inner file's name.

    The earlier timestamp wins, because a snapshot is taken before it is archived.
    """
    if inside.taken_at is None:
        return inside if outside == ParsedBackupName() else outside
    is_later = outside.taken_at is None or outside.is_approximate or outside.taken_at > inside.taken_at
    return inside if is_later else outside


def read_chunks(path: Path, *, name: str, context: Context) -> Iterator[bytes]:
    with _translate_read_errors(name, path), path.open("rb") as file:
        yield from context.track_chunks(_chunks(file))


def _chunks(file: IO[bytes]) -> Iterator[bytes]:
    while chunk := file.read(_CHUNK_BYTES):
        yield chunk


def _gzip_header(path: Path) -> PackedFile:
    """Return the original file name and modification time from a gzip header (RFC 1952, section 2.3)."""
    with path.open("rb") as file:
        head = file.read(300)
    has_name = head[3] & 0x0C == 0x08  # FNAME is set and FEXTRA is not
    mtime = int.from_bytes(head[4:8], "little")
    return PackedFile(
        head[10:].partition(b"\0")[0].decode("utf-8", "replace") if has_name else "",
        datetime.fromtimestamp(mtime, UTC),
    )


@contextmanager
def _translate_read_errors(name: str, path: Path) -> Iterator[None]:
    try:
        yield
    except IsADirectoryError as error:
        raise FileUnreadable(
            "the path is a directory",
            subject=name,
            next_step=hint(
                "Specify a file. To write the newest backup in the directory to a file, run:",
                ShellCommand(f"etcd-dr snapshot download {shlex.quote(str(path))} --to NEW-FILE"),
            ),
        ) from error
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the file: {error.strerror or error}",
            subject=name,
            next_step=hint(
                "Check that the file exists and is readable:",
                ShellCommand(f"ls -l {shlex.quote(str(path))}"),
                "To inspect a snapshot in the store instead, run:",
                ShellCommand("etcd-dr snapshot show ID"),
            ),
        ) from error


def _extract_hint(layer: FileFormat) -> str:
    return hint(
        "Extract the archive, then specify the database file or the data directory:",
        ShellCommand("unzip FILE" if layer is FileFormat.ZIP else "tar --extract --file FILE"),
    )


@dataclass(slots=True)
class _Unwrapper:
    """`entry` is reset after an archive has provided it."""

    name: str
    dependencies: UnwrapDependencies
    limit_bytes: int
    with_member: bool
    entry: str
    keys: BackupKeys | None = None

    def identify(self, path: Path) -> tuple[FileKind, int, datetime]:
        with _translate_read_errors(self.name, path):
            mode = path.stat().st_mode
            # Opening a pipe would block until a writer connects.
            if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
                raise FileUnreadable(
                    "the path is not a regular file",
                    subject=self.name,
                    next_step=hint("Save the data to a regular file first:", ShellCommand("cat PIPE > NEW-FILE")),
                )
        with _translate_read_errors(self.name, path), path.open("rb") as file:
            file_stat = os.fstat(file.fileno())
            head = file.read(HEAD_BYTES)
            file.seek(max(0, file_stat.st_size - TAIL_BYTES))
            kind = detect_file_kind(head=head, tail=file.read(TAIL_BYTES), size_bytes=file_stat.st_size)
            if kind.is_database and boltdb.padded_end(path) is not None:
                kind = FileKind(FileFormat.PADDED, "an etcd snapshot with trailing padding")
            return kind, file_stat.st_size, datetime.fromtimestamp(file_stat.st_mtime, UTC)

    def decode_layer(self, path: Path, kind: FileKind, scratch: ScratchFile) -> PackedFile:
        layer = kind.format
        if layer in (FileFormat.ZIP, FileFormat.TAR):
            return self._unpack(path, layer, scratch)
        if layer in (FileFormat.PADDED, FileFormat.FRAMED):
            data_end = boltdb.padded_end(path) if layer is FileFormat.PADDED else kind.end
            end = path.stat().st_size if data_end is None else data_end
            self._copy_range(path, kind.start, end, scratch)
            return PackedFile(stage=byte_range_stage(layer.value, kind.start, end - kind.start))
        with self.dependencies.context.phase(f"decoding {layer.value}", total_bytes=path.stat().st_size):
            self.dependencies.decoder.decode(
                read_chunks(path, name=self.name, context=self.dependencies.context),
                scratch.append,
                stages=(StageFacts(name=layer.value),),
                subject=self.name,
                limit_bytes=self.limit_bytes,
            )
        packed = _gzip_header(path) if layer is FileFormat.GZIP else PackedFile()
        return replace(packed, stage=StageFacts(name=layer.value))

    def _copy_range(self, path: Path, start: int, end: int, scratch: ScratchFile) -> None:
        offset = 0
        with self.dependencies.context.phase("removing extra bytes", total_bytes=path.stat().st_size):
            for chunk in read_chunks(path, name=self.name, context=self.dependencies.context):
                scratch.append(chunk[max(0, start - offset) : max(0, end - offset)])
                offset += len(chunk)

    def _unpack(self, path: Path, layer: FileFormat, scratch: ScratchFile) -> PackedFile:
        kind = f"{layer.value} archive"
        try:
            with _translate_read_errors(self.name, path), open_archive(path, layer) as all_files:
                files = self._narrow(all_files)
                member = self._choose_member(files, path, layer) if self.with_member else None
                packed = member or self._choose_entry(files, layer, total=len(all_files))
                if self.with_member:
                    self.keys = read_keys(all_files, near=packed) or self.keys
                if (file := packed.open()) is None:
                    raise UnsupportedFormat(
                        f"the {kind} "
                        f"{'is encrypted' if packed.is_encrypted else 'uses an unsupported compression method'}",
                        subject=self.name,
                        next_step=hint(
                            "Extract the archive with another program, then specify the database file:",
                            ShellCommand("7z x FILE"),
                        ),
                        context={"is_encrypted": True} if packed.is_encrypted else None,
                    )
                with self.dependencies.context.phase(f"decoding {layer.value}", total_bytes=packed.size_bytes), file:
                    # The reader stops at the declared size, and checks the CRC-32 of a zip entry.
                    for chunk in self.dependencies.context.track_chunks(_chunks(file)):
                        scratch.append(chunk)
        except ARCHIVE_ERRORS as error:
            raise SnapshotDamaged(
                f"the {kind} is corrupt: {error}",
                subject=self.name,
                next_step="Download or copy the file from its source again, and compare the file sizes.",
            ) from error
        return packed

    def _narrow(self, files: Sequence[PackedFile]) -> Sequence[PackedFile]:
        """Return the entries to consider. In a large archive, only those with the name of a backup are read."""
        if self.entry and (selected := select_entries(files, self.entry)):
            self.entry = ""
            files = selected
        return files if len(files) <= _MAX_ARCHIVE_FILES else list(filter(may_be_backup, files))

    def _choose_member(self, files: Sequence[PackedFile], path: Path, layer: FileFormat) -> PackedFile | None:
        """Return a member's database with its WAL, unless the archive has no member or also has another database."""
        # Imported here, so that `snapshot status FILE` does not load the WAL parser.
        from etcd_dr.workflows.wal_replay.member_log import (  # noqa: PLC0415
            MAX_WAL_FILE_BYTES,
            MemberLog,
            find_member_entries,
        )

        by_name = {entry.name: entry for entry in files}
        if len(files) > _MAX_ARCHIVE_FILES or (member := find_member_entries(by_name)) is None:
            return None
        # etcd keeps temporary databases next to its own, during a defragmentation or the transfer of a snapshot.
        snap_dir = posixpath.dirname(member.database) if member.database is not None else None
        others = (kind_of(entry) for entry in files if posixpath.dirname(entry.name) != snap_dir)
        if any(kind is not None and kind.is_database for kind in others):
            return None
        database = by_name[member.database] if member.database is not None else PackedFile(open=BytesIO)
        own_files = [database, *(by_name[name] for name in member.log.values())]
        self._check_size(sum(entry.size_bytes for entry in own_files))
        times = (entry.changed_at for entry in own_files if entry.changed_at and entry.changed_at >= FIRST_ETCD_RELEASE)
        changed_at = max(times, default=datetime.max.replace(tzinfo=UTC))

        log = MemberLog(
            list(member.log), lambda name: read_entry(path, layer, member.log[name], limit_bytes=MAX_WAL_FILE_BYTES)
        )
        return replace(database, member=UnwrappedMember(log, member.database is not None, changed_at))

    def _choose_entry(self, files: Sequence[PackedFile], layer: FileFormat, *, total: int) -> PackedFile:
        chosen = files
        if 1 < len(files) <= _MAX_ARCHIVE_FILES:
            kinds = [(entry, kind_of(entry)) for entry in files]
            # A member's destroyed database counts too. Otherwise, an older backup next to it would be used silently.
            databases = [
                entry for entry, kind in kinds if (kind is not None and kind.is_database) or is_member_database(entry)
            ]
            layers = [entry for entry, kind in kinds if kind is not None and kind.is_layer]
            chosen = databases or layers
            listed = list_entries([*chosen, *(entry for entry in files if entry.name.endswith(".wal"))])
            if len(backups := find_candidates(listed)) > 1:
                names = ", ".join(escape_unprintable(backup.name) for backup in backups[:_MAX_LISTED_ENTRIES])
                raise UnsupportedFormat(
                    f"the {layer.value} archive must contain exactly one etcd database, but it has {len(backups)} "
                    f"possible backups: {names}",
                    subject=self.name,
                    next_step=_extract_hint(layer),
                ) from _SeveralBackups(listed)
        if len(chosen) != 1:
            raise UnsupportedFormat(
                f"the {layer.value} archive contains {format_count(total, 'file')}, but must contain exactly one "
                "etcd database",
                subject=self.name,
                next_step=_extract_hint(layer),
            )
        self._check_size(chosen[0].size_bytes)
        return chosen[0]

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self.limit_bytes:
            raise SnapshotDamaged(
                f"the archive declares an extracted size of {size_bytes} bytes, which exceeds the limit of "
                f"{self.limit_bytes} bytes",
                subject=self.name,
                next_step="Do not trust this file. An etcd database is a few GB at most.",
                context={"limit_bytes": self.limit_bytes},
            )

    def not_a_database(self, facts: ParsedBackupName, kind: FileKind, layers: list[str]) -> UnsupportedFormat:
        inside = f" (inside {', '.join(layers)})" if layers else ""
        if facts.unusable_reason:
            return UnsupportedFormat(
                f"the file is {facts.unusable_reason}{inside}", subject=self.name, next_step=facts.advice
            )
        may_be_snapshot = kind.content in (
            BackupContent.ENCRYPTED,
            BackupContent.UNSUPPORTED,
            BackupContent.UNDECODABLE,
            BackupContent.BINARY,
        )
        problem = "cannot read the file as an etcd snapshot" if may_be_snapshot else "the file is not an etcd snapshot"
        return UnsupportedFormat(
            f"{problem}: it is {kind.description}{inside}",
            subject=self.name,
            next_step=kind.advice,
            context={"is_encrypted": True} if kind.is_encrypted else None,
        )


def inspect_file(
    path: Path,
    *,
    dependencies: UnwrapDependencies,
    limit_bytes: int = MAX_PLAIN_BYTES,
    with_hash_kv: bool = True,
    with_usage: bool | None = False,
    check_trailer: bool | None = True,
) -> InspectedFile:
    """Extract the etcd database from a backup file and examine it.

    Database corruption is reported in the result, but extraction errors propagate. `check_trailer` controls whether the
    trailing SHA-256 checksum is verified, a check that `etcdutl snapshot status` skips. If it is None, only small files
    are checked. `with_usage` is passed to `boltdb.examine`.
    """
    with unwrap_file(path, name=str(path), dependencies=dependencies, limit_bytes=limit_bytes) as plain:
        examination = boltdb.examine(
            plain.path,
            with_hash_kv=with_hash_kv,
            with_usage=with_usage,
            check_trailer=check_trailer,
            stop=dependencies.context.raise_if_cancelled,
        )
        if plain.kind.format is FileFormat.TRUNCATED_DATABASE:
            # A truncated file counts as damaged even if all pages are present and only the checksum is incomplete.
            truncation = Damage("file.cut", "end of file", f"the file is {plain.kind.description}")
            examination = replace(examination, findings=(*examination.findings, truncation))
        padding = check_padding(plain.stages, str(path)) if examination.is_intact else None
        return InspectedFile(
            path=path,
            kind=plain.kind,
            layers=plain.layers,
            plain_bytes=plain.size_bytes,
            examination=examination,
            warnings=() if padding is None else (padding,),
        )
