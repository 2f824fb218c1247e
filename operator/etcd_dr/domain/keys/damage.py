"""Describes the data that may be missing from a damaged database.

etcd stores its records in revision order, so an unreadable page is a range of revisions. The keys on the page are
unknown. It can contain the only version of a key, a newer version, or a deletion.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from etcd_dr.domain.text import format_count

_MAX_LISTED_RANGES = 8


class LostRevisions(NamedTuple):
    """An inclusive range of revisions whose records may be missing. `last` is None if the end is unknown."""

    first: int
    last: int | None

    def __str__(self) -> str:
        if self.last is None:
            return f"{self.first} and later"
        return str(self.first) if self.first == self.last else f"{self.first} to {self.last}"


def merge_ranges(ranges: Iterable[LostRevisions]) -> tuple[LostRevisions, ...]:
    """Sort the ranges, and join those that overlap or touch."""
    merged: list[LostRevisions] = []
    for current in sorted(ranges, key=lambda lost: lost.first):
        if not merged or (merged[-1].last is not None and current.first > merged[-1].last + 1):
            merged.append(current)
        elif merged[-1].last is not None and (current.last is None or current.last > merged[-1].last):
            merged[-1] = LostRevisions(merged[-1].first, current.last)
    return tuple(merged)


@dataclass(frozen=True, slots=True)
class DatabaseDamage:
    """The effect of a database's damage on its keys.

    Attributes:
        problem: The first problem that was found, such as "the database is damaged: ...".
        page_count: The number of pages that were needed to read the keys, but are unreadable.
        lost: The affected revisions, in order. It is empty if no key is affected.
        has_unlinked_pages: Whether records were read from pages that the page tree does not reference.
        has_estimated_revisions: Whether changes were read from a WAL whose revision numbers are unknown.
    """

    problem: str
    page_count: int
    lost: tuple[LostRevisions, ...]
    has_unlinked_pages: bool = False
    has_estimated_revisions: bool = False

    def affects(self, first: int, last: int) -> bool:
        """Return whether a record from the revision `first` to `last`, inclusive, may be missing."""
        return any(lost.first <= last and (lost.last is None or first <= lost.last) for lost in self.lost)

    def format_lost(self) -> str:
        names = [str(lost) for lost in self.lost]
        if len(names) > _MAX_LISTED_RANGES:
            omitted = len(names) - _MAX_LISTED_RANGES + 1
            names[_MAX_LISTED_RANGES - 2 : -1] = [f"{omitted} more ranges"]
        return f"revisions {', '.join(names)}"

    def __str__(self) -> str:
        if not self.lost:
            return f"{self.problem}. All keys could be read."
        text = (
            f"{self.problem}. Skipped {format_count(self.page_count, 'unreadable page')}, so changes in "
            f"{self.format_lost()} may be missing. A key or object that is not shown may still exist, and one that is "
            "shown may be outdated or already deleted."
        )
        if self.has_unlinked_pages:
            text += (
                " Some data was found by scanning the file, whose unused pages contain old versions and deleted keys."
            )
        if self.has_estimated_revisions:
            text += " The changes from the WAL are in the correct order, but their revision numbers are estimates."
        return text
