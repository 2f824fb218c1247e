"""Run background tasks that may hang, without blocking the caller."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from etcd_dr.ports.context import Clock


@dataclass(frozen=True, slots=True)
class Lane:
    """A handle for a background task. `was_rejected` is true if `Lanes.start` declined to run the task."""

    name: str
    was_rejected: bool = False
    done: threading.Event = field(default_factory=threading.Event)

    @property
    def is_done(self) -> bool:
        return self.done.is_set()


class Lanes:
    """Runs named background tasks (lanes) concurrently, and tolerates tasks that hang.

    This class is thread-safe. Each task runs in a daemon thread, so a blocked task cannot delay process exit. A task
    should save each result immediately, so that partial results are available if it hangs.

    A new task is rejected if `limit` tasks are already running, or if a task with the same name is still running. Hung
    tasks can therefore leak at most one thread per name.
    """

    def __init__(self, clock: Clock, *, limit: int = 128) -> None:
        self._clock = clock
        self._limit = limit
        self._running: set[str] = set()
        self._lock = threading.Lock()

    def start(self, name: str, task: Callable[[], None]) -> Lane:
        """Start `task` in a new thread. The task must save its own results and handle its own errors."""
        with self._lock:
            if name in self._running or len(self._running) >= self._limit:
                lane = Lane(name, was_rejected=True)
                lane.done.set()
                return lane
            lane = Lane(name)
            threading.Thread(target=self._run, args=(lane, task), name=f"lane {name}", daemon=True).start()
            self._running.add(name)  # Add the name last, so that it stays free if the thread fails to start.
        return lane

    def wait(self, lanes: Iterable[Lane], *, until: float) -> None:
        """Wait until all the tasks have finished or the monotonic clock reaches `until`."""
        for lane in lanes:
            lane.done.wait(max(0.0, until - self._clock.monotonic()))

    def _run(self, lane: Lane, task: Callable[[], None]) -> None:
        try:
            task()
        finally:
            with self._lock:
                self._running.discard(lane.name)
            lane.done.set()
