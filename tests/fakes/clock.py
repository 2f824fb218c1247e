"""Deterministic clocks and tokens."""

from __future__ import annotations

import threading
from datetime import UTC, datetime, timedelta
from itertools import count

from etcd_dr.ports.context import Clock

START_TIME = datetime(2026, 8, 20, 3, 0, tzinfo=UTC)


class FakeClock:
    """A wall clock and a monotonic clock that move only when `advance` is called.

    `advance` is thread-safe, and can be passed to a FakeCluster.
    """

    def __init__(self, now: datetime = START_TIME) -> None:
        self._now = now
        self._monotonic = 1000.0
        self._lock = threading.Lock()

    def now(self) -> datetime:
        return self._now

    def monotonic(self) -> float:
        return self._monotonic

    def advance(self, seconds: float) -> None:
        with self._lock:
            self._now += timedelta(seconds=seconds)
            self._monotonic += seconds


class NoDeadlineClock:
    """Wraps a clock and freezes its monotonic time, so that no deadline expires.

    Use it for code that queries members concurrently. A hanging fake member advances the wrapped clock past the shared
    deadline, which would make the other members time out depending on thread scheduling.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def now(self) -> datetime:
        return self._clock.now()

    def monotonic(self) -> float:
        return 0.0


class CountingTokens:
    """Returns sequential tokens: 000000000001, 000000000002 and so on."""

    def __init__(self) -> None:
        self._numbers = count(1)

    def token(self) -> str:
        return f"{next(self._numbers):012x}"
