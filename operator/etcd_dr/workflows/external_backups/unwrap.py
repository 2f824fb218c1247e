"""Removes the compression, the encryption and any extra bytes from a backup file, without modifying the file.

- Each layer is identified by its content and decoded to a temporary file (mode 0600). A size limit protects against
  decompression bombs.
- An archive is not a layer of one backup, but a location that `resolve` searches.
- The modification time in a gzip header is also read, because it is more reliable than the date of a file that may have
  been copied.
"""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE, ParsedBackupName, parse_backup_name
from etcd_dr.domain.external_backups.file_kind import (
    HEAD_BYTES,
    TAIL_BYTES,
    BackupContent,
    FileFormat,
    FileKind,
    detect_file_kind,
)
from etcd_dr.domain.snapshots.manifest import NO_TRAILER, StageFacts
from etcd_dr.errors import FileUnreadable, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.workflows.external_backups.sources import BackupSource, MemberData, Wrapping

MAX_LAYERS = 4
MAX_PLAIN_BYTES = 64 << 30
"""The size limit for decoded data. It is far above 8 GiB, the largest quota that etcd recommends."""

_CHUNK_BYTES = 1 << 20
_MISSING = FileKind(FileFormat.EMPTY, "missing")


class UnwrapDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class UnwrappedFile:
    """The database of a backup.

    Attributes:
        path: The extracted file, or the original if it was a plain database.
        changed_at: The earliest modification time of the file and its layers, in UTC.
        layers: The formats that wrap the database, outermost first.
        stages: The layers in manifest format.
        is_streamable: Whether all layers can be decoded in one pass.
        member: Set if the database belongs to a data directory. `path` may then have any content.
    """

    path: Path
    changed_at: datetime
    size_bytes: int
    kind: FileKind
    layers: tuple[str, ...]
    name: ParsedBackupName
    stages: tuple[StageFacts, ...] = ()
    is_streamable: bool = True
    member: MemberData | None = None


@contextmanager
def remove_layers(
    opener: AbstractContextManager[BackupSource], *, dependencies: UnwrapDependencies, limit_bytes: int
) -> Iterator[tuple[BackupSource, FileKind]]:
    """Open a file, decode it until it is a database, an archive or an unusable file, and yield it with its format.

    Raises SnapshotDamaged if a layer is corrupt, or if the decoded data exceeds `limit_bytes`.
    """
    with ExitStack() as stack:
        source = _with_file_facts(stack.enter_context(opener))
        outer_layers = len(source.wrapping.layers)
        while (kind := _identify(source)).is_layer and not kind.is_archive:
            if len(layers := source.wrapping.layers[outer_layers:]) == MAX_LAYERS:
                raise UnsupportedFormat(
                    f"the file has more than {MAX_LAYERS} layers of compression or encryption: {', '.join(layers)}, …",
                    subject=source.name,
                    next_step="Extract the outer layers manually, and specify the resulting file.",
                )
            with stack.pop_all():  # Removes the previous layer's file after this layer is decoded.
                scratch = stack.enter_context(dependencies.scratch.create(expected_bytes=source.path.stat().st_size))
                wrapping = _decode_layer(source, kind, scratch, dependencies, limit_bytes)
            source = replace(source, path=scratch.path, wrapping=wrapping)
        yield source, kind


def describe_database(source: BackupSource) -> UnwrappedFile:
    """Describe a file whose layers were removed. Raises UnsupportedFormat unless it is a database or a member's."""
    is_missing = source.member is not None and not source.member.has_database
    kind = _MISSING if is_missing else _identify(source)
    wrapping = source.wrapping
    facts = wrapping.name or parse_source_name(source.name)
    if not kind.is_database and source.member is None:
        raise _not_a_database(source.name, facts, kind, wrapping.layers)
    trailer = (StageFacts(name=NO_TRAILER),) if kind.format is FileFormat.DATABASE else ()
    return UnwrappedFile(
        path=source.path,
        changed_at=wrapping.changed_at or _modified_at(source),
        size_bytes=0 if is_missing else source.path.stat().st_size,
        kind=kind,
        layers=wrapping.layers,
        name=facts,
        stages=(*trailer, *reversed(wrapping.stages)),
        is_streamable=wrapping.is_streamable,
        member=source.member,
    )


def add_layer(
    wrapping: Wrapping,
    layer: FileFormat,
    stage: StageFacts | None,
    *,
    name: str = "",
    changed_at: datetime | None = None,
) -> Wrapping:
    """Record a removed layer, with the name and the time that it gives to its content.

    `stage` is None if the layer cannot be decoded from a stream.
    """
    times = [time for time in (wrapping.changed_at, changed_at) if time is not None]
    return Wrapping(
        layers=(*wrapping.layers, layer.value),
        stages=(*wrapping.stages, stage or StageFacts(name=layer.value)),
        is_streamable=wrapping.is_streamable and stage is not None,
        changed_at=min(times, default=None),
        name=choose_name_facts(wrapping.name or ParsedBackupName(), parse_backup_name(name)),
    )


