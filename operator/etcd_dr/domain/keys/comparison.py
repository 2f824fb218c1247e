"""Compares two states of a key range."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.database import KeyVersion


class KeyDiffState(StrEnum):
    CREATED = "created"
    CHANGED = "changed"
    DELETED = "deleted"
    UNCHANGED = "unchanged"


@dataclass(frozen=True, slots=True)
class KeyComparison:
    """A key's version in two states. A version is None if that state does not contain the key."""

    key: bytes
    before: KeyVersion | None
    after: KeyVersion | None

    @property
    def state(self) -> KeyDiffState:
        """The result of comparing the values. Revisions are ignored, because a restored key has a new revision."""
        if self.before is None:
            return KeyDiffState.CREATED
        if self.after is None:
            return KeyDiffState.DELETED
        return KeyDiffState.UNCHANGED if self.before.value == self.after.value else KeyDiffState.CHANGED


def compare_keys(before: Iterable[KeyVersion], after: Iterable[KeyVersion]) -> Iterator[KeyComparison]:
    """Yield a comparison for each key in either state. Both inputs must be in key order."""
    remaining = iter(after)
    new = next(remaining, None)
    for old in before:
        while new is not None and new.key < old.key:
            yield KeyComparison(new.key, None, new)
            new = next(remaining, None)
        if new is not None and new.key == old.key:
            yield KeyComparison(old.key, old, new)
            new = next(remaining, None)
        else:
            yield KeyComparison(old.key, old, None)
    while new is not None:
        yield KeyComparison(new.key, None, new)
        new = next(remaining, None)
