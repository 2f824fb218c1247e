"""The job scheduler and its triggers, which work around the following behaviors of APScheduler.

- It uses the wall clock, so setting the clock back by a day would pause all jobs for a day.
- An error in its thread stops all jobs permanently (apscheduler/schedulers/blocking.py).
- `shutdown(wait=True)` waits while holding the lock that a job needs to add another job
  (apscheduler/schedulers/base.py).
- Its cron trigger treats weekday 0 as Monday, and combines the day of the month and the day of the week with AND.
  `CronSlotTrigger` uses domain/snapshots/schedule.py instead.
- Its intervals count from the first run, so the jobs of all clusters would run at the same instant.
- It enumerates every missed run, which takes gigabytes of memory if the clock jumps ahead by years. The triggers in
  this module skip missed runs.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any

from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.base import BaseTrigger

from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.operator.logs import log_failure
from etcd_dr.ports.context import Clock, EventSink

_MIN_CLOCK_JUMP_SECONDS = 1.0  # smaller clock corrections barely delay a job
_MAX_CLOCK_READ_SECONDS = 0.1
_ERROR_RETRY_SECONDS = 5.0
_MAX_WAIT_SECONDS = 2.0  # a backward clock jump could otherwise cause a very long wait
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class JobScheduler(BackgroundScheduler):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """A background scheduler that survives clock changes and internal errors.

    `options` are passed to APScheduler. `clock` must be the system clock, because APScheduler reads that clock
    directly.
    """

    def __init__(self, *, clock: Clock, events: EventSink, **options: Any) -> None:
        super().__init__(**options)
        self._clock = clock
        self._events = events
        self._clock_offset_seconds = self._measure_clock_offset()

    @property
    def is_alive(self) -> bool:
        return bool(self.running and self._thread is not None and self._thread.is_alive())

    def stop(self) -> None:
        if not self.running:
            return
        self.shutdown(wait=False)
        for executor in self._executors.values():
            executor.shutdown(wait=True)

    def _process_jobs(self) -> float | None:
        try:
            self._adjust_for_clock_jump()
            wait_seconds: float | None = super()._process_jobs()
        except Exception as error:  # noqa: BLE001 - the scheduler thread must survive any error
            if self.running:  # errors are expected during shutdown
                log_failure(self._events, "scheduler.failed", error)
            return _ERROR_RETRY_SECONDS
        return None if wait_seconds is None else min(wait_seconds, _MAX_WAIT_SECONDS)

    def _adjust_for_clock_jump(self) -> None:
        previous_offset = self._clock_offset_seconds
        self._clock_offset_seconds = self._measure_clock_offset()
        back_seconds = previous_offset - self._clock_offset_seconds
        if back_seconds < _MIN_CLOCK_JUMP_SECONDS:
            return
        self._events.emit("clock.set_back", level="warning", seconds=round(back_seconds))
        for job in self.get_jobs():
            job.modify(next_run_time=job.next_run_time - timedelta(seconds=back_seconds))

    def _measure_clock_offset(self) -> float:
        """Return the offset of the wall clock from the monotonic clock, in seconds.

        If the thread is paused between reading the two clocks, the measurement is repeated, because the pause would be
        mistaken for a clock change.
        """
        while True:
            started_at = self._clock.monotonic()
            offset_seconds = self._clock.now().timestamp() - started_at
            if self._clock.monotonic() - started_at < _MAX_CLOCK_READ_SECONDS:
                return offset_seconds


class CronSlotTrigger(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """An APScheduler trigger that fires on a cron schedule, with jitter."""

    __slots__ = ("schedule",)

    def __init__(self, schedule: CronSchedule) -> None:
        self.schedule = schedule

    def get_next_fire_time(self, previous_fire_time: datetime | None, now: datetime) -> datetime:
        reference = max(previous_fire_time or now, now)
        slot = self.schedule.last_at_or_before(reference)
        while (start := self.schedule.start_of(slot)) <= reference:
            slot = self.schedule.next_after(slot)
        return start

    def __str__(self) -> str:
        return f"cron[{self.schedule.fields} {self.schedule.time_zone}]"


class StaggeredTrigger(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """Fires once per period, at a fixed offset derived from the job name so that jobs are spread evenly."""

    __slots__ = ("period", "phase")

    def __init__(self, period: timedelta, *, name: str) -> None:
        self.period = period
        self.phase = period * (int.from_bytes(sha256(name.encode()).digest()[:8], "big") / 2**64)

    def get_next_fire_time(self, previous_fire_time: datetime | None, now: datetime) -> datetime:
        since_epoch = max(previous_fire_time or now, now) - _EPOCH - self.phase
        return _EPOCH + self.phase + (since_epoch // self.period + 1) * self.period

    def __str__(self) -> str:
        return f"every {self.period}, offset {self.phase}"
