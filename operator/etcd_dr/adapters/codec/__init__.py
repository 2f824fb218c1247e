"""The envelope around a snapshot as zstd and age have it: the stock `zstd` and `age` programs can undo everything here.

- Compressed first, then encrypted, in one pass; decoding undoes whatever the stages say, in reverse order.
- A database that never had etcd's trailer gets one at the end: the stage `no-trailer` says so.
- `age` is the one place that calls pyrage; keys that pyrage does not know are for the stock `age`.
- The libraries are imported where they are used, so that a command that opens nothing does not wait for them.

Why this envelope: docs/decisions.md, 5.

zstd and the formats of other tools are unpacked piece by piece, with memory that a hostile file cannot blow up:
- A few bytes of any of these formats may stand for very many. Where the library can bound one answer it is told to;
  zstandard cannot, so it is fed 4 KiB at a time: at most 128 MiB come back (32 KiB of zeros are 1 GiB in zstd).
- Several frames, members or streams behind one another are one file, as their own tools see it.
- The end must be an end: a cut file and one with other bytes behind it raise SnapshotDamaged.
- An archive has its list of files at its end, and a stream cannot wait for it. So whoever looked into it once says
  where the file lies, in the parameters of the stage (`Part`).
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from etcd_dr.adapters.codec import age
from etcd_dr.adapters.codec.age import (
    AgeIdentity,
    AgeProgram,
    AgeRecipient,
    broken_envelope,
    parse_recipients,
    read_identity_files,
    read_recipients_files,
    recipients_text,
)
from etcd_dr.domain.snapshots.manifest import NO_TRAILER, StageFacts
from etcd_dr.domain.text import count
from etcd_dr.errors import EtcdDrError, IdentityMissing, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import Write

__all__ = [
    "AgeIdentity",
    "AgeRecipient",
    "EnvelopeDecoder",
    "EnvelopeEncoder",
    "parse_recipients",
    "read_identity_files",
    "read_recipients_files",
]


_ZSTD_SLICE_BYTES = 4096
_ANSWER_BYTES = 1 << 20
_ZSTD_WINDOW_BYTES = 128 << 20  # what the stock program decodes without --long as well
_XZ_MEMORY_BYTES = 256 << 20
_ZLIB_FORMS = {"gzip": 31, "zlib": 15, "deflate": -15}
"""What zlib's `wbits` says of each."""
_AROUND = frozenset({"zip", "tar", "padded", "framed"})
UNPACKED = _AROUND | {"zstd", "gzip", "zlib", "bzip2", "xz"}
"""The names of the stages that `unpacker` undoes."""
_PIECE_BYTES = 1 << 20  # measured: below some 64 KiB the calls between Python and the libraries begin to show


class Unpacker:
    """One layer being undone, with an object of the standard library's: they all bound what one call returns.

    `feed` and `finish` raise SnapshotDamaged or UnsupportedFormat.
    """

    def __init__(self, subject: str, name: str, make: Callable[[], Any], errors: tuple[type[Exception], ...]) -> None:
        self._subject = subject
        self._name = name
        self._make = make
        self._errors = errors
        self._current = make()
        self._is_between = False  # a whole member has ended and nothing followed yet
        self._members = 0

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        if self._is_between and self._members:
            data = self._without_padding(data)
        while data:
            if self._is_between:
                self._current = self._make()
                self._is_between = False
            yield from self._drain(data)
            if not self._current.eof:
                return
            self._is_between = True
            self._members += 1
            data = self._without_padding(self._current.unused_data)

    def _without_padding(self, data: bytes | memoryview) -> bytes | memoryview:
        """Return what follows the end without what tapes, `dd` and editors fill up with; no member begins so."""
        return bytes(data).lstrip(b"\0\t\n\r\x1a ")

    def finish(self) -> None:
        if not self._is_between:
            raise broken_envelope(self._subject, self._name, "unexpected end of file")

    def _drain(self, data: bytes | memoryview) -> Iterator[bytes]:
        """Yield everything that `data` stands for up to the end of the member."""
        while True:
            plain = self._decompress(data, _ANSWER_BYTES)
            if plain:
                yield plain
            data = getattr(self._current, "unconsumed_tail", b"")
            if self._current.eof or not self._has_more(plain):
                return

    def _decompress(self, *arguments: object) -> bytes:
        try:
            plain: bytes = self._current.decompress(*arguments)
        except self._errors as error:
            raise self._translated(error) from error
        return plain

    def _has_more(self, plain: bytes) -> bool:
        """Tell whether the last data stand for more: bz2 and lzma keep them, zlib hands back what it did not see."""
        if hasattr(self._current, "needs_input"):
            return not self._current.needs_input
        return bool(self._current.unconsumed_tail) or len(plain) == _ANSWER_BYTES

    def _translated(self, error: Exception) -> EtcdDrError:
        return broken_envelope(
            self._subject, self._name, "unexpected data after the end of the stream" if self._members else error
        )


