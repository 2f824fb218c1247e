"""Process-wide runtime services: clocks, random tokens, cancellation, logging and allocator settings."""

from __future__ import annotations

import ctypes
import gc
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any, Literal, TextIO

from etcd_dr.concurrency import start_task
from etcd_dr.domain.clock_skew import MAX_CLOCK_SKEW
from etcd_dr.domain.json_text import dump_json, needs_ascii
from etcd_dr.errors import Cancelled
from etcd_dr.ports.context import Cancellation, Clock, EventSink, Level
from etcd_dr.redaction import redact_keys
from etcd_dr.terminal import TRANSIENT_LINE

_MIN_CLOCK_STEP_SECONDS = 1.0  # smaller clock adjustments take effect immediately
_CLOCK_SETTLE_SECONDS = 60.0
# mallopt parameters from malloc.h.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
_MIB = 1 << 20
_DEFAULT_GC_THRESHOLD = 700
LogFormat = Literal["json", "text"]
_LEVEL_RANKS: dict[Level, int] = {"debug": 10, "info": 20, "warning": 30, "error": 40}


class SystemClock:
    def now(self) -> datetime:
        return datetime.now(UTC)

    def monotonic(self) -> float:
        return time.monotonic()


def steady_seconds() -> float:
    """Return a monotonic time in seconds.

    If the platform supports it, this clock keeps advancing while the system is suspended.
    """
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


class ServiceClock(SystemClock):
    """A thread-safe clock for long-running processes that ignores brief jumps of the system time.

    A jump of up to `MAX_CLOCK_SKEW` takes effect only after it has persisted for a minute. A larger jump takes effect
    immediately, so that the clock skew checks can detect it.
    """

    def __init__(self, machine: Clock | None = None, *, steady: Callable[[], float] = steady_seconds) -> None:
        self._wall_clock = machine or SystemClock()
        self._steady = steady
        self._mutex = threading.Lock()
        self._offset = self._wall_clock.now().timestamp() - steady()
        self._stepped_at: float | None = None

    def now(self) -> datetime:
        with self._mutex:
            steady = self._steady()
            offset = self._wall_clock.now().timestamp() - steady
            step = abs(offset - self._offset)
            if _MIN_CLOCK_STEP_SECONDS <= step <= MAX_CLOCK_SKEW.total_seconds():
                if self._stepped_at is None:
                    self._stepped_at = steady
                if steady - self._stepped_at < _CLOCK_SETTLE_SECONDS:
                    return datetime.fromtimestamp(steady + self._offset, UTC)
            self._offset = offset
            self._stepped_at = None
            return datetime.fromtimestamp(steady + offset, UTC)


class SystemTokens:
    def token(self) -> str:
        return os.urandom(6).hex()


class CancellationSwitch:
    """A `Cancellation` that can be triggered for one operation or for the entire process.

    `cancel` never blocks, because a signal handler may call it while the main thread holds a lock that a callback
    needs. Each callback runs in its own thread, so a callback that fails or hangs does not delay the others.
    """

    def __init__(self) -> None:
        self._reason = ""
        self._callbacks: dict[int, Callable[[], object]] = {}
        self._mutex = threading.RLock()
        self._next_callback_id = 0

    @property
    def is_cancelled(self) -> bool:
        return bool(self._reason)

    @property
    def reason(self) -> str:
        return self._reason

    def cancel(self, reason: str) -> None:
        """Request cancellation. Only the first reason is recorded."""
        if self._reason:
            return
        self._reason = reason or "cancelled"
        start_task(self._run_callbacks)

    @contextmanager
    def on_cancel(self, callback: Callable[[], object]) -> Iterator[None]:
        with self._mutex:
            callback_id = self._next_callback_id
            self._next_callback_id += 1
            self._callbacks[callback_id] = callback
        if self.is_cancelled:
            start_task(self._run_callback, callback_id)
        try:
            yield
        finally:
            with self._mutex:
                self._callbacks.pop(callback_id, None)

    def _run_callbacks(self) -> None:
        for callback_id in list(self._callbacks):
            try:
                start_task(self._run_callback, callback_id)
            except RuntimeError:  # no more threads can be started
                self._run_callback(callback_id)

    def _run_callback(self, callback_id: int) -> None:
        with self._mutex:
            callback = self._callbacks.pop(callback_id, None)
        if callback is not None:
            callback()


class CancellablePause:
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


def configure_allocator() -> None:
    """Limit the amount of freed memory that glibc retains. Call this before starting any threads.

    By default, glibc raises its mmap threshold when large blocks are freed (mallopt(3), M_MMAP_THRESHOLD), which causes
    upload buffers to accumulate in arenas that never shrink. With a 1.3 GB snapshot, this doubled the private memory of
    the process to 220 MB. This function prevents the growth by setting a fixed threshold.
    """
    if not sys.platform.startswith("linux"):
        return

    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:  # musl has no mallopt and retains less memory
        return
    mallopt(_M_ARENA_MAX, 2)
    mallopt(_M_MMAP_THRESHOLD, 2 * _MIB)
    mallopt(_M_TRIM_THRESHOLD, 4 * _MIB)


def collect_garbage_regularly() -> None:
    """Restore the garbage collection threshold that the CLI raises. A command that runs indefinitely must call this.

    Objects that exist now, such as modules and schemas, are excluded from collections. Otherwise, their number would
    postpone each full collection until a quarter as many objects had accumulated.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(_DEFAULT_GC_THRESHOLD)


class EventLog:
    """Writes one line of JSON or text per event (see docs/development/internals.md).

    Write errors are ignored, so a broken log stream never interrupts an operation.
    """

    # matches the configuration key
    def __init__(self, stream: TextIO, *, level: Level, format: LogFormat, clock: Clock) -> None:  # noqa: A002
        self._stream = stream
        self._min_rank = _LEVEL_RANKS[level]
        self._format = format
        self._clock = clock
        self._lock = threading.Lock()

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        if _LEVEL_RANKS[level] < self._min_rank:
            return
        timestamp = self._clock.now().astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        line: dict[str, object] = {"timestamp": timestamp, "level": level, "event": event}
        line |= {name: redact_keys(value) for name, value in fields.items()}
        if self._format == "text":
            text = _format_text_line(line)
        else:
            text = dump_json(line, ascii_only=needs_ascii(self._stream.encoding), default=repr)
        with self._lock, TRANSIENT_LINE.hidden(), suppress(OSError, ValueError):
            self._stream.write(f"{text}\n")
            self._stream.flush()


class NoEvents:
    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None: ...


class FilteredEventSink:
    """An `EventSink` wrapper that drops events that would duplicate the command's output."""

    def __init__(self, events: EventSink, *, suppressed_events: frozenset[str]) -> None:
        self._events = events
        self._suppressed_events = suppressed_events

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        if event not in self._suppressed_events:
            self._events.emit(event, level=level, **fields)


def _format_text_line(line: dict[str, Any]) -> str:
    head = f"{line.pop('timestamp')} {line.pop('level'):<7} {line.pop('event')}"
    return " ".join([head, *(f"{key}={_format_value(value)}" for key, value in line.items())])


def _format_value(value: object) -> str:
    text = "" if value is None else str(value)
    safe = "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
    return f'"{safe}"' if " " in safe or not safe else safe
