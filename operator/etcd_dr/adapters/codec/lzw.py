"""Decompresses the output of Go's compress/lzw, which etcd-backup-restore writes to `.Z` files.

The format is that of GIF image data: 8-bit literals, and codes of 9 to 12 bits that start at the lowest bit. It differs
from the format of `compress`, and no library reads it without an image around it. It has no header and no checksum.
"""

from __future__ import annotations

_CLEAR = 256
_END = 257
_MIN_WIDTH = 9
_MAX_WIDTH = 12
_INITIAL_TABLE = (*(bytes([value]) for value in range(256)), b"", b"")


class LzwDecompressor:
    """Has the interface of `bz2.BZ2Decompressor`. Invalid data raises ValueError."""

    def __init__(self) -> None:
        self._table = list(_INITIAL_TABLE)
        self._previous = b""
        self._bits = 0
        self._bit_count = 0
        self._input = memoryview(b"")
        self.eof = False

    @property
    def needs_input(self) -> bool:
        return not self._input

    @property
    def unused_data(self) -> bytes:
        return bytes(self._input)

    def decompress(self, data: bytes | memoryview, max_length: int) -> bytes:
        """Return the next output, which can exceed `max_length` by one table entry."""
        if data:
            self._input = memoryview(bytes(self._input) + data)
        table = self._table
        previous = self._previous
        bits = self._bits
        bit_count = self._bit_count
        width = min(len(table).bit_length(), _MAX_WIDTH)
        output = bytearray()
        consumed = 0
        for byte in self._input:
            consumed += 1
            bits |= byte << bit_count
            bit_count += 8
            if bit_count < width:
                continue
            code = bits & ((1 << width) - 1)
            bits >>= width
            bit_count -= width
            if code == _END:
                self.eof = True
                break
            if code == _CLEAR:
                del table[len(_INITIAL_TABLE) :]
                previous = b""
                width = _MIN_WIDTH
                continue
            if code < len(table):
                entry = table[code]
            elif code == len(table) and previous:  # The code refers to the entry that it defines.
                entry = previous + previous[:1]
            else:
                raise ValueError(f"invalid code {code}")
            if previous and len(table) < 1 << _MAX_WIDTH:
                table.append(previous + entry[:1])
                if len(table) == 1 << width and width < _MAX_WIDTH:
                    width += 1
            previous = entry
            output += entry
            if len(output) >= max_length:
                break
        self._input = self._input[consumed:]
        self._previous = previous
        self._bits = bits
        self._bit_count = bit_count
        return bytes(output)