class ZstdUnpacker(Unpacker):
    """zstandard cannot bound its answers, so it gets small slices."""

    def __init__(self, subject: str) -> None:
        import zstandard  # noqa: PLC0415 - heavy, see the package

        library: Any = zstandard.ZstdDecompressor(max_window_size=_ZSTD_WINDOW_BYTES)
        super().__init__(subject, "zstd", library.decompressobj, (zstandard.ZstdError,))

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        view = memoryview(data)
        for start in range(0, len(view), _ZSTD_SLICE_BYTES):
            piece: bytes | memoryview = view[start : start + _ZSTD_SLICE_BYTES]
            if not self._is_between:  # nearly always: the calls below would take as long as the library
                if plain := self._decompress(piece):
                    yield plain
                if not self._current.eof:
                    continue
                self._is_between = True
                self._members += 1
                piece = self._without_padding(self._current.unused_data)
            yield from super().feed(piece)

    def _drain(self, data: bytes | memoryview) -> Iterator[bytes]:
        plain = self._decompress(data)
        if plain:
            yield plain

    def _translated(self, error: Exception) -> EtcdDrError:
        words = str(error).removeprefix("zstd decompressor error: ")
        if "Unknown frame descriptor" in words and self._members:
            return super()._translated(error)
        if "too much memory" in words:
            return UnsupportedFormat(
                f"cannot decompress the file: its zstd window is larger than {_ZSTD_WINDOW_BYTES >> 20} MiB",
                subject=self._subject,
                next_step=hint(
                    "Decompress the file with zstd first:", ShellCommand("zstd --decompress --long=31 FILE")
                ),
            )
        if "Dictionary mismatch" in words:
            return UnsupportedFormat(
                "cannot decompress the file: it was compressed with a zstd dictionary",
                subject=self._subject,
                next_step=hint(
                    "Decompress the file with zstd first:", ShellCommand("zstd --decompress -D DICTIONARY FILE")
                ),
            )
        return broken_envelope(self._subject, "zstd", words)


def _library_for(name: str) -> tuple[Callable[[], Any], tuple[type[Exception], ...]]:
    """Return what makes an object that unpacks this format, and what such an object raises."""
    if name == "bzip2":
        import bz2  # noqa: PLC0415 - rare

        return bz2.BZ2Decompressor, (OSError, ValueError)
    if name == "xz":
        import lzma  # noqa: PLC0415 - rare

        return partial(lzma.LZMADecompressor, lzma.FORMAT_XZ, memlimit=_XZ_MEMORY_BYTES), (lzma.LZMAError,)
    return partial(zlib.decompressobj, wbits=_ZLIB_FORMS[name]), (zlib.error,)


