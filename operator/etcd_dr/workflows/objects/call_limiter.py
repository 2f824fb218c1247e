"""Limits the number of concurrent calls, without letting slow calls block other calls."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from queue import Empty, SimpleQueue
from typing import Generic, NamedTuple, TypeVar

from etcd_dr.concurrency import start_task

_MAX_CONCURRENCY_FACTOR = 4
Key = TypeVar("Key", bound=Hashable)
Result = TypeVar("Result")


class CompletedCall(NamedTuple, Generic[Key, Result]):
    key: Key
    result: Result | None
    error: Exception | None
    was_slow: bool = False


class CallLimiter(Generic[Key, Result]):
    """Calls a function concurrently for many keys, without letting slow calls block the others.

    If no call finishes within `slow_seconds`, the running calls no longer count toward the `concurrency` limit, so that
    new calls can start. Calls can be abandoned, so an unresponsive server cannot delay the process's exit after
    Ctrl-C. `wake` is the only thread-safe method.
    """

    def __init__(self, call: Callable[[Key], Result], *, concurrency: int, slow_seconds: float) -> None:
        self._call = call
        self._concurrency = concurrency
        self._slow_seconds = slow_seconds
        self._done: SimpleQueue[CompletedCall[Key, Result] | None] = SimpleQueue()
        self.running: set[Key] = set()
        self.active: set[Key] = set()
        """The keys of the running calls that have not been marked as slow."""

    @property
    def is_full(self) -> bool:
        return len(self.active) >= self._concurrency or len(self.running) >= self._concurrency * _MAX_CONCURRENCY_FACTOR

    def submit(self, key: Key) -> None:
        self.running.add(key)
        self.active.add(key)
        start_task(self._run, key)

    def wait(self) -> CompletedCall[Key, Result] | None:
        """Return the next completed call, or None if the wait times out or `wake` is called."""
        try:
            completed = self._done.get(timeout=self._slow_seconds)
        except Empty:
            self.active.clear()
            return None
        if completed is None:
            return None
        was_slow = completed.key not in self.active
        self.running.discard(completed.key)
        self.active.discard(completed.key)
        return completed._replace(was_slow=was_slow)

    def wake(self) -> None:
        self._done.put(None)

    def _run(self, key: Key) -> None:
        try:
            completed = CompletedCall(key, self._call(key), None)
        except Exception as error:  # noqa: BLE001 - Passed to the submitting thread.
            completed = CompletedCall(key, None, error)
        self._done.put(completed)
