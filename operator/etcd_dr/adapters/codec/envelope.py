"""Compress snapshots with zstd and encrypt them with age, in a single streaming pass.

The standard `zstd` and `age` programs can decode the output (docs/decisions.md, 5).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import zstandard

from etcd_dr.adapters.codec import age
from etcd_dr.adapters.codec.age import (
    AgeIdentity,
    AgeProgram,
    AgeRecipient,
    format_recipients,
)
from etcd_dr.adapters.codec.unpacking import UNPACKABLE_STAGES, RangeExtractor, Unpacker, make_unpacker
from etcd_dr.domain.snapshots.manifest import NO_TRAILER, StageFacts
from etcd_dr.errors import IdentityMissing, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Write

_CHUNK_BYTES = 1 << 20  # call overhead becomes measurable below about 64 KiB


class EnvelopeEncoder:
    """Compresses and encrypts a stream.

    Compression is disabled if `zstd_level` is None, and encryption is disabled if there are no recipients. With
    `threads=0`, compression runs in the calling thread. Each worker thread uses a few MiB.
    """

    def __init__(
        self,
        *,
        zstd_level: int | None = 1,
        threads: int = 0,
        recipients: Iterable[AgeRecipient] = (),
        tools: Iterable[Path] = (),
    ) -> None:
        self._zstd_level = zstd_level
        self._threads = threads
        self._recipients = tuple(recipients)
        self._program = AgeProgram(tuple(tools))

    def check_tools(self) -> None:
        if age.needs_program(self._recipients):
            self._program.check_recipients([recipient.text for recipient in self._recipients])

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        stages = []
        if self._zstd_level is not None:
            stages.append(StageFacts(name="zstd", parameters={"level": self._zstd_level}))
        if self._recipients:
            texts = tuple(recipient.text for recipient in self._recipients)
            stages.append(StageFacts(name="age", parameters={"recipients": texts}))
        return tuple(stages)

    def encode(self, chunks: Iterator[bytes], write: Write) -> None:
        pieces = chunks if self._zstd_level is None else _compress(chunks, self._zstd_level, self._threads)
        if self._recipients:
            age.encrypt(pieces, write, recipients=self._recipients, program=self._program)
            return
        for piece in pieces:
            write(piece)


def _compress(chunks: Iterator[bytes], level: int, threads: int) -> Iterator[bytes]:
    compressor = zstandard.ZstdCompressor(level=level, threads=threads, write_checksum=True)
    chunker: Any = compressor.chunker(chunk_size=_CHUNK_BYTES)
    for chunk in chunks:
        yield from chunker.compress(chunk)
    yield from chunker.finish()


class EnvelopeDecoder:
    """Decrypts and decompresses snapshots written by `EnvelopeEncoder` or by other backup tools."""

    def __init__(self, identities: Iterable[AgeIdentity] = (), *, tools: Iterable[Path] = ()) -> None:
        self._identities = tuple(identities)
        self._program = AgeProgram(tuple(tools))

    @property
    def has_identities(self) -> bool:
        return bool(self._identities)

    def file_key(self, head: bytes, *, subject: str) -> bytes:
        from etcd_dr.adapters.codec.file_key import unwrap  # noqa: PLC0415 - loads cryptography

        return unwrap(head, self._identities, subject=subject)

    def decompress(self, chunks: Iterator[bytes], *, stage: StageFacts, subject: str) -> Iterator[bytes]:
        return _unpack(chunks, make_unpacker(stage, subject))

    def decode(
        self,
        chunks: Iterator[bytes],
        write: Write,
        *,
        stages: tuple[StageFacts, ...],
        subject: str,
        limit_bytes: int,
    ) -> None:
        lacks_trailer = bool(stages) and stages[0].name == NO_TRAILER
        outer_stages, encryption, inner_stages = _split_stages(stages[1:] if lacks_trailer else stages, subject=subject)
        encrypted_to = _recipients(encryption) if encryption is not None else ()
        if encryption is not None and not self._identities:
            target = format_recipients(encrypted_to)
            raise IdentityMissing(
                f"the file is encrypted to {target}, but no age identity (private key) is configured",
                subject=subject,
                next_step=hint(
                    "Use --identity FILE or encryption.identity_files to specify the identity file for one of the "
                    "file's recipients.",
                    "If the key is lost, see `etcd-dr docs recover-from-a-lost-key`.",
                ),
                context={"encrypted_to": target},
            )
        sink = _DecodedOutput(write, limit_bytes=limit_bytes, subject=subject, adds_trailer=lacks_trailer)
        unpackers = [make_unpacker(stage, subject) for stage in inner_stages]
        for stage in outer_stages:
            chunks = _unpack(chunks, make_unpacker(stage, subject))
        feed: Write = sink.feed
        for layer in reversed(unpackers):
            feed = _pipe_to(layer, feed)
        if encryption is None:
            for chunk in chunks:
                feed(chunk)
        else:
            age.decrypt(
                chunks,
                feed,
                identities=self._identities,
                program=self._program,
                encrypted_to=encrypted_to,
                subject=subject,
            )
        for layer in unpackers:
            layer.finish()
        sink.finish()


class _DecodedOutput:
    """Buffers decoded data, enforces a size limit and optionally appends etcd's SHA-256 trailer."""

    def __init__(self, write: Write, *, limit_bytes: int, subject: str, adds_trailer: bool = False) -> None:
        self._write = write
        self._sha256 = hashlib.sha256() if adds_trailer else None
        self._limit_bytes = limit_bytes
        self._subject = subject
        self._total_bytes = 0
        self._pending: list[bytes] = []
        self._pending_bytes = 0

    def feed(self, data: bytes) -> None:
        self._total_bytes += len(data)
        if self._total_bytes > self._limit_bytes:
            raise SnapshotDamaged(
                f"the decoded data exceeds the {self._limit_bytes}-byte limit",
                subject=self._subject,
                next_step=hint(
                    "If the file came from an external source, do not trust it. If it is your own snapshot, choose "
                    "another one:",
                    ShellCommand("etcd-dr snapshot list"),
                ),
                context={"limit_bytes": self._limit_bytes},
            )
        if self._sha256 is not None:
            self._sha256.update(data)
        self._pending.append(data)
        self._pending_bytes += len(data)
        if self._pending_bytes >= _CHUNK_BYTES:
            self._flush()

    def finish(self) -> None:
        if self._sha256 is not None:
            trailer = self._sha256.digest()
            self._sha256 = None
            self.feed(trailer)
        self._flush()

    def _flush(self) -> None:
        if self._pending:
            piece = b"".join(self._pending)
            self._pending.clear()
            self._pending_bytes = 0
            self._write(piece)