class Part:
    """Takes one file out of what stands around it: `start` and `bytes` of the stage say where it
    lies, `method` how zip packed it."""

    def __init__(self, subject: str, stage: StageFacts) -> None:
        said = stage.parameters
        start = said.get("start")
        size = said.get("bytes")
        if not isinstance(start, int) or not isinstance(size, int) or min(start, size) < 0:
            raise broken_envelope(subject, stage.name, "the offset or size of the snapshot is missing or invalid")
        self._subject = subject
        self._name = stage.name
        self._before = start
        self._left = size
        self._inflate: Unpacker | None = None
        if said.get("method") == "deflate":
            self._inflate = Unpacker(subject, stage.name, *_library_for("deflate"))

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        view = memoryview(data)[self._before :]
        self._before = max(0, self._before - len(data))
        piece = view[: self._left]
        self._left -= len(piece)
        if not piece:
            return
        if self._inflate is None:
            yield bytes(piece)
        else:
            yield from self._inflate.feed(piece)

    def finish(self) -> None:
        if self._left:
            raise broken_envelope(
                self._subject, self._name, f"unexpected end of file ({count(self._left, 'byte')} missing)"
            )
        if self._inflate is not None:
            self._inflate.finish()


def unpacker(stage: StageFacts, subject: str) -> Unpacker | Part:
    """Return what undoes a stage, by its name. `subject` is for errors. Raises SnapshotDamaged where
    its parameters are no such."""
    if stage.name in _AROUND:
        return Part(subject, stage)
    return ZstdUnpacker(subject) if stage.name == "zstd" else Unpacker(subject, stage.name, *_library_for(stage.name))


