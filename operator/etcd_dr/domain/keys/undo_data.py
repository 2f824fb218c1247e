"""The content of an undo record's `data` object, which has one entry for each planned write, in key order.

docs/stored-format.md specifies the encoding.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import KeyAction, PlannedKey, RestoreMode, choose_action
from etcd_dr.domain.keys.ranges import KeyRange

MAGIC = b"etcd-dr undo 1\n"
_HEADER = struct.Struct(">II3q32s")
_DELETED = bytes(32)
_REVERT_ALL = RestoreMode(overwrite=True, prune=True)


class UndoEntry(NamedTuple):
    """A planned write. `old` is None if the key did not exist."""

    key: bytes
    old: KeyVersion | None
    new_digest: bytes

    @classmethod
    def of(cls, planned: PlannedKey) -> UndoEntry:
        return cls(planned.key, planned.current, digest_value(planned.wanted))

    def to_bytes(self) -> bytes:
        old = self.old or KeyVersion(self.key, 0, None)
        value = old.value or b""
        header = _HEADER.pack(
            len(self.key), len(value), old.revision, old.create_revision, old.version, self.new_digest
        )
        return header + self.key + value

    def produces(self, version: KeyVersion | None) -> bool:
        """Return whether `version` is the state in which this write leaves the key."""
        return digest_value(version) == self.new_digest and not (version and version.lease)

    def plan_revert(self, current: KeyVersion | None, *, overwrite: bool) -> PlannedKey:
        action = choose_action(self.old, current, _REVERT_ALL)
        needs_write = action not in (KeyAction.UNCHANGED, KeyAction.SKIPPED_LEASE)
        if needs_write and not overwrite and not self.produces(current):
            action = KeyAction.KEPT_CHANGED
        return PlannedKey(self.key, action, self.old, current)


def digest_value(version: KeyVersion | None) -> bytes:
    if version is None or version.value is None:
        return _DELETED
    return hashlib.sha256(version.value).digest()


def parse_undo_data(
    read: Callable[[int], bytes], *, size_bytes: int, key_range: KeyRange, count: int
) -> Iterator[UndoEntry]:
    """Yield exactly `count` entries from a stream of `size_bytes`. Raises ValueError if the data is invalid."""
    remaining_bytes = size_bytes

    def take(count_bytes: int) -> bytes:
        nonlocal remaining_bytes
        remaining_bytes -= count_bytes
        if remaining_bytes < 0 or len(data := read(count_bytes)) != count_bytes:
            raise ValueError("the data is truncated")
        return data

    if take(len(MAGIC)) != MAGIC:
        raise ValueError("the data has an unknown format")
    previous_key = b""
    for position in range(count):
        key_bytes, value_bytes, revision, create_revision, version, digest = _HEADER.unpack(take(_HEADER.size))
        key = take(key_bytes)
        value = take(value_bytes)
        if key <= previous_key or key not in key_range:
            raise ValueError(f"entry {position} is out of order or outside the key range")
        if revision < 0 or (revision == 0 and (value or create_revision or version)):
            raise ValueError(f"entry {position} has an invalid revision")
        previous_key = key
        yield UndoEntry(key, KeyVersion(key, revision, value, create_revision, version) if revision else None, digest)
    if remaining_bytes:
        raise ValueError("the data continues after its last entry")
