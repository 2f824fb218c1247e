"""Compares two states of a key range in key order, without holding either state in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import TypeVar

from etcd_dr.domain.database import KeyVersion

_Item = TypeVar("_Item")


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
    for key, old, new in join_by_key(((version.key, version) for version in before), after):
        yield KeyComparison(key, old, new)


def join_by_key(
    items: Iterable[tuple[bytes, _Item]], versions: Iterable[KeyVersion], *, stop: Callable[[], object] = lambda: None
) -> Iterator[tuple[bytes, _Item | None, KeyVersion | None]]:
    """Yield each key of two inputs that are sorted by key, with its item and its version if they exist.

    `stop` is called regularly, and can raise an error to cancel the join.
    """
    remaining = iter(versions)
    version = next(remaining, None)
    for key, item in items:
        stop()
        while version and version.key < key:
            yield version.key, None, version
            version = next(remaining, None)
        if version and version.key == key:
            yield key, item, version
            version = next(remaining, None)
        else:
            yield key, item, None
    while version:
        stop()
        yield version.key, None, version
        version = next(remaining, None)
