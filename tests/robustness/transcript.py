"""The record of one round, and the two reasons for which a round can fail."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

WAIT_SECONDS = 60.0


class Violation(Exception):
    """etcd-dr violated one of the properties in README.md. `code` identifies the check."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code


class HarnessError(Exception):
    """The test could not set up or observe a situation, so the round shows nothing about etcd-dr."""


class Transcript:
    """Writes the events of a round to a file, and counts them for the summary."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.counts: Counter[tuple[str, str]] = Counter()
        self._started_at = time.monotonic()
        path.write_text("")

    def note(self, text: str) -> None:
        with self.path.open("a") as file:
            file.write(f"[{time.monotonic() - self._started_at:6.2f}] {text}\n")

    def count(self, category: str, name: str, detail: str = "") -> None:
        self.counts[category, name] += 1
        self.note(f"{category}: {name} {detail}")


def poll(condition: Callable[[], T], seconds: float = WAIT_SECONDS) -> T:
    """Return the first true result of `condition`, or its last result after the timeout."""
    deadline = time.monotonic() + seconds
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(0.05)
    return result


def wait_for(condition: Callable[[], T | None], description: str) -> T:
    """Return the first true result of `condition`. Raises HarnessError after the timeout."""
    result = poll(condition)
    if not result:
        raise HarnessError(f"timed out waiting for {description}")
    return result
