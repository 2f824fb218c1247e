"""Describes data that cannot be used, and that may be newer than the data that was chosen."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class UnusableData:
    """A backup, a store or a part of the change log that someone may still be able to use.

    Data that is proven to be damaged in every copy does not count, because nothing could bring it back.

    Attributes:
        problem: One line that names the data and the reason why it cannot be used.
        remedy: A hint that explains how to make the data usable, if that is known.
    """

    problem: str
    remedy: str = ""
