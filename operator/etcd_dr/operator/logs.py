"""Convert background errors and library log records to structured log events."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.context import EventSink, Level

_SKIPPED_JOB_MESSAGE = 'Execution of job "%s" skipped'


def log_failure(events: EventSink, event: str, error: Exception, *, level: Level = "error", **labels: str) -> None:
    wrapped = wrap_error(error)
    evidence = {f"context_{key}": value for key, value in wrapped.context.items()}
    events.emit(event, level=level, **labels, **error_fields(wrapped), **evidence)


def error_fields(error: EtcdDrError) -> dict[str, str]:
    return {"error_code": error.code, "error": str(error), "next_step": error.next_step}


def wrap_error(error: Exception) -> EtcdDrError:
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

    Records below WARNING are always dropped, because they can include request headers that contain credentials.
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
    """Emits log records as events, including the innermost stack frame of any exception.

    APScheduler's warning about a skipped run is emitted only once per job, because APScheduler repeats the warning for
    as long as the job is waiting for an unresponsive member.
    """

    def __init__(self, events: EventSink) -> None:
        super().__init__(logging.WARNING)
        self._events = events
        self._late_jobs: set[str] = set()

    def emit(self, record: logging.LogRecord) -> None:
        if self._is_repeated(record):
            return
        level: Level = "error" if record.levelno >= logging.ERROR else "warning"
        self._events.emit(
            "library.log", level=level, logger=record.name, message=_format_message(record), **_exception_fields(record)
        )

    def _is_repeated(self, record: logging.LogRecord) -> bool:
        """Return whether the record repeats a warning about a skipped job (see apscheduler/schedulers/base.py)."""
        if (
            not str(record.msg).startswith(_SKIPPED_JOB_MESSAGE)
            or not isinstance(record.args, tuple)
            or not record.args
        ):
            return False
        job = str(getattr(record.args[0], "name", record.args[0]))
        was_reported = job in self._late_jobs
        self._late_jobs.add(job)
        return was_reported


def _format_message(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except (TypeError, ValueError):  # the arguments do not match the format string
        return str(record.msg)


def _exception_fields(record: logging.LogRecord) -> dict[str, str]:
    error = record.exc_info[1] if record.exc_info else None
    if error is None:
        return {}
    frames = traceback.extract_tb(error.__traceback__)
    location = {"place": f"{frames[-1].name}:{frames[-1].lineno}"} if frames else {}
    return {"error": "".join(traceback.format_exception_only(error)).strip(), **location}
