"""What every run shares with its machine: clock, randomness, cancellation, the log, and memory that is given back.

- A request to stop may come from a signal handler, which interrupts the main thread anywhere, also while it holds the
  very lock that a callback wants. So `cancel` never waits: each callback runs in a thread of its own, and one that
  fails or hangs (a process that even SIGKILL does not end at once) delays no other.
- The log is JSON for machines or text for people (docs/development/internals.md has the vocabulary): one line an event, UTC
  timestamps to the millisecond. A stream that cannot be written to any more loses lines; it never stops the work.
- glibc returns a freed block of many MiB to the system only as long as it came from mmap, and after the first such
  block it raises the size from which it uses mmap up to 32 MiB (mallopt(3), M_MMAP_THRESHOLD). From then on upload
  parts and 1 MiB blocks of several threads fill arenas that never shrink: measured at 1.3 GB, 220 MB of private memory
  instead of 110. Fixing the threshold turns that adjustment off.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any, Literal, TextIO

from etcd_dr.domain.text import MOST_SKEW
from etcd_dr.errors import Cancelled
from etcd_dr.ports.context import Cancellation, Clock, EventSink, Level

_STEP_SECONDS = 1.0  # slower corrections are followed as they come
_LASTING_SECONDS = 60.0
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # malloc.h
_MIB = 1 << 20
LogFormat = Literal["json", "text"]
_RANKS: dict[Level, int] = {"debug": 10, "info": 20, "warning": 30, "error": 40}


class SystemClock:
    """Implements ports.context.Clock."""

    def now(self) -> datetime:
        return datetime.now(UTC)

    def monotonic(self) -> float:
        return time.monotonic()


def steady_seconds() -> float:
    """Return seconds that never go back and also pass while the machine sleeps, where the system counts them."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


class ServiceClock(SystemClock):
    """The clock of a process that runs for months: where the wall clock is wrong for seconds, that does not show.

    It follows a step of up to MOST_SKEW once that has lasted for a minute, and a larger one at once: rules tell those
    (domain/text.py). Until then it goes on by the steady clock. Safe from any thread.
    """

    def __init__(self, machine: Clock | None = None, *, steady: Callable[[], float] = steady_seconds) -> None:
        self._machine = machine or SystemClock()
        self._steady = steady
        self._mutex = threading.Lock()
        self._offset = self._machine.now().timestamp() - steady()
        self._stepped_at: float | None = None

    def now(self) -> datetime:
        with self._mutex:
            steady = self._steady()
            offset = self._machine.now().timestamp() - steady
            step = abs(offset - self._offset)
            if _STEP_SECONDS <= step <= MOST_SKEW.total_seconds():
                self._stepped_at = steady if self._stepped_at is None else self._stepped_at
                if steady - self._stepped_at < _LASTING_SECONDS:
                    return datetime.fromtimestamp(steady + self._offset, UTC)
            self._offset = offset
            self._stepped_at = None
            return datetime.fromtimestamp(steady + offset, UTC)


class SystemTokens:
    """Implements ports.context.TokenSource."""

    def token(self) -> str:
        return os.urandom(6).hex()


class CancellationSwitch:
    """Implements ports.context.Cancellation; one for each piece of work, or one for the whole process."""

    def __init__(self) -> None:
        self._reason = ""
        self._callbacks: dict[int, Callable[[], object]] = {}
        self._mutex = threading.RLock()
        self._next_number = 0

    @property
    def is_cancelled(self) -> bool:
        return bool(self._reason)

    @property
    def reason(self) -> str:
        return self._reason

    def cancel(self, reason: str) -> None:
        """Ask all work to stop. Only the first reason counts; safe in a signal handler."""
        if self._reason:
            return
        self._reason = reason or "cancelled"
        threading.Thread(target=self._call_all, name="cancel", daemon=True).start()

    @contextmanager
    def on_cancel(self, callback: Callable[[], object]) -> Iterator[None]:
        with self._mutex:
            number = self._next_number
            self._next_number += 1
            self._callbacks[number] = callback
        if self.is_cancelled:
            threading.Thread(target=self._call, args=(number,), name="cancel", daemon=True).start()
        try:
            yield
        finally:
            with self._mutex:
                self._callbacks.pop(number, None)

    def _call_all(self) -> None:
        for number in list(self._callbacks):
            try:
                threading.Thread(target=self._call, args=(number,), name="cancel", daemon=True).start()
            except RuntimeError:  # no more threads can be started
                self._call(number)

    def _call(self, number: int) -> None:
        """Call one callback, once: the thread that takes it out of the table calls it."""
        with self._mutex:
            callback = self._callbacks.pop(number, None)
        if callback is not None:
            callback()


class CancellablePause:
    """Implements ports.context.Pause."""

    def __init__(self, cancellation: Cancellation) -> None:
        self._cancellation = cancellation

    def __call__(self, seconds: float) -> None:
        woken = threading.Event()
        with self._cancellation.on_cancel(woken.set):
            if not self._cancellation.is_cancelled:
                woken.wait(seconds)
        if self._cancellation.is_cancelled:
            raise Cancelled(
                f"the operation was canceled ({self._cancellation.reason})", next_step="Run the command again."
            )


def steady_allocator() -> None:
    """Bound what the allocator keeps, for the whole process; call it before threads start. No-op without glibc."""
    if not sys.platform.startswith("linux"):
        return
    import ctypes  # noqa: PLC0415 - only the operator and savers of snapshots ask for it

    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:  # musl has no such function, and keeps less
        return
    mallopt(_M_ARENA_MAX, 2)
    mallopt(_M_MMAP_THRESHOLD, 2 * _MIB)
    mallopt(_M_TRIM_THRESHOLD, 4 * _MIB)


class EventLog:
    """Implements ports.context.EventSink."""

    def __init__(self, stream: TextIO, *, level: Level, format: LogFormat, clock: Clock) -> None:  # noqa: A002 - its name in the configuration
        self._stream = stream
        self._rank = _RANKS[level]
        self._format = format
        self._clock = clock
        self._lock = threading.Lock()

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        """Write one event, unless it is below the level."""
        if _RANKS[level] < self._rank:
            return
        moment = self._clock.now().astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        line = {"timestamp": moment, "level": level, "event": event, **fields}
        text = _as_text(line) if self._format == "text" else json.dumps(line, ensure_ascii=False, default=repr)
        with self._lock, suppress(OSError, ValueError):
            self._stream.write(f"{text}\n")
            self._stream.flush()


class NoEvents:
    """Implements ports.context.EventSink by dropping everything."""

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None: ...


class EventsBesideAnswer:
    """Implements ports.context.EventSink by dropping what a command's answer says anyway, and passing the rest on."""

    def __init__(self, events: EventSink, *, said_in_answer: frozenset[str]) -> None:
        self._events = events
        self._said_in_answer = said_in_answer

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        if event not in self._said_in_answer:
            self._events.emit(event, level=level, **fields)


def _as_text(line: dict[str, Any]) -> str:
    head = f"{line.pop('timestamp')} {line.pop('level'):<7} {line.pop('event')}"
    return " ".join([head, *(f"{key}={_word(value)}" for key, value in line.items())])


def _word(value: object) -> str:
    """Return a value in one word: quoted where it holds spaces, with control characters shown as escapes."""
    text = "" if value is None else str(value)
    safe = "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
    return f'"{safe}"' if " " in safe or not safe else safe
