"""Streaming decompression and archive extraction with bounded memory use.

A small malicious file can expand enormously: 32 KiB of zstd data can encode 1 GiB of zeros. The output of each
decompressor call is therefore limited.

Concatenated frames or streams are treated as one file, as the command-line tools do. Truncated input and trailing data
other than padding raise SnapshotDamaged.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from etcd_dr.adapters.codec.age import (
    broken_envelope,
)
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.text import count
from etcd_dr.errors import EtcdDrError, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint

_ZSTD_SLICE_BYTES = 4096
_ANSWER_BYTES = 1 << 20
_ZSTD_WINDOW_BYTES = 128 << 20  # what the stock program decodes without --long as well
_XZ_MEMORY_BYTES = 256 << 20
_ZLIB_FORMS = {"gzip": 31, "zlib": 15, "deflate": -15}
"""What zlib's `wbits` says of each."""
_AROUND = frozenset({"zip", "tar", "padded", "framed"})
UNPACKED = _AROUND | {"zstd", "gzip", "zlib", "bzip2", "xz"}
"""The names of the stages that `unpacker` undoes."""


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
