"""Waiting for what a thread of the code under test brings about."""

from __future__ import annotations

import time
from collections.abc import Callable


def until(is_so: Callable[[], object]) -> None:
    """Look again until it is so; only a test that fails waits for the whole minute."""
    end = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < end, "it never came"
        time.sleep(0.01)