def _split_stages(
    stages: tuple[StageFacts, ...], *, subject: str
) -> tuple[tuple[StageFacts, ...], StageFacts | None, tuple[StageFacts, ...]]:
    """Split the encoding stages of a file at the age encryption stage.

    Returns the stages to decode before decryption, the age stage, and the remaining stages, in decoding order. The age
    stage is None if the file is not encrypted.
    """
    decode_order = tuple(reversed(stages))
    for stage in decode_order:
        if stage.name != "age" and stage.name not in UNPACKABLE_STAGES:
            raise UnsupportedFormat(
                f"the file uses the encoding {stage.name[:40]!r}, which this version of etcd-dr does not support",
                subject=subject,
                next_step=hint(
                    "The file was written by a newer version of etcd-dr. Upgrade to that version or later. To show "
                    "the installed version, run:",
                    ShellCommand("etcd-dr version"),
                ),
            )
    age_indexes = [index for index, stage in enumerate(decode_order) if stage.name == "age"]
    if len(age_indexes) > 1:
        raise UnsupportedFormat(
            "the file has multiple layers of encryption, which is not supported",
            subject=subject,
            next_step=hint(
                "Decrypt the outer layers manually:",
                ShellCommand("age --decrypt --identity KEY-FILE --output NEW-FILE ENCRYPTED-FILE"),
            ),
        )
    if not age_indexes:
        return (), None, decode_order
    index = age_indexes[0]
    return decode_order[:index], decode_order[index], decode_order[index + 1 :]


def _unpack(chunks: Iterator[bytes], layer: Unpacker | RangeExtractor) -> Iterator[bytes]:
    for chunk in chunks:
        yield from layer.feed(chunk)
    layer.finish()


def _pipe_to(layer: Unpacker | RangeExtractor, write: Write) -> Write:
    def feed(data: bytes) -> None:
        for piece in layer.feed(data):
            write(piece)

    return feed


def _recipients(encryption: StageFacts) -> tuple[str, ...]:
    recipients = encryption.parameters.get("recipients", ())
    return recipients if isinstance(recipients, tuple) else (str(recipients),)
