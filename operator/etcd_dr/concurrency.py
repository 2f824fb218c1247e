"""Runs calls in background threads.

Choose by what the caller does while the calls run:

- `run_all`: The caller waits for every call. Use this to apply one function to several nodes, members or objects.
- `DaemonThreadPool`: The caller submits calls over time, or does other work in the meantime. Leaving the pool's `with`
  block waits for every call.
- `start_call`: The caller reads the result from a `Future`, and may stop waiting. Use this for a call that can hang.
- `start_task`: The caller reads no result, because the task saves its own. An error is printed, so that it is not lost.
- `UniqueTasks`: The caller starts the same task repeatedly, and must not accumulate threads if the task hangs.

To wait with a timeout, use `Future.result` or `concurrent.futures.wait`. A running call cannot be interrupted. To stop
it early, use the `Cancellation` of its context or close its connection.

All threads are daemon threads, so a call that hangs never delays the exit of the process. The exit also kills any call
that is still running. If a call changes a node or a store, wait for it with `run_all` or a `with` block. Both also wait
after an error or a KeyboardInterrupt.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, ParamSpec, TypeVar

_Parameters = ParamSpec("_Parameters")
_ItemT = TypeVar("_ItemT")
_ResultT = TypeVar("_ResultT")


def run_all(
    function: Callable[[_ItemT], _ResultT], items: Iterable[_ItemT], *, limit: int | None = None
) -> list[_ResultT]:
    """Call `function` for each item, at most `limit` at a time, and return the results in the order of the items.

    If calls fail, the error of the earliest item is raised, and calls that are still queued at that point are skipped.
    A KeyboardInterrupt also skips them. In both cases, the running calls finish before the exception is raised.
    """
    with DaemonThreadPool(limit) as pool:
        return list(pool.map(function, items))


def start_call(
    function: Callable[_Parameters, _ResultT], /, *args: _Parameters.args, **kwargs: _Parameters.kwargs
) -> Future[_ResultT]:
    """Call `function` in a new thread, and return a future for its result or error."""
    return DaemonThreadPool().submit(function, *args, **kwargs)


def start_task(
    function: Callable[_Parameters, object], /, *args: _Parameters.args, **kwargs: _Parameters.kwargs
) -> Future[object]:
    """Call `function` in a new thread, and return a future that is done when the call returns or fails.

    The function must handle the errors that it expects. Any other error is a bug, and its traceback is printed.
    """
    future: Future[object] = Future()

    def run() -> None:
        _run_call(future, partial(function, *args, **kwargs))
        if not future.cancelled():
            future.result()  # Raise any error in this thread, so that `threading.excepthook` prints it.

    threading.Thread(target=run, daemon=True).start()
    return future


class UniqueTasks:
    """Starts at most one task for each name, and at most `limit` tasks in total. This class is thread-safe."""

    def __init__(self, limit: int | None = None) -> None:
        self._limit = limit
        self._running: dict[str, Future[object]] = {}
        self._lock = threading.Lock()

    def start(self, name: str, task: Callable[[], object]) -> Future[object] | None:
        """Run `task` with `start_task`. Return None instead if the name is in use or the limit has been reached."""
        with self._lock:
            self._running = {other: future for other, future in self._running.items() if not future.done()}
            is_full = self._limit is not None and len(self._running) >= self._limit
            if is_full or name in self._running:
                return None
            self._running[name] = start_task(task)
            return self._running[name]


class DaemonThreadPool(Executor):
    """An `Executor` that starts calls in the order of submission, and runs at most `limit` at a time.

    `ThreadPoolExecutor` is unsuitable because the interpreter joins its threads at exit, even after
    `shutdown(wait=False)`. A thread of this pool exits as soon as the queue is empty.
    """

    def __init__(self, limit: int | None = None) -> None:
        if limit is not None and limit < 1:
            raise ValueError(f"the limit must be at least 1, but is {limit}")
        self._limit = limit
        self._queue: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        self._workers: set[threading.Thread] = set()
        self._is_shut_down = False
        self._lock = threading.Lock()

    def submit(
        self, function: Callable[_Parameters, _ResultT], /, *args: _Parameters.args, **kwargs: _Parameters.kwargs
    ) -> Future[_ResultT]:
        """Queue a call. Raises RuntimeError if the pool is shut down or a thread cannot be started."""
        future: Future[_ResultT] = Future()
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot submit a call to a pool that is shut down")
            if self._limit is None or len(self._workers) < self._limit:
                worker = threading.Thread(target=self._work, daemon=True)
                worker.start()
                self._workers.add(worker)
            self._queue.append((future, partial(function, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001 - as in `Executor`
        with self._lock:
            self._is_shut_down = True
            queued = [future for future, _ in self._queue]
            workers = list(self._workers)
        if cancel_futures:
            for future in queued:
                future.cancel()
        if wait:
            for worker in workers:
                worker.join()

    def _work(self) -> None:
        while call := self._take_call():
            _run_call(*call)

    def _take_call(self) -> tuple[Future[Any], Callable[[], Any]] | None:
        """Return the next call for the current worker. If there is none, remove the worker from the pool."""
        worker = threading.current_thread()
        with self._lock:
            # If a KeyboardInterrupt prevented `submit` from registering this worker, `shutdown` would not wait for it.
            if self._queue and worker in self._workers:
                return self._queue.popleft()
            self._workers.discard(worker)
            return None


def _run_call(future: Future[_ResultT], call: Callable[[], _ResultT]) -> None:
    if not future.set_running_or_notify_cancel():
        return
    try:
        result = call()
    except BaseException as error:  # noqa: BLE001 - raised again by `Future.result`
        future.set_exception(error)
        del future  # The traceback refers to this frame. A reference cycle would keep the call's buffers in memory.
    else:
        future.set_result(result)
