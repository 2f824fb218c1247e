"""Compresses an upload to a node if the link is slower than the compression.

An upload starts uncompressed, which measures the link. Over a fast link or to the local node, it stays uncompressed.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Protocol

_MEASURE_SECONDS = 0.5


class StreamCompressor(Protocol):
    def compress(self, data: bytes, /) -> bytes: ...

    def flush(self) -> bytes: ...


@dataclass(frozen=True, slots=True)
class UploadCompression:
    """A format that `program -dc` unpacks on the node.

    `max_link_bytes_per_second` is a speed that a slow CPU exceeds while it compresses or unpacks a database.
    """

    program: str
    max_link_bytes_per_second: int
    create_compressor: Callable[[], StreamCompressor]

    def compress(self, blocks: Iterable[bytes]) -> Iterator[bytes]:
        compressor = self.create_compressor()
        for block in blocks:
            yield compressor.compress(block)
        yield compressor.flush()


def _create_zstd_compressor() -> StreamCompressor:
    import zstandard  # noqa: PLC0415 - most commands that use nodes upload nothing

    return zstandard.ZstdCompressor(write_checksum=True).compressobj()


def _create_gzip_compressor() -> StreamCompressor:
    return zlib.compressobj(level=1, wbits=16 + zlib.MAX_WBITS)  # 16 selects the gzip container


UPLOAD_COMPRESSIONS = {
    "zstd": UploadCompression("zstd", 100_000_000, _create_zstd_compressor),
    "gzip": UploadCompression("gzip", 25_000_000, _create_gzip_compressor),
}
"""The formats by program name, in order of preference."""


class LinkMeter:
    """Detects that a link is slower than `min_bytes_per_second`."""

    def __init__(self, min_bytes_per_second: int, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._min_bytes_per_second = min_bytes_per_second
        self._monotonic = monotonic
        self.is_slow = False

    def until_slow(self, blocks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield blocks for the caller to send, and stop early if it sends them too slowly."""
        started_at = self._monotonic()
        sent_bytes = 0
        for block in blocks:
            yield block
            sent_bytes += len(block)
            seconds = self._monotonic() - started_at
            if seconds >= _MEASURE_SECONDS and sent_bytes < seconds * self._min_bytes_per_second:
                self.is_slow = True
                return
