"""Polls for a state that another thread or process produces."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

# Long enough for a leader election on a busy machine. Only a failing test waits this long.
_TIMEOUT_SECONDS = 90


def poll_until(read: Callable[[], T], predicate: Callable[[T], object], *, interval_seconds: float = 0.1) -> T:
    """Call `read` until its result satisfies `predicate` or the timeout expires, and return the last result."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while not predicate(value := read()) and time.monotonic() < deadline:
        time.sleep(interval_seconds)
    return value


def eventually(read: Callable[[], T], predicate: Callable[[T], object] = bool, *, interval_seconds: float = 0.01) -> T:
    """Return the first result of `read` that satisfies `predicate`. Fail the test if the timeout expires."""
    value = poll_until(read, predicate, interval_seconds=interval_seconds)
    assert predicate(value), f"timed out waiting for the condition; last value: {value!r}"
    return value
