"""Streaming decompression and archive extraction with bounded memory use.

Each decompressor call has an output limit to guard against decompression bombs: 32 KiB of zstd data can expand to 1
GiB.

Like the command-line tools, this module treats concatenated frames or streams as one file. It raises SnapshotDamaged if
the input is truncated or has trailing data other than padding.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import zstandard

from etcd_dr.adapters.codec.age import damaged_envelope_error
from etcd_dr.adapters.codec.lzw import LzwDecompressor
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.text import format_count
from etcd_dr.errors import EtcdDrError, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint

_ZSTD_SLICE_BYTES = 4096
_MAX_OUTPUT_BYTES = 1 << 20
_ZSTD_WINDOW_BYTES = 128 << 20  # the limit of the zstd program without --long
_XZ_MEMORY_BYTES = 256 << 20
_ZLIB_WBITS = {"gzip": 31, "zlib": 15, "deflate": -15}
_CONTAINER_STAGES = frozenset({"zip", "tar", "padded", "framed"})
UNPACKABLE_STAGES = _CONTAINER_STAGES | {"zstd", "gzip", "zlib", "bzip2", "xz", "lzw"}


class Unpacker:
    """Decompresses a stream incrementally with zlib, bz2 or lzma."""

    def __init__(
        self, subject: str, name: str, make_decompressor: Callable[[], Any], errors: tuple[type[Exception], ...]
    ) -> None:
        self._subject = subject
        self._name = name
        self._make_decompressor = make_decompressor
        self._errors = errors
        self._decompressor = make_decompressor()
        self._is_between_frames = False  # True after a complete frame, until the next frame starts
        self._frame_count = 0

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        if self._is_between_frames and self._frame_count:
            data = self._strip_padding(data)
        while data:
            if self._is_between_frames:
                self._decompressor = self._make_decompressor()
                self._is_between_frames = False
            yield from self._drain(data)
            if not self._decompressor.eof:
                return
            self._is_between_frames = True
            self._frame_count += 1
            data = self._strip_padding(self._decompressor.unused_data)

    def _strip_padding(self, data: bytes | memoryview) -> bytes | memoryview:
        """Strip the padding that tape drives, `dd` and editors append after compressed data.

        This is safe because no valid frame starts with a padding byte.
        """
        return bytes(data).lstrip(b"\0\t\n\r\x1a ")

    def finish(self) -> None:
        if not self._is_between_frames:
            raise damaged_envelope_error(self._subject, self._name, "unexpected end of file")

    def _drain(self, data: bytes | memoryview) -> Iterator[bytes]:
        while True:
            output = self._decompress(data, _MAX_OUTPUT_BYTES)
            if output:
                yield output
            data = getattr(self._decompressor, "unconsumed_tail", b"")
            if self._decompressor.eof or not self._has_more(output):
                return

    def _decompress(self, *arguments: object) -> bytes:
        try:
            output: bytes = self._decompressor.decompress(*arguments)
        except self._errors as error:
            raise self._translate_error(error) from error
        return output

    def _has_more(self, output: bytes) -> bool:
        """Return whether more output may be pending.

        bz2 and lzma buffer unprocessed input internally, whereas zlib returns it in `unconsumed_tail`.
        """
        if hasattr(self._decompressor, "needs_input"):
            return not self._decompressor.needs_input
        return bool(self._decompressor.unconsumed_tail) or len(output) == _MAX_OUTPUT_BYTES

    def _translate_error(self, error: Exception) -> EtcdDrError:
        return damaged_envelope_error(
            self._subject, self._name, "unexpected data after the end of the stream" if self._frame_count else error
        )


class ZstdUnpacker(Unpacker):
    """Decompresses a zstd stream incrementally.

    The zstandard library cannot limit how much output one call produces. To bound memory use, the input is split into 4
    KiB slices, each of which expands to at most 128 MiB.
    """

    def __init__(self, subject: str) -> None:
        decompressor: Any = zstandard.ZstdDecompressor(max_window_size=_ZSTD_WINDOW_BYTES)
        super().__init__(subject, "zstd", decompressor.decompressobj, (zstandard.ZstdError,))

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        view = memoryview(data)
        for start in range(0, len(view), _ZSTD_SLICE_BYTES):
            piece: bytes | memoryview = view[start : start + _ZSTD_SLICE_BYTES]
            if not self._is_between_frames:  # fast path: the generic code would double the time per slice
                if output := self._decompress(piece):
                    yield output
                if not self._decompressor.eof:
                    continue
                self._is_between_frames = True
                self._frame_count += 1
                piece = self._strip_padding(self._decompressor.unused_data)
            yield from super().feed(piece)

    def _drain(self, data: bytes | memoryview) -> Iterator[bytes]:
        output = self._decompress(data)
        if output:
            yield output

    def _translate_error(self, error: Exception) -> EtcdDrError:
        message = str(error).removeprefix("zstd decompressor error: ")
        if "Unknown frame descriptor" in message and self._frame_count:
            return super()._translate_error(error)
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
        return damaged_envelope_error(self._subject, "zstd", message)


def _make_stdlib_unpacker(subject: str, stage_name: str, compression: str) -> Unpacker:
    # Python can be built without bz2 and lzma, and the other formats must still work in that case.
    if compression == "bzip2":
        import bz2  # noqa: PLC0415

        return Unpacker(subject, stage_name, bz2.BZ2Decompressor, (OSError, ValueError))
    if compression == "xz":
        import lzma  # noqa: PLC0415

        make_xz = partial(lzma.LZMADecompressor, lzma.FORMAT_XZ, memlimit=_XZ_MEMORY_BYTES)
        return Unpacker(subject, stage_name, make_xz, (lzma.LZMAError,))
    make_zlib = partial(zlib.decompressobj, wbits=_ZLIB_WBITS[compression])
    return Unpacker(subject, stage_name, make_zlib, (zlib.error,))


class RangeExtractor:
    """Extracts one file from a streamed archive.

    `stage` must specify the offset and size of the file, because the archive's index may be at the end of the stream.
    """

    def __init__(self, subject: str, stage: StageFacts) -> None:
        parameters = stage.parameters
        start = parameters.get("start")
        size = parameters.get("bytes")
        if not isinstance(start, int) or not isinstance(size, int) or min(start, size) < 0:
            raise damaged_envelope_error(
                subject, stage.name, "the offset or size of the snapshot is missing or invalid"
            )
        self._subject = subject
        self._name = stage.name
        self._bytes_to_skip = start
        self._remaining_bytes = size
        self._inflate: Unpacker | None = None
        if parameters.get("method") == "deflate":
            self._inflate = _make_stdlib_unpacker(subject, stage.name, "deflate")

    def feed(self, data: bytes | memoryview) -> Iterator[bytes]:
        view = memoryview(data)[self._bytes_to_skip :]
        self._bytes_to_skip = max(0, self._bytes_to_skip - len(data))
        piece = view[: self._remaining_bytes]
        self._remaining_bytes -= len(piece)
        if not piece:
            return
        if self._inflate is None:
            yield bytes(piece)
        else:
            yield from self._inflate.feed(piece)

    def finish(self) -> None:
        if self._remaining_bytes:
            raise damaged_envelope_error(
                self._subject,
                self._name,
                f"unexpected end of file ({format_count(self._remaining_bytes, 'byte')} missing)",
            )
        if self._inflate is not None:
            self._inflate.finish()


def make_unpacker(stage: StageFacts, subject: str) -> Unpacker | RangeExtractor:
    if stage.name in _CONTAINER_STAGES:
        return RangeExtractor(subject, stage)
    if stage.name == "zstd":
        return ZstdUnpacker(subject)
    if stage.name == "lzw":
        return Unpacker(subject, stage.name, LzwDecompressor, (ValueError,))
    return _make_stdlib_unpacker(subject, stage.name, stage.name)
