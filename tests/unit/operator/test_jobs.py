"""The job scheduler's handling of clock changes, errors and shutdown, and the logging of libraries."""

from __future__ import annotations

import io
import json
import logging
import warnings
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from threading import Event

import apscheduler.schedulers.base
import pytest
from apscheduler.triggers.base import BaseTrigger
from apscheduler.triggers.date import DateTrigger

from etcd_dr.adapters.context import EventLog
from etcd_dr.operator.logs import library_logs_as_events
from etcd_dr.operator.scheduler import JobScheduler, StaggeredTrigger
from fakes.clock import START_TIME, FakeClock
from fakes.events import RecordingEvents
from fakes.polling import eventually


class AdjustedClock(FakeClock):
    """A clock whose wall time can be shifted without affecting its monotonic time."""

    offset = timedelta(0)
    suspend_seconds = 0.0
    """The time that passes immediately before and after the next call of `now()`."""

    def now(self) -> datetime:
        suspend_seconds = self.suspend_seconds
        if not suspend_seconds:
            return super().now() + self.offset
        self.suspend_seconds = 0.0
        self.advance(suspend_seconds)
        wall_time = super().now() + self.offset
        self.advance(suspend_seconds)
        return wall_time


class BrokenOnce(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """A repeating trigger that raises an error at its second call."""

    call_count = 0

    def get_next_fire_time(self, _previous: datetime | None, now: datetime) -> datetime:
        self.call_count += 1
        if self.call_count == 2:
            raise LookupError("no such time zone")
        return now + timedelta(milliseconds=20)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> AdjustedClock:
    """Return a clock that APScheduler also uses."""
    adjusted = AdjustedClock()

    class AdjustedDatetime(datetime):
        @staticmethod
        def now(_timezone: object) -> datetime:
            return FakeClock.now(adjusted) + adjusted.offset

    monkeypatch.setattr(apscheduler.schedulers.base, "datetime", AdjustedDatetime)
    return adjusted


@pytest.fixture
def events() -> RecordingEvents:
    return RecordingEvents()


@pytest.fixture
def scheduler(clock: AdjustedClock, events: RecordingEvents) -> Iterator[JobScheduler]:
    scheduler = JobScheduler(clock=clock, events=events, timezone=UTC, job_defaults={"misfire_grace_time": None})
    yield scheduler
    scheduler.stop()


def test_job_keeps_its_remaining_delay_if_the_clock_is_set_back(
    scheduler: JobScheduler, clock: AdjustedClock, events: RecordingEvents
) -> None:
    """Correcting a clock that was a day ahead must not delay health checks and snapshots by a day."""
    has_run = Event()
    scheduler.add_job(has_run.set, DateTrigger(START_TIME + timedelta(minutes=1)), id="again")
    scheduler.start()

    clock.offset = -timedelta(days=1)
    scheduler.wakeup()

    eventually(lambda: scheduler.get_job("again").next_run_time == clock.now() + timedelta(minutes=1))
    clock.advance(60)
    scheduler.wakeup()
    assert has_run.wait(60)
    assert [event.fields["seconds"] for event in events.named("clock.set_back")] == [86400]


def test_checks_the_clock_often_and_does_not_mistake_a_suspend_for_a_change(
    scheduler: JobScheduler, clock: AdjustedClock, events: RecordingEvents
) -> None:
    """A suspend advances both clocks. A real change must be detected within seconds, even if no job is due soon."""
    scheduler.add_job(print, StaggeredTrigger(timedelta(days=300), name="prod/health"))
    scheduler.start()
    scheduler.add_job(print, DateTrigger(START_TIME + timedelta(days=1)))
    clock.suspend_seconds = 5000

    waits = [scheduler._process_jobs() for _ in range(3)]

    assert events.named("clock.set_back") == []
    assert 0 < max(waits) < 30


def test_scheduler_error_is_logged_and_does_not_stop_the_scheduler(
    scheduler: JobScheduler, events: RecordingEvents
) -> None:
    """APScheduler's thread would exit, so no job would run although the process appears healthy."""
    scheduler.add_job(print, BrokenOnce(), id="broken", next_run_time=START_TIME)

    scheduler.start()
    eventually(lambda: events.named("scheduler.failed"))

    assert scheduler.is_alive
    assert events.named("scheduler.failed")[0].fields["error"] == "unexpected LookupError: no such time zone"


def test_stop_waits_for_a_job_that_schedules_another_job(scheduler: JobScheduler) -> None:
    """APScheduler's own shutdown would deadlock, because it waits while holding the lock that `add_job` needs."""
    started = Event()
    finished = Event()

    def add_job_during_shutdown() -> None:
        started.set()
        eventually(lambda: not scheduler.running and scheduler._executors["default"]._pool._shutdown)
        scheduler.add_job(print)
        finished.set()

    scheduler.add_job(add_job_during_shutdown, next_run_time=START_TIME, trigger=DateTrigger(START_TIME))
    scheduler.start()
    assert started.wait(60)

    scheduler.stop()

    assert finished.is_set()
    assert not scheduler.is_alive


def test_library_warning_is_logged_as_one_json_line() -> None:
    stream = io.StringIO()
    log = EventLog(stream, level="info", format="json", clock=FakeClock())

    with library_logs_as_events(log):
        logging.getLogger("apscheduler.scheduler").warning('Execution of job "%s" skipped:\nmaximum %d', "rounds", 1)

    assert json.loads(stream.getvalue()) == {
        "timestamp": "2026-08-20T03:00:00.000Z",
        "level": "warning",
        "event": "library.log",
        "logger": "apscheduler.scheduler",
        "message": 'Execution of job "rounds" skipped:\nmaximum 1',
    }


def test_drops_repeated_and_debug_messages_and_restores_the_root_logger(events: RecordingEvents) -> None:
    """Debug messages can contain credentials. An invalid format string in a library must not raise an error."""
    root = logging.getLogger()
    original_handlers = root.handlers[:]
    original_level = root.level

    with library_logs_as_events(events):
        for job in ("prod/health", "prod/health", "stage/health", "prod/health"):
            logging.getLogger("apscheduler.scheduler").warning('Execution of job "%s" skipped: maximum %d', job, 1)
        logging.getLogger("botocore.endpoint").debug("headers: Authorization")
        logging.getLogger("urllib3").info("new connection")
        logging.getLogger("grpc").warning("%d calls", "many")

    skipped = [f'Execution of job "{job}/health" skipped: maximum 1' for job in ("prod", "stage")]
    assert [event.fields["message"] for event in events.emitted] == [*skipped, "%d calls"]
    assert root.handlers == original_handlers
    assert root.level == original_level


def test_exception_is_logged_as_one_event() -> None:
    events = RecordingEvents()

    with library_logs_as_events(events):
        try:
            raise ValueError("no such thing")
        except ValueError:
            logging.getLogger("uvicorn.error").exception("job raised")

    [event] = events.named("library.log")
    assert event.level == "error"
    assert event.fields["error"] == "ValueError: no such thing"
    assert str(event.fields["place"]).startswith("test_exception_is_logged_as_one_event:")


def test_python_warnings_are_logged_as_events() -> None:
    events = RecordingEvents()

    with warnings.catch_warnings(), library_logs_as_events(events):
        warnings.simplefilter("always")
        warnings.warn("no time zone", UserWarning, stacklevel=1)

    [event] = events.named("library.log")
    assert event.level == "warning"
    assert event.fields["logger"] == "py.warnings"
    assert "UserWarning: no time zone" in event.fields["message"]
