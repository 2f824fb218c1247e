"""Jobs go on when the clock is set back, after an error, and to their end at a stop; libraries log as we do."""

from __future__ import annotations

import io
import json
import logging
import warnings
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from threading import Event

import apscheduler.schedulers.base
import pytest
from apscheduler.triggers.base import BaseTrigger
from apscheduler.triggers.date import DateTrigger

from etcd_dr.adapters.context import EventLog
from etcd_dr.operator.logs import library_logs_as_events
from etcd_dr.operator.scheduler import JobScheduler, StaggeredTrigger
from fakes.clock import MORNING, FakeClock
from fakes.events import RecordingEvents
from fakes.until import until


class AdjustedClock(FakeClock):
    """Its wall clock can be set; `while_read` happens just before and just after the next reading of that."""

    error = timedelta(0)
    while_read: Callable[[], object] | None = None

    def now(self) -> datetime:
        happen, self.while_read = self.while_read or tuple, None
        happen()
        seen = super().now() + self.error
        happen()
        return seen


class BrokenOnce(BaseTrigger):  # type: ignore[misc]  # APScheduler 3 has no type hints
    """Fires ever again, and fails at its second question."""

    questions = 0

    def get_next_fire_time(self, _previous: datetime | None, now: datetime) -> datetime:
        self.questions += 1
        if self.questions == 2:
            raise LookupError("no such time zone")
        return now + timedelta(milliseconds=20)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> AdjustedClock:
    """Lend a clock that APScheduler reads, too."""
    adjusted = AdjustedClock()
    reading = type("Adjusted", (datetime,), {"now": staticmethod(lambda _tz: FakeClock.now(adjusted) + adjusted.error)})
    monkeypatch.setattr(apscheduler.schedulers.base, "datetime", reading)
    return adjusted


@pytest.fixture
def events() -> RecordingEvents:
    return RecordingEvents()


@pytest.fixture
def scheduler(clock: AdjustedClock, events: RecordingEvents) -> Iterator[JobScheduler]:
    scheduler = JobScheduler(clock=clock, events=events, timezone=UTC, job_defaults={"misfire_grace_time": None})
    yield scheduler
    scheduler.stop()


def test_what_waits_when_the_clock_is_set_back_waits_as_long_as_before(
    scheduler: JobScheduler, clock: AdjustedClock, events: RecordingEvents
) -> None:
    """A clock that was a day ahead is corrected: no round and no snapshot waits for tomorrow."""
    came = Event()
    scheduler.add_job(came.set, DateTrigger(MORNING + timedelta(minutes=1)), id="again")
    scheduler.start()

    clock.error = -timedelta(days=1)
    scheduler.wakeup()

    until(lambda: scheduler.get_job("again").next_run_time == clock.now() + timedelta(minutes=1))
    clock.advance(60)
    scheduler.wakeup()
    assert came.wait(60)
    assert [event.fields["seconds"] for event in events.of("clock.set_back")] == [86400]


def test_neither_a_pause_between_two_readings_nor_a_far_job_misleads_it(
    scheduler: JobScheduler, clock: AdjustedClock, events: RecordingEvents
) -> None:
    """A suspended machine has lost its time on both clocks. One that is set back just after a look costs seconds."""
    scheduler.add_job(print, StaggeredTrigger(timedelta(days=300), name="prod/health"))
    scheduler.start()
    scheduler.add_job(print, DateTrigger(MORNING + timedelta(days=1)))
    clock.while_read = lambda: clock.advance(5000)

    waits = [scheduler._process_jobs() for _ in range(3)]

    assert events.of("clock.set_back") == []
    assert 0 < max(waits) < 30


def test_error_in_the_scheduler_is_told_and_ends_no_job(scheduler: JobScheduler, events: RecordingEvents) -> None:
    """APScheduler's thread ends with it: everything stands still, and the process looks well."""
    scheduler.add_job(print, BrokenOnce(), id="broken", next_run_time=MORNING)

    scheduler.start()
    until(lambda: events.of("scheduler.failed"))

    assert scheduler.is_alive
    assert events.of("scheduler.failed")[0].fields["error"] == "unexpected LookupError: no such time zone"


def test_stop_waits_for_a_job_that_asks_for_another_look(scheduler: JobScheduler) -> None:
    """APScheduler's own shutdown waits for it under the lock that it needs to ask."""
    begun, done = Event(), []

    def look() -> None:
        begun.set()
        until(lambda: not scheduler.running and scheduler._executors["default"]._pool._shutdown)
        scheduler.add_job(print)
        done.append("look")

    scheduler.add_job(look, next_run_time=MORNING, trigger=DateTrigger(MORNING))
    scheduler.start()
    assert begun.wait(60)

    scheduler.stop()

    assert (done, scheduler.is_alive) == (["look"], False)


def test_warning_of_a_library_is_one_json_line() -> None:
    """A log of JSON lines stays one, also when apscheduler skips a run."""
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


def test_library_log_has_no_repetition_and_no_debug_lines_and_leaves_logging_as_it_was(events: RecordingEvents) -> None:
    """Debug lines may hold credentials. A library's mistake in its own log line never becomes ours."""
    root = logging.getLogger()
    before = (root.handlers[:], root.level)

    with library_logs_as_events(events):
        for job in ("prod/health", "prod/health", "stage/health", "prod/health"):
            logging.getLogger("apscheduler.scheduler").warning('Execution of job "%s" skipped: maximum %d', job, 1)
        logging.getLogger("botocore.endpoint").debug("headers: Authorization")
        logging.getLogger("urllib3").info("new connection")
        logging.getLogger("grpc").warning("%d calls", "many")

    skipped = [f'Execution of job "{job}/health" skipped: maximum 1' for job in ("prod", "stage")]
    assert [told.fields["message"] for told in events.told] == [*skipped, "%d calls"]
    assert (root.handlers, root.level) == before


def test_exception_is_told_in_one_line() -> None:
    """Its kind, its words and where it was raised."""
    events = RecordingEvents()

    with library_logs_as_events(events):
        try:
            raise ValueError("no such thing")
        except ValueError:
            logging.getLogger("uvicorn.error").exception("job raised")

    [told] = events.of("library.log")
    assert told.level == "error"
    assert told.fields["error"] == "ValueError: no such thing"
    assert str(told.fields["place"]).startswith("test_exception_is_told_in_one_line:")


def test_python_warnings_are_logged_as_events() -> None:
    events = RecordingEvents()

    with warnings.catch_warnings(), library_logs_as_events(events):
        warnings.simplefilter("always")
        warnings.warn("no time zone", UserWarning, stacklevel=1)

    [event] = events.of("library.log")
    assert (event.level, event.fields["logger"]) == ("warning", "py.warnings")
    assert "UserWarning: no time zone" in event.fields["message"]
