"""Work that goes on in the background: an error ends neither it nor the process, and none of it holds up the process's end.

- What belongs to one part is a `Loop` of it. What comes by the clock, for each cluster, is a job of the
  `JobScheduler`: APScheduler, with what it lacks for that.
- Its jobs are due by the wall clock: where that is set back by a day, nothing would run for a day. They move back with it.
- An error in its own thread ends the thread, and every job with it (apscheduler/schedulers/blocking.py). Here it is logged, and
  the thread goes on.
- `shutdown(wait=True)` waits for jobs under the lock that a job needs to ask for another one (base.py). `stop` does not.
- Its crontab reads weekday 0 as Monday and joins day-of-month and day-of-week with *and*: slots come from
  domain/snapshots/schedule.py.
- Its intervals begin with the first run, so the rounds of all clusters would come at the same instant: ours have a phase.
- It asks for each missed run, which after a leap of the clock by years would be gigabytes of moments: ours skip them.
- What fails in the background is an event (`log_failure`), and so is what libraries log.
"""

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
_NOTICED_SECONDS = 1.0  # slower corrections delay a job by less than this
_ONE_INSTANT_SECONDS = 0.1
_AFTER_ERROR_SECONDS = 5.0
_LONGEST_WAIT_SECONDS = 2.0  # a clock that is set back between two readings makes a wait of a day
_SKIPPED = 'Execution of job "%s" skipped'
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Loop:
    """Calls `work` again and again in a thread of its own, until it is stopped.

    - Between two calls it rests for `every` seconds, or for as many as `work` returned; `wake` ends the rest.
    - An error never ends it: `failed` hears of it, and then it rests for a second, whatever wakes it, and for twice as long after
      each further error, up to `longest`. One that has worked for longer than that before begins with a second again.
    - Work that waits by itself does so with `pause`, or with `woken`, which is set to wake it and to stop it. `last`
      is done at the end, in the same thread.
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
        """Do the work at once, or once more where it is being done."""
        self.woken.set()

    def pause(self, seconds: float) -> None:
        """Return after so many seconds, and at once when it is to stop."""
        self._stopping.wait(seconds)

    def ask_to_stop(self) -> None:
        """Let it end after what it does just now, and do not wait."""
        self._stopping.set()
        self.woken.set()

    def stop(self) -> bool:
        """End it, wait for that (for `ends_within` seconds at most), and say whether it has ended. Safe to call
        twice, and without a start."""
        self.ask_to_stop()
        if self._thread.is_alive():
            self._thread.join(self._ends_within)
        return not self._thread.is_alive()

    def _run(self) -> None:
        pause = _FIRST_PAUSE_SECONDS
        while not self.is_stopping:
            begun_at = time.monotonic()
            try:
                rest = self._work()
            except Exception as error:  # noqa: BLE001 - without this thread nothing of this kind is ever done again
                self._on_error(error)
                if time.monotonic() - begun_at > self._longest:
                    pause = _FIRST_PAUSE_SECONDS
                self.pause(pause)
                pause = min(2 * pause, self._longest)
            else:
                pause = _FIRST_PAUSE_SECONDS
                self.woken.wait(self._every if rest is None else rest)
                self.woken.clear()
        try:
            self._last()
        except Exception as error:  # noqa: BLE001 - as above
            self._on_error(error)


@contextmanager
def held(lock: Lock, *, seconds: float = 0) -> Iterator[bool]:
    """Hold a lock that is to be had within so many seconds, and yield whether it is."""
    is_held = lock.acquire(timeout=seconds)
    try:
        yield is_held
    finally:
        if is_held:
            lock.release()


class JobScheduler(BackgroundScheduler):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """`options` are APScheduler's; the wall clock of `clock` is to be the machine's, which APScheduler reads itself."""

    def __init__(self, *, clock: Clock, events: EventSink, **options: Any) -> None:
        super().__init__(**options)
        self._clock = clock
        self._events = events
        self._ahead_seconds = self._wall_ahead_of_steady()

    @property
    def is_alive(self) -> bool:
        """Whether jobs are begun: it was started, was not stopped, and its thread is there."""
        return bool(self.running and self._thread is not None and self._thread.is_alive())

    def stop(self) -> None:
        """Begin no more jobs, and wait for those under way. Safe when nothing was started."""
        if not self.running:
            return
        self.shutdown(wait=False)
        for executor in self._executors.values():
            executor.shutdown(wait=True)

    def _process_jobs(self) -> float | None:
        try:
            self._follow_clock()
            wait_seconds: float | None = super()._process_jobs()
        except Exception as error:  # noqa: BLE001 - without this thread no job is ever begun
            if self.running:  # in the middle of it, a stop looks like a failure
                log_failure(self._events, "scheduler.failed", error)
            return _AFTER_ERROR_SECONDS
        return None if wait_seconds is None else min(wait_seconds, _LONGEST_WAIT_SECONDS)

    def _follow_clock(self) -> None:
        """Bring every job forward by as much as the wall clock was set back since the last look."""
        before = self._ahead_seconds
        self._ahead_seconds = self._wall_ahead_of_steady()
        back_seconds = before - self._ahead_seconds
        if back_seconds < _NOTICED_SECONDS:
            return
        self._events.emit("clock.set_back", level="warning", seconds=round(back_seconds))
        for job in self.get_jobs():
            job.modify(next_run_time=job.next_run_time - timedelta(seconds=back_seconds))

    def _wall_ahead_of_steady(self) -> float:
        """Read both clocks as if at one instant: a pause in between would look like a wall clock that was set."""
        while True:
            begun = self._clock.monotonic()
            ahead_seconds = self._clock.now().timestamp() - begun
            if self._clock.monotonic() - begun < _ONE_INSTANT_SECONDS:
                return ahead_seconds


class CronSlotTrigger(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """Fires once for each slot of a schedule, its jitter included."""

    __slots__ = ("schedule",)

    def __init__(self, schedule: CronSchedule) -> None:
        self.schedule = schedule

    def get_next_fire_time(self, previous_fire_time: datetime | None, now: datetime) -> datetime:
        """Return the start of the first slot that starts after now, and after the previous one."""
        reference = max(previous_fire_time or now, now)
        slot = self.schedule.last_at_or_before(reference)
        while (start := self.schedule.start_of(slot)) <= reference:
            slot = self.schedule.next_after(slot)
        return start

    def __str__(self) -> str:
        return f"cron[{self.schedule.fields} {self.schedule.time_zone}]"


class SteadyTrigger(BaseTrigger):  # type: ignore[misc]  # as above
    """Fires once in each period, at a place in it that the job's name decides: evenly for many, always the same for one."""

    __slots__ = ("period", "phase")

    def __init__(self, period: timedelta, *, name: str) -> None:
        self.period = period
        self.phase = period * (int.from_bytes(sha256(name.encode()).digest()[:8], "big") / 2**64)

    def get_next_fire_time(self, previous_fire_time: datetime | None, now: datetime) -> datetime:
        """Return the first moment of this phase after now, and after the previous one."""
        since_epoch = max(previous_fire_time or now, now) - _EPOCH - self.phase
        return _EPOCH + self.phase + (since_epoch // self.period + 1) * self.period

    def __str__(self) -> str:
        return f"every {self.period}, offset {self.phase}"


def log_failure(events: EventSink, event: str, error: Exception, *, level: Level = "error", **place: str) -> None:
    """Log an error with its next step and its context; `place` says where it belongs, such as a cluster."""
    ours = as_ours(error)
    evidence = {f"context_{key}": value for key, value in ours.context.items()}
    events.emit(event, level=level, **place, **error_fields(ours), **evidence)


def error_fields(error: EtcdDrError) -> dict[str, str]:
    """Return what an event says of an error."""
    return {"error_code": error.code, "error": str(error), "next_step": error.next_step}


def as_ours(error: Exception) -> EtcdDrError:
    """Return an error as one of ours, which has a code to count; an unexpected one with where it happened."""
    if isinstance(error, EtcdDrError):
        return error
    return EtcdDrError(
        f"unexpected {type(error).__name__}: {error}",
        next_step="This is a bug in etcd-dr. Report it and include this log line. Other jobs are not affected.",
        context={"trace": "".join(traceback.format_exception(error))},
    )


@contextmanager
def library_logs_as_events(events: EventSink) -> Iterator[None]:
    """Send what libraries log to `events` alone, as `library.log`, until the end of the context; then all is as it was.

    This includes Python warnings, with the logger name `py.warnings`.
    So a log of JSON lines has nothing else in it. Warnings and worse only, whatever level is asked for: at lower levels libraries
    write requests with their headers, and those hold credentials.
    """
    root = logging.getLogger()
    handler = _LibraryHandler(events)
    before = root.handlers[:]
    level = root.level
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    logging.captureWarnings(capture=True)
    try:
        yield
    finally:
        logging.captureWarnings(capture=False)
        root.handlers[:] = before
        root.setLevel(level)


class _LibraryHandler(logging.Handler):
    """Emits each record with the last frame of its exception. That a job still runs when its next run is due is reported
    once for each job: while a member hangs it is so every round."""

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
        """Whether this is a skipped run of a job that was reported before (apscheduler/schedulers/base.py)."""
        if not str(record.msg).startswith(_SKIPPED) or not isinstance(record.args, tuple) or not record.args:
            return False
        job = str(getattr(record.args[0], "name", record.args[0]))
        known = job in self._late_jobs
        self._late_jobs.add(job)
        return known


def _message_of(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except (TypeError, ValueError):  # the library's arguments do not fit its own format
        return str(record.msg)


def _failure_of(record: logging.LogRecord) -> dict[str, str]:
    error = record.exc_info[1] if record.exc_info else None
    if error is None:
        return {}
    frames = traceback.extract_tb(error.__traceback__)
    place = {"place": f"{frames[-1].name}:{frames[-1].lineno}"} if frames else {}
    return {"error": "".join(traceback.format_exception_only(error)).strip(), **place}
