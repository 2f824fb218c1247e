"""The record of all writes of a round.

Each write is a transaction that changes one key and sets `HEAD_KEY` to the write's number, on the condition that
`HEAD_KEY` still has the number of the previous write. The writes therefore form a tree, with a branch for each history,
and the head in any copy of the data determines exactly which keys and values that copy must have.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random

PREFIX = b"/test/"
HEAD_KEY = PREFIX + b"head"
_HEAD_VALUE = re.compile(rb"head=(\d{5});")

Data = Mapping[bytes, bytes]


@dataclass(eq=False)
class Write:
    """A put, or a deletion if `value` is None. A write without `acknowledged_at` may or may not have been applied."""

    number: int
    parent: Write | None = field(repr=False)
    key: bytes
    value: bytes | None = field(repr=False)
    is_foreign: bool
    sent_at: float = field(default_factory=time.monotonic)
    acknowledged_at: float | None = None
    revision: int = 0

    @property
    def head_value(self) -> bytes:
        return b"head=%05d;" % self.number


def history(head: Write | None) -> list[Write]:
    """Return the writes that lead to `head`, oldest first."""
    writes = []
    while head is not None:
        writes.append(head)
        head = head.parent
    return writes[::-1]


def expected_data(head: Write | None) -> Data:
    data = {}
    for write in history(head):
        data[HEAD_KEY] = write.head_value
        if write.value is None:
            del data[write.key]
        else:
            data[write.key] = write.value
    return data


def describe(head: Write | None) -> str:
    return f"write {head.number}" if head else "no write"


class Ledger:
    """`wanted` is the last write before the disaster. The user wants that history back."""

    def __init__(self) -> None:
        self.wanted: Write | None = None
        self._writes: list[Write] = []
        self._accounted_for: set[Write] = set()

    def create_write(
        self, parent: Write | None, random: Random, *, is_foreign: bool, key: bytes | None = None
    ) -> Write:
        """Record a put of a new key, an overwrite or a deletion. If `key` is specified, it is overwritten."""
        number = len(self._writes)
        keys = sorted(set(expected_data(parent)) - {HEAD_KEY})
        kind = random.choices(["put", "overwrite", "delete"], [6, 3, 1])[0] if len(keys) > 2 and not key else "put"
        key = key or (PREFIX + b"key-%05d" % number if kind == "put" else random.choice(keys))
        value = None if kind == "delete" else b"value-%05d-" % number + b"x" * random.randint(20, 200)
        self._writes.append(Write(number, parent, key, value, is_foreign))
        return self._writes[-1]

    def find_writes(self, content: bytes) -> set[Write]:
        """Return the writes that left a trace in the raw content of a file."""
        numbers = map(int, _HEAD_VALUE.findall(content))
        return {self._writes[number] for number in numbers if number < len(self._writes)}

    def head_of(self, data: Data) -> Write | None:
        return next(iter(self.find_writes(data.get(HEAD_KEY, b""))), None)

    def missing_from(self, head: Write | None) -> list[Write]:
        """Return the acknowledged writes that `head` lacks, except for the loss of earlier recoveries."""
        excluded = self._accounted_for.union(history(head))
        acknowledged = (write for write in self._writes if write.acknowledged_at and not write.is_foreign)
        return [write for write in acknowledged if write not in excluded]

    def branch_heads(self) -> list[Write]:
        """Return the last write of each history."""
        parents = {write.parent for write in self._writes}
        return [write for write in self._writes if write not in parents]

    def forget(self, writes: set[Write]) -> None:
        """Record that the user has discarded these writes."""
        self._accounted_for.update(writes)

    def accept_loss(self, head: Write | None) -> None:
        """Record that a recovery has accounted for the writes that `head` lacks."""
        self._accounted_for.update(self.missing_from(head))
        self._accounted_for.difference_update(history(head))
