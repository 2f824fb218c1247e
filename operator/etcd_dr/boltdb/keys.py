"""Arrays of bbolt keys that support vectorized comparison."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Self

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.arrays import Bytes, Flags, Image, Ints, Words
from etcd_dr.boltdb.findings import format_bytes
from etcd_dr.boltdb.keyvalue import HEAD_BYTES

REVISION_KEY_BYTES = 17
TOMBSTONE_KEY_BYTES = 18
_REVISION = np.dtype(
    {
        "names": ["main", "separator", "sub", "mark"],
        "formats": [">u8", "u1", ">u8", "u1"],
        "offsets": [0, 8, 9, 17],
        "itemsize": HEAD_BYTES,
    }
)


class RevisionKeys:
    """An array of revision keys, each decoded into two integers for fast comparison.

    A revision key consists of a main revision, a sub revision and an optional deletion marker. A malformed key is
    decoded into meaningless integers, but comparing them is still safe.
    """

    def __init__(self, main: Words, marked_sub: Words, malformed: Flags | None = None) -> None:
        self.main = main
        self.marked_sub = marked_sub
        """The sub revision multiplied by two, plus one if the record is a deletion.

        With this encoding, the decoded keys sort in the same order as their raw bytes.
        """
        self._malformed = malformed

    @classmethod
    def read(cls, image: Image, start: Ints, size: Ints) -> Self:
        """Decode the keys at the given offsets. Each key must be within its page."""
        return cls.from_heads(image.gather(start, HEAD_BYTES), size)

    @classmethod
    def from_heads(cls, heads: Bytes, size: Ints) -> Self:
        fields = heads.reshape(-1).view(_REVISION)
        main = fields["main"].astype(np.uint64)
        sub = fields["sub"].astype(np.uint64)
        malformed: Flags = (main | sub).view(np.int64) < 0
        malformed |= fields["separator"] != ord("_")
        unmarked = size == REVISION_KEY_BYTES
        sub <<= np.uint64(1)
        if not unmarked.all():
            marked = size == TOMBSTONE_KEY_BYTES
            malformed |= ~(unmarked | (marked & (fields["mark"] == ord("t"))))
            sub |= marked
        return cls(main, sub, malformed)

    @classmethod
    def lowest(cls) -> Self:
        return cls(np.zeros(1, dtype=np.uint64), np.zeros(1, dtype=np.uint64))

    @classmethod
    def concatenate(cls, parts: Sequence[Self]) -> Self:
        return cls(np.concatenate([part.main for part in parts]), np.concatenate([part.marked_sub for part in parts]))

    def __len__(self) -> int:
        return len(self.main)

    def take(self, index: Ints | Flags | slice) -> Self:
        return type(self)(self.main[index], self.marked_sub[index])

    def put(self, mask: Flags, keys: Self) -> None:
        self.main[mask] = keys.main
        self.marked_sub[mask] = keys.marked_sub

    def sorts_before(self, other: Self) -> Flags:
        is_before: Flags = (self.main == other.main) & (self.marked_sub < other.marked_sub)
        is_before |= self.main < other.main
        return is_before

    def malformed(self) -> Flags:
        return np.zeros(len(self.main), dtype=np.bool_) if self._malformed is None else self._malformed

    @property
    def is_tombstone(self) -> Flags:
        return (self.marked_sub & np.uint64(1)).astype(np.bool_)

    def text(self, index: int) -> str:
        marked_sub = int(self.marked_sub[index])
        return f"revision {int(self.main[index])}_{marked_sub >> 1}{'t' if marked_sub & 1 else ''}"


class ByteKeys:
    """An array of arbitrary byte-string keys, with the same interface as `RevisionKeys`."""

    def __init__(self, values: NDArray[np.object_]) -> None:
        self.values = values

    @classmethod
    def from_list(cls, keys: list[bytes]) -> Self:
        values = np.empty(len(keys), dtype=object)
        values[:] = keys
        return cls(values)

    @classmethod
    def read(cls, image: Image, start: Ints, size: Ints) -> Self:
        return cls.from_list(
            [
                bytes(image.view[offset : offset + length])
                for offset, length in zip(start.tolist(), size.tolist(), strict=True)
            ]
        )

    @classmethod
    def lowest(cls) -> Self:
        return cls.from_list([b""])

    @classmethod
    def concatenate(cls, parts: Sequence[Self]) -> Self:
        return cls(np.concatenate([part.values for part in parts]))

    def __len__(self) -> int:
        return len(self.values)

    def take(self, index: Ints | Flags | slice) -> Self:
        return type(self)(self.values[index])

    def put(self, mask: Flags, keys: Self) -> None:
        self.values[mask] = keys.values

    def sorts_before(self, other: Self) -> Flags:
        return np.asarray(self.values < other.values, dtype=np.bool_)

    def malformed(self) -> Flags:
        return np.zeros(len(self.values), dtype=np.bool_)

    def text(self, index: int) -> str:
        return format_bytes(self.values[index])
