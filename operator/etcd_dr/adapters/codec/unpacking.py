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

import zstandard

from etcd_dr.adapters.codec.age import broken_envelope
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.text import count
from etcd_dr.errors import EtcdDrError, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint

_ZSTD_SLICE_BYTES = 4096
_ANSWER_BYTES = 1 << 20
_ZSTD_WINDOW_BYTES = 128 << 20  # the limit of the zstd program without --long
_XZ_MEMORY_BYTES = 256 << 20
_ZLIB_FORMS = {"gzip": 31, "zlib": 15, "deflate": -15}
"""The zlib `wbits` value for each format."""
_AROUND = frozenset({"zip", "tar", "padded", "framed"})
UNPACKED = _AROUND | {"zstd", "gzip", "zlib", "bzip2", "xz"}
"""The stage names that `make_unpacker` supports."""


class Unpacker:
    """Decompresses a stream incrementally with a zlib, bz2 or lzma decompressor.

    `feed` and `finish` raise SnapshotDamaged or UnsupportedFormat if the input cannot be decompressed.
    """

    def __init__(self, subject: str, name: str, make: Callable[[], Any], errors: tuple[type[Exception], ...]) -> None:
        self._subject = subject
        self._name = name
        self._make = make
        self._errors = errors
        self._current = make()
        self._is_between = False  # True after a complete frame, until the next frame starts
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
        """Strip the padding that tape drives, `dd` and editors append. No valid frame starts with these bytes."""
        return bytes(data).lstrip(b"\0\t\n\r\x1a ")

    def finish(self) -> None:
        if not self._is_between:
            raise broken_envelope(self._subject, self._name, "unexpected end of file")

    def _drain(self, data: bytes | memoryview) -> Iterator[bytes]:
        """Yield the decompressed data, stopping at the end of the current frame."""
        while True:
            output = self._decompress(data, _ANSWER_BYTES)
            if output:
                yield output
            data = getattr(self._current, "unconsumed_tail", b"")
            if self._current.eof or not self._has_more(output):
                return

    def _decompress(self, *arguments: object) -> bytes:
        try:
            output: bytes = self._current.decompress(*arguments)
        except self._errors as error:
            raise self._translated(error) from error
        return output

    def _has_more(self, output: bytes) -> bool:
        """Return whether more output may be pending.

        bz2 and lzma buffer unprocessed input internally, whereas zlib returns it in `unconsumed_tail`.
        """
        if hasattr(self._current, "needs_input"):
            return not self._current.needs_input
        return bool(self._current.unconsumed_tail) or len(output) == _ANSWER_BYTES

    def _translated(self, error: Exception) -> EtcdDrError:
        return broken_envelope(
            self._subject, self._name, "unexpected data after the end of the stream" if self._members else error
        )


class ZstdUnpacker(Unpacker):
    """Decompresses a zstd stream incrementally.

    zstandard cannot limit the output of a call, so the input is split into 4 KiB slices that expand to at most 128 MiB.
    """

    def __init__(self, subject: str) -> None:
        decompressor: Any = zstandard.ZstdDecompressor(max_window_size=_ZSTD_WINDOW_BYTES)
        super().__init__(subject, "zstd", decompressor.decompressobj, (zstandard.ZstdError,))

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        view = memoryview(data)
        for start in range(0, len(view), _ZSTD_SLICE_BYTES):
            piece: bytes | memoryview = view[start : start + _ZSTD_SLICE_BYTES]
            if not self._is_between:  # fast path: the generic code would double the time per slice
                if output := self._decompress(piece):
                    yield output
                if not self._current.eof:
                    continue
                self._is_between = True
                self._members += 1
                piece = self._without_padding(self._current.unused_data)
            yield from super().feed(piece)

    def _drain(self, data: bytes | memoryview) -> Iterator[bytes]:
        output = self._decompress(data)
        if output:
            yield output

    def _translated(self, error: Exception) -> EtcdDrError:
        message = str(error).removeprefix("zstd decompressor error: ")
        if "Unknown frame descriptor" in message and self._members:
            return super()._translated(error)
        if "too much memory" in message:
            return UnsupportedFormat(
                f"cannot decompress the file: its zstd window is larger than {_ZSTD_WINDOW_BYTES >> 20} MiB",
                subject=self._subject,
                next_step=hint(
                    "Decompress the file with zstd first:", ShellCommand("zstd --decompress --long=31 FILE")
                ),
            )
        if "Dictionary mismatch" in message:
            return UnsupportedFormat(
                "cannot decompress the file: it was compressed with a zstd dictionary",
                subject=self._subject,
                next_step=hint(
                    "Decompress the file with zstd first:", ShellCommand("zstd --decompress -D DICTIONARY FILE")
                ),
            )
        return broken_envelope(self._subject, "zstd", message)


def _make_stdlib_unpacker(subject: str, stage_name: str, compression: str) -> Unpacker:
    # Python can be built without bz2 and lzma, and the other formats must still work in that case.
    if compression == "bzip2":
        import bz2  # noqa: PLC0415

        return Unpacker(subject, stage_name, bz2.BZ2Decompressor, (OSError, ValueError))
    if compression == "xz":
        import lzma  # noqa: PLC0415

        make_xz = partial(lzma.LZMADecompressor, lzma.FORMAT_XZ, memlimit=_XZ_MEMORY_BYTES)
        return Unpacker(subject, stage_name, make_xz, (lzma.LZMAError,))
    make_zlib = partial(zlib.decompressobj, wbits=_ZLIB_FORMS[compression])
    return Unpacker(subject, stage_name, make_zlib, (zlib.error,))


class Part:
    """Extracts one file from a streamed archive or other container.

    An archive's index may come last, so the file's location must be known in advance. The stage parameters specify its
    offset (`start`), its size (`bytes`) and the zip compression method (`method`).
    """

    def __init__(self, subject: str, stage: StageFacts) -> None:
        parameters = stage.parameters
        start = parameters.get("start")
        size = parameters.get("bytes")
        if not isinstance(start, int) or not isinstance(size, int) or min(start, size) < 0:
            raise broken_envelope(subject, stage.name, "the offset or size of the snapshot is missing or invalid")
        self._subject = subject
        self._name = stage.name
        self._before = start
        self._left = size
        self._inflate: Unpacker | None = None
        if parameters.get("method") == "deflate":
            self._inflate = _make_stdlib_unpacker(subject, stage.name, "deflate")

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
    """Create the unpacker for an encoding stage. Raises SnapshotDamaged if the stage parameters are invalid."""
    if stage.name in _AROUND:
        return Part(subject, stage)
    if stage.name == "zstd":
        return ZstdUnpacker(subject)
    return _make_stdlib_unpacker(subject, stage.name, stage.name)
