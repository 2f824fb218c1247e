"""Runs contenders in alternating rounds, and summarizes their times.

The speed of a shared machine changes from minute to minute. Each ratio is therefore calculated within one round, and
is reported as the median and the range of all rounds.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeVar

RunT = TypeVar("RunT")


def alternate(contenders: Mapping[str, Callable[[], RunT]], *, rounds: int) -> dict[str, list[RunT]]:
    """Run each contender once per round, and return the results by name. Each round starts with the next contender."""
    names = list(contenders)
    runs: dict[str, list[RunT]] = {name: [] for name in names}
    for number in range(rounds):
        first = number % len(names)
        for name in (*names[first:], *names[:first]):
            runs[name].append(contenders[name]())
    return runs


def format_spread(values: Sequence[float], *, digits: int = 2) -> str:
    """Format values as "MEDIAN (LOWEST to HIGHEST)"."""
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def format_ratio(seconds: Iterable[float], baseline_seconds: Iterable[float], *, digits: int = 2) -> str:
    ratios = [ours / baseline for ours, baseline in zip(seconds, baseline_seconds, strict=True)]
    return format_spread(ratios, digits=digits)