def byte_range_stage(layer: str, start: int, size_bytes: int, **parameters: str) -> StageFacts:
    return StageFacts(name=layer, parameters={"start": start, "bytes": size_bytes, **parameters})


def _with_file_facts(source: BackupSource) -> BackupSource:
    wrapping = source.wrapping
    changed_at = wrapping.changed_at or _modified_at(source)
    facts = wrapping.name or parse_source_name(source.name)
    return replace(source, wrapping=replace(wrapping, changed_at=changed_at, name=facts))


def _modified_at(source: BackupSource) -> datetime:
    with _translate_read_errors(source.name, source.path):
        return datetime.fromtimestamp(source.path.stat().st_mtime, UTC)


def parse_source_name(name: str) -> ParsedBackupName:
    return parse_backup_name(name if "://" in name else os.path.abspath(name))  # noqa: PTH100 - a name, not a path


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
        yield from context.track_chunks(iter(partial(file.read, _CHUNK_BYTES), b""))


def _identify(source: BackupSource) -> FileKind:
    path = source.path
    with _translate_read_errors(source.name, path):
        mode = path.stat().st_mode
        # Opening a pipe would block until a writer connects.
        if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            raise FileUnreadable(
                "the path is not a regular file",
                subject=source.name,
                next_step=hint("Save the data to a regular file first:", ShellCommand("cat PIPE > NEW-FILE")),
            )
        with path.open("rb") as file:
            size_bytes = os.fstat(file.fileno()).st_size
            head = file.read(HEAD_BYTES)
            file.seek(max(0, size_bytes - TAIL_BYTES))
            kind = detect_file_kind(head=head, tail=file.read(TAIL_BYTES), size_bytes=size_bytes)
        if kind.is_database and boltdb.padded_end(path) is not None:
            return FileKind(FileFormat.PADDED, "an etcd snapshot with trailing padding")
    return kind


def _decode_layer(
    source: BackupSource, kind: FileKind, scratch: ScratchFile, dependencies: UnwrapDependencies, limit_bytes: int
) -> Wrapping:
    layer = kind.format
    path = source.path
    context = dependencies.context
    size_bytes = path.stat().st_size
    chunks = read_chunks(path, name=source.name, context=context)
    if layer in (FileFormat.PADDED, FileFormat.FRAMED):
        data_end = boltdb.padded_end(path) if layer is FileFormat.PADDED else kind.end
        end = size_bytes if data_end is None else data_end
        offset = 0
        with context.phase("removing extra bytes", total_bytes=size_bytes):
            for chunk in chunks:
                scratch.append(chunk[max(0, kind.start - offset) : max(0, end - offset)])
                offset += len(chunk)
        return add_layer(source.wrapping, layer, byte_range_stage(layer.value, kind.start, end - kind.start))
    stage = StageFacts(name=layer.value)
    with context.phase(f"decoding {layer.value}", total_bytes=size_bytes):
        dependencies.decoder.decode(
            chunks, scratch.append, stages=(stage,), subject=source.name, limit_bytes=limit_bytes
        )
    name, changed_at = _read_gzip_header(path) if layer is FileFormat.GZIP else ("", None)
    return add_layer(source.wrapping, layer, stage, name=name, changed_at=changed_at)


def _read_gzip_header(path: Path) -> tuple[str, datetime | None]:
    """Return the original file name and modification time (RFC 1952, section 2.3). 1970 means "no date"."""
    with path.open("rb") as file:
        head = file.read(300)
    has_name = head[3] & 0x0C == 0x08  # FNAME is set and FEXTRA is not
    name = head[10:].partition(b"\0")[0].decode("utf-8", "replace") if has_name else ""
    changed_at = datetime.fromtimestamp(int.from_bytes(head[4:8], "little"), UTC)
    return name, changed_at if changed_at >= FIRST_ETCD_RELEASE else None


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


def _not_a_database(name: str, facts: ParsedBackupName, kind: FileKind, layers: Sequence[str]) -> UnsupportedFormat:
    inside = f" (inside {', '.join(layers)})" if layers else ""
    if facts.unusable_reason:
        return UnsupportedFormat(f"the file is {facts.unusable_reason}{inside}", subject=name, next_step=facts.advice)
    may_be_snapshot = kind.content in (
        BackupContent.ENCRYPTED,
        BackupContent.UNSUPPORTED,
        BackupContent.UNDECODABLE,
        BackupContent.BINARY,
    )
    problem = "cannot read the file as an etcd snapshot" if may_be_snapshot else "the file is not an etcd snapshot"
    return UnsupportedFormat(
        f"{problem}: it is {kind.description}{inside}",
        subject=name,
        next_step=kind.advice,
        context={"is_encrypted": True} if kind.is_encrypted else None,
    )