class EnvelopeEncoder:
    """Compresses and encrypts, and says so in `stages`.

    `zstd_level` None stores uncompressed; `threads` 0 compresses in the calling thread, n > 0 beside it, with some
    MiB of memory each. Without recipients nothing is encrypted. Every zstd frame carries a checksum of its content.
    `tools` are directories with the stock `age` and its plug-ins, which are looked at before PATH.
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

    def try_out(self) -> None:
        """Find out now whether the programs that the recipients need are there. Raises ToolMissing, ToolFailed."""
        if age.needs_program(self._recipients):
            self._program.try_out([recipient.text for recipient in self._recipients])

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        found = []
        if self._zstd_level is not None:
            found.append(StageFacts(name="zstd", parameters={"level": self._zstd_level}))
        if self._recipients:
            texts = tuple(recipient.text for recipient in self._recipients)
            found.append(StageFacts(name="age", parameters={"recipients": texts}))
        return tuple(found)

    def encode(self, chunks: Iterator[bytes], write: Write) -> None:
        pieces = chunks if self._zstd_level is None else _compress(chunks, self._zstd_level, self._threads)
        if self._recipients:
            age.encrypt(pieces, write, recipients=self._recipients, program=self._program)
            return
        for piece in pieces:
            write(piece)


def _compress(chunks: Iterator[bytes], level: int, threads: int) -> Iterator[bytes]:
    import zstandard  # noqa: PLC0415 - heavy, see the package

    compressor = zstandard.ZstdCompressor(level=level, threads=threads, write_checksum=True)
    chunker: Any = compressor.chunker(chunk_size=_PIECE_BYTES)
    for chunk in chunks:
        yield from chunker.compress(chunk)
    yield from chunker.finish()


class EnvelopeDecoder:
    """Opens what `EnvelopeEncoder` made, and single layers of what other tools made. `tools`: as there."""

    def __init__(self, identities: Iterable[AgeIdentity] = (), *, tools: Iterable[Path] = ()) -> None:
        self._identities = tuple(identities)
        self._program = AgeProgram(tuple(tools))

    @property
    def has_identities(self) -> bool:
        return bool(self._identities)

    def file_key(self, head: bytes, *, subject: str) -> bytes:
        from etcd_dr.adapters.codec.file_key import unwrap  # noqa: PLC0415 - heavy, see the package

        return unwrap(head, self._identities, subject=subject)

    def decompress(self, chunks: Iterator[bytes], *, stage: StageFacts, subject: str) -> Iterator[bytes]:
        return _unpacked(chunks, unpacker(stage, subject))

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
        outside, encryption, inside = _split(stages[1:] if lacks_trailer else stages, subject=subject)
        encrypted_to = _recipients(encryption) if encryption is not None else ()
        if encryption is not None and not self._identities:
            target = recipients_text(encrypted_to)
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
        sink = _Sink(write, limit_bytes=limit_bytes, subject=subject, adds_trailer=lacks_trailer)
        unpackers = [unpacker(stage, subject) for stage in inside]
        for stage in outside:
            chunks = _unpacked(chunks, unpacker(stage, subject))
        feed: Write = sink.feed
        for each in reversed(unpackers):
            feed = _then(each, feed)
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
        for each in unpackers:
            each.finish()
        sink.finish()


class _Sink:
    """The end of the pipe: gathers small pieces and refuses to pass on more than the limit. `adds_trailer`: the SHA-256
    of all of them follows, as etcd sends it."""

    def __init__(self, write: Write, *, limit_bytes: int, subject: str, adds_trailer: bool = False) -> None:
        self._write = write
        self._sha256 = hashlib.sha256() if adds_trailer else None
        self._limit_bytes = limit_bytes
        self._subject = subject
        self._seen_bytes = 0
        self._pending: list[bytes] = []
        self._pending_bytes = 0

    def feed(self, data: bytes) -> None:
        self._seen_bytes += len(data)
        if self._seen_bytes > self._limit_bytes:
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
        if self._pending_bytes >= _PIECE_BYTES:
            self._pass_on()

    def finish(self) -> None:
        if self._sha256 is not None:
            trailer = self._sha256.digest()
            self._sha256 = None
            self.feed(trailer)
        self._pass_on()

    def _pass_on(self) -> None:
        if self._pending:
            piece = b"".join(self._pending)
            self._pending.clear()
            self._pending_bytes = 0
            self._write(piece)


def _split(
    stages: tuple[StageFacts, ...], *, subject: str
) -> tuple[tuple[StageFacts, ...], StageFacts | None, tuple[StageFacts, ...]]:
    """Return the stages around encryption in the order in which they are undone: outside, age, inside."""
    undone = tuple(reversed(stages))
    for stage in undone:
        if stage.name != "age" and stage.name not in UNPACKED:
            raise UnsupportedFormat(
                f"the file uses the encoding {stage.name[:40]!r}, which this version of etcd-dr does not support",
                subject=subject,
                next_step=hint(
                    "The file was written by a newer version of etcd-dr. Upgrade to that version or later. To show "
                    "the installed version, run:",
                    ShellCommand("etcd-dr version"),
                ),
            )
    places = [place for place, stage in enumerate(undone) if stage.name == "age"]
    if len(places) > 1:
        raise UnsupportedFormat(
            "the file has multiple layers of encryption, which is not supported",
            subject=subject,
            next_step=hint(
                "Decrypt the outer layers manually:",
                ShellCommand("age --decrypt --identity FILE --output FILE ENCRYPTED-FILE"),
            ),
        )
    if not places:
        return (), None, undone
    return undone[: places[0]], undone[places[0]], undone[places[0] + 1 :]


def _unpacked(chunks: Iterator[bytes], layer: Unpacker | Part) -> Iterator[bytes]:
    for chunk in chunks:
        yield from layer.feed(chunk)
    layer.finish()


def _then(layer: Unpacker | Part, following: Write) -> Write:
    def feed(data: bytes) -> None:
        for piece in layer.feed(data):
            following(piece)

    return feed


def _recipients(encryption: StageFacts) -> tuple[str, ...]:
    recipients = encryption.parameters.get("recipients", ())
    return recipients if isinstance(recipients, tuple) else (str(recipients),)
