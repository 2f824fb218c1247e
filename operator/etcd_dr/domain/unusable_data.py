"""Describes data that cannot be used, and that may be newer than the data that was chosen."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class UnusableData:
    """A backup, a store or a part of the change log that a restore cannot use.

    Attributes:
        problem: One line that names the data and the reason why it cannot be used.
        remedy: A hint that explains how to make the data usable, if that is known.
        taken_at: The time of a backup that has not been compared with the chosen data yet.
    """

    problem: str
    remedy: str = ""
    taken_at: datetime | None = None
