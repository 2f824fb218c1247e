"""Waiting for what a thread or a program brings about."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def settled(look: Callable[[], T], is_so: Callable[[T], object], *, every: float = 0.1) -> T:
    """Return the first look that is so, or the last one in time: elections pass, and a busy machine is slow."""
    end = time.monotonic() + 90
    while not is_so(seen := look()) and time.monotonic() < end:
        time.sleep(every)
    return seen


def until(look: Callable[[], T], is_so: Callable[[T], object] = bool, *, every: float = 0.01) -> T:
    """Return the first look that is so; only a test that fails waits for the whole time."""
    seen = settled(look, is_so, every=every)
    assert is_so(seen), f"it stays as it is: {seen!r}"
    return seen
