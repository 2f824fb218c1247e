"""Threading helpers for background work that must survive errors and must not block process exit."""

from __future__ import annotations

import logging
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from threading import Event, Lock, Thread
from typing import Any, Self

from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.base import BaseTrigger

from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.context import Clock, EventSink, Level

_FIRST_PAUSE_SECONDS = 1.0
_NOTICED_SECONDS = 1.0  # smaller clock corrections barely delay a job
_ONE_INSTANT_SECONDS = 0.1
_AFTER_ERROR_SECONDS = 5.0
_LONGEST_WAIT_SECONDS = 2.0  # a backward clock jump could otherwise cause a very long wait
_SKIPPED = 'Execution of job "%s" skipped'
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Loop:
    """Calls `work` repeatedly in a daemon thread until the loop is stopped.

    Between calls, the loop sleeps for the number of seconds that `work` returned, or for `interval` if it returned
    None. `wake` interrupts this sleep.

    Exceptions are passed to `on_error` and followed by an exponential backoff from one second to `max_backoff`, which
    `wake` does not interrupt. The backoff resets after a call that succeeded or ran for longer than `max_backoff`.

    If `work` needs to wait, it should use `pause` or `wake_event`, which both respond to a stop request. `on_stop` runs
    in the loop's thread before the thread exits.
    """

    def __init__(
        self,
        name: str,
        work: Callable[[], float | None],
        *,
        every: float,
        failed: Callable[[Exception], object],
        longest: float = 30.0,
        last: Callable[[], object] = lambda: None,
        ends_within: float | None = None,
    ) -> None:
        self._work = work
        self._on_error = failed
        self._last = last
        self._every = every
        self._longest = longest
        self._ends_within = ends_within
        self._stopping = Event()
        self.woken = Event()
        self._thread = Thread(target=self._run, name=name, daemon=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def is_stopping(self) -> bool:
        return self._stopping.is_set()

    def start(self) -> None:
        self._thread.start()

    def wake(self) -> None:
        """Run `work` now, or again as soon as the current call returns."""
        self.woken.set()

    def pause(self, seconds: float) -> None:
        """Sleep for `seconds`, or until a stop is requested."""
        self._stopping.wait(seconds)

    def ask_to_stop(self) -> None:
        """Signal the loop to stop after the current call, without waiting for it."""
        self._stopping.set()
        self.woken.set()

    def stop(self) -> bool:
        """Stop the loop, wait up to `stop_timeout` seconds, and return whether the thread has exited.

        It is safe to call this method twice or before `start`.
        """
        self.ask_to_stop()
        if self._thread.is_alive():
            self._thread.join(self._ends_within)
        return not self._thread.is_alive()

    def _run(self) -> None:
        backoff = _FIRST_PAUSE_SECONDS
        while not self.is_stopping:
            started_at = time.monotonic()
            try:
                delay = self._work()
            except Exception as error:  # noqa: BLE001 - the thread must survive any error
                self._on_error(error)
                if time.monotonic() - started_at > self._longest:
                    backoff = _FIRST_PAUSE_SECONDS
                self.pause(backoff)
                backoff = min(2 * backoff, self._longest)
            else:
                backoff = _FIRST_PAUSE_SECONDS
                self.woken.wait(self._every if delay is None else delay)
                self.woken.clear()
        try:
            self._last()
        except Exception as error:  # noqa: BLE001 - `on_error` reports every error
            self._on_error(error)


@contextmanager
def held(lock: Lock, *, seconds: float = 0) -> Iterator[bool]:
    """Try to acquire `lock` within `seconds`, yield whether it was acquired, and release it on exit."""
    acquired = lock.acquire(timeout=seconds)
    try:
        yield acquired
    finally:
        if acquired:
            lock.release()


class JobScheduler(BackgroundScheduler):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """A background scheduler that survives clock changes and internal errors.

    `options` are passed to APScheduler. `clock` must be the system clock, because APScheduler reads that clock
    directly.
    """

    def __init__(self, *, clock: Clock, events: EventSink, **options: Any) -> None:
        super().__init__(**options)
        self._clock = clock
        self._events = events
        self._ahead_seconds = self._wall_ahead_of_steady()

    @property
    def is_alive(self) -> bool:
        """Whether the scheduler is running and its thread is alive."""
        return bool(self.running and self._thread is not None and self._thread.is_alive())

    def stop(self) -> None:
        """Stop scheduling jobs and wait for the running ones. Do nothing if the scheduler is not running."""
        if not self.running:
            return
        self.shutdown(wait=False)
        for executor in self._executors.values():
            executor.shutdown(wait=True)

    def _process_jobs(self) -> float | None:
        try:
            self._follow_clock()
            wait_seconds: float | None = super()._process_jobs()
        except Exception as error:  # noqa: BLE001 - the scheduler thread must survive any error
            if self.running:  # errors are expected during shutdown
                log_failure(self._events, "scheduler.failed", error)
            return _AFTER_ERROR_SECONDS
        return None if wait_seconds is None else min(wait_seconds, _LONGEST_WAIT_SECONDS)

    def _follow_clock(self) -> None:
        """If the wall clock has moved backward, move the next run time of every job back by the same amount."""
        previous_offset = self._ahead_seconds
        self._ahead_seconds = self._wall_ahead_of_steady()
        back_seconds = previous_offset - self._ahead_seconds
        if back_seconds < _NOTICED_SECONDS:
            return
        self._events.emit("clock.set_back", level="warning", seconds=round(back_seconds))
        for job in self.get_jobs():
            job.modify(next_run_time=job.next_run_time - timedelta(seconds=back_seconds))

    def _wall_ahead_of_steady(self) -> float:
        """Return the offset of the wall clock from the monotonic clock, in seconds.

        The measurement is repeated if the thread was paused between the two reads, since that would resemble a clock
        change.
        """
        while True:
            started_at = self._clock.monotonic()
            offset_seconds = self._clock.now().timestamp() - started_at
            if self._clock.monotonic() - started_at < _ONE_INSTANT_SECONDS:
                return offset_seconds


class CronSlotTrigger(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """Fires once for each slot of a cron schedule, delayed by the slot's jitter."""

    __slots__ = ("schedule",)

    def __init__(self, schedule: CronSchedule) -> None:
        self.schedule = schedule

    def get_next_fire_time(self, previous_fire_time: datetime | None, now: datetime) -> datetime:
        """Return the first slot start that is later than both `now` and the previous fire time."""
        reference = max(previous_fire_time or now, now)
        slot = self.schedule.last_at_or_before(reference)
        while (start := self.schedule.start_of(slot)) <= reference:
            slot = self.schedule.next_after(slot)
        return start

    def __str__(self) -> str:
        return f"cron[{self.schedule.fields} {self.schedule.time_zone}]"


class SteadyTrigger(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """Fires once per period, at a fixed offset derived from the job name so that jobs are spread evenly."""

    __slots__ = ("period", "phase")

    def __init__(self, period: timedelta, *, name: str) -> None:
        self.period = period
        self.phase = period * (int.from_bytes(sha256(name.encode()).digest()[:8], "big") / 2**64)

    def get_next_fire_time(self, previous_fire_time: datetime | None, now: datetime) -> datetime:
        """Return the first fire time that is later than both `now` and the previous fire time."""
        since_epoch = max(previous_fire_time or now, now) - _EPOCH - self.phase
        return _EPOCH + self.phase + (since_epoch // self.period + 1) * self.period

    def __str__(self) -> str:
        return f"every {self.period}, offset {self.phase}"


def log_failure(events: EventSink, event: str, error: Exception, *, level: Level = "error", **labels: str) -> None:
    """Log an error with its hint and context. `labels` are additional log fields, such as the cluster name."""
    wrapped = as_ours(error)
    evidence = {f"context_{key}": value for key, value in wrapped.context.items()}
    events.emit(event, level=level, **labels, **error_fields(wrapped), **evidence)


def error_fields(error: EtcdDrError) -> dict[str, str]:
    """Return the log fields that describe an error."""
    return {"error_code": error.code, "error": str(error), "next_step": error.next_step}


def as_ours(error: Exception) -> EtcdDrError:
    """Return an EtcdDrError unchanged, or wrap any other exception in one that includes the traceback."""
    if isinstance(error, EtcdDrError):
        return error
    return EtcdDrError(
        f"unexpected {type(error).__name__}: {error}",
        next_step="This is a bug in etcd-dr. Report it and include this log line. Other jobs are not affected.",
        context={"trace": "".join(traceback.format_exception(error))},
    )


@contextmanager
def library_logs_as_events(events: EventSink) -> Iterator[None]:
    """Temporarily redirect library logs and Python warnings to `events`, so that the output contains only JSON lines.

    Records are emitted as `library.log` events, and Python warnings use the logger name `py.warnings`. Records below
    WARNING are always dropped, because they can include request headers that contain credentials.
    """
    root = logging.getLogger()
    handler = _LibraryHandler(events)
    previous_handlers = root.handlers[:]
    previous_level = root.level
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    logging.captureWarnings(capture=True)
    try:
        yield
    finally:
        logging.captureWarnings(capture=False)
        root.handlers[:] = previous_handlers
        root.setLevel(previous_level)


class _LibraryHandler(logging.Handler):
    """Emits log records as events, including the innermost frame of any exception.

    APScheduler's warning about a skipped run is emitted only once per job, because it repeats for as long as a member
    hangs.
    """

    def __init__(self, events: EventSink) -> None:
        super().__init__(logging.WARNING)
        self._events = events
        self._late_jobs: set[str] = set()

    def emit(self, record: logging.LogRecord) -> None:
        if self._is_known(record):
            return
        level: Level = "error" if record.levelno >= logging.ERROR else "warning"
        self._events.emit(
            "library.log", level=level, logger=record.name, message=_message_of(record), **_failure_of(record)
        )

    def _is_known(self, record: logging.LogRecord) -> bool:
        """Return whether the record repeats a warning about a skipped job (see apscheduler/schedulers/base.py)."""
        if not str(record.msg).startswith(_SKIPPED) or not isinstance(record.args, tuple) or not record.args:
            return False
        job = str(getattr(record.args[0], "name", record.args[0]))
        was_reported = job in self._late_jobs
        self._late_jobs.add(job)
        return was_reported


def _message_of(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except (TypeError, ValueError):  # the arguments do not match the format string
        return str(record.msg)


def _failure_of(record: logging.LogRecord) -> dict[str, str]:
    error = record.exc_info[1] if record.exc_info else None
    if error is None:
        return {}
    frames = traceback.extract_tb(error.__traceback__)
    location = {"place": f"{frames[-1].name}:{frames[-1].lineno}"} if frames else {}
    return {"error": "".join(traceback.format_exception_only(error)).strip(), **location}
