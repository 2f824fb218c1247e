"""Threading helpers for background work that must survive errors and must not block process exit."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Lock, Thread
from typing import Self

_FIRST_PAUSE_SECONDS = 1.0


class BackgroundLoop:
    """Calls `work` repeatedly in a daemon thread until the loop is stopped.

    Between calls, the loop sleeps for the number of seconds that `work` returned, or for `interval` if it returned
    None. `wake` interrupts this sleep.

    If `work` raises an exception, the loop passes it to `on_error` and waits before retrying. This delay grows
    exponentially from one second to `max_backoff`, and `wake` does not interrupt it. The delay is reset after a call
    that succeeded or ran for longer than `max_backoff`.

    If `work` needs to wait, it should use `pause` or `wake_event`, because a stop request interrupts both. `on_stop`
    runs in the loop's thread before the thread exits.
    """

    def __init__(
        self,
        name: str,
        work: Callable[[], float | None],
        *,
        interval: float,
        on_error: Callable[[Exception], object],
        max_backoff: float = 30.0,
        on_stop: Callable[[], object] = lambda: None,
        stop_timeout: float | None = None,
    ) -> None:
        self._work = work
        self._on_error = on_error
        self._on_stop = on_stop
        self._interval = interval
        self._max_backoff = max_backoff
        self._stop_timeout = stop_timeout
        self._stopping = Event()
        self.wake_event = Event()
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
        """Run `work` immediately. If it is already running, run it again as soon as it returns."""
        self.wake_event.set()

    def pause(self, seconds: float) -> None:
        self._stopping.wait(seconds)

    def request_stop(self) -> None:
        self._stopping.set()
        self.wake_event.set()

    def stop(self) -> bool:
        """Stop the loop, wait up to `stop_timeout` seconds, and return whether the thread has exited.

        It is safe to call this method twice or before `start`.
        """
        self.request_stop()
        return self.join(self._stop_timeout)

    def join(self, seconds: float | None) -> bool:
        """Wait for the thread to exit, and return whether it has exited."""
        if self._thread.is_alive():
            self._thread.join(seconds)
        return not self._thread.is_alive()

    def _run(self) -> None:
        backoff = _FIRST_PAUSE_SECONDS
        while not self.is_stopping:
            started_at = time.monotonic()
            try:
                delay = self._work()
            except Exception as error:  # noqa: BLE001 - the thread must survive any error
                self._on_error(error)
                if time.monotonic() - started_at > self._max_backoff:
                    backoff = _FIRST_PAUSE_SECONDS
                self.pause(backoff)
                backoff = min(2 * backoff, self._max_backoff)
            else:
                backoff = _FIRST_PAUSE_SECONDS
                self.wake_event.wait(self._interval if delay is None else delay)
                self.wake_event.clear()
        try:
            self._on_stop()
        except Exception as error:  # noqa: BLE001 - `on_error` reports every error
            self._on_error(error)


@contextmanager
def try_lock(lock: Lock, *, seconds: float = 0) -> Iterator[bool]:
    acquired = lock.acquire(timeout=seconds)
    try:
        yield acquired
    finally:
        if acquired:
            lock.release()
