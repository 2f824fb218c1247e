"""An asyncio event loop in a background thread, which lets blocking code use asynchronous libraries.

Stopping the loop cancels all tasks and wakes every caller that is waiting for a result.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from concurrent.futures import CancelledError, Future
from typing import Any, TypeVar

T = TypeVar("T")

_JOIN_TIMEOUT_SECONDS = 2.0
_MAX_CANCEL_ROUNDS = 3


class LoopClosed(Exception):
    """The loop was stopped before or during the call."""


class LoopThread:
    """Runs coroutines on behalf of other threads. The background thread starts on first use."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._is_stopped = False

    @property
    def is_stopped(self) -> bool:
        return self._is_stopped

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        try:
            with self._lock:  # a coroutine scheduled after `stop` would never complete
                return asyncio.run_coroutine_threadsafe(coroutine, self._ensure_loop())
        except LoopClosed:
            coroutine.close()
            raise

    def run(self, coroutine: Coroutine[Any, Any, T], *, seconds: float) -> T:
        """Run a coroutine on the event loop and return its result.

        Raises TimeoutError if the coroutine takes longer than `seconds`, and LoopClosed if the loop has been stopped.
        """
        try:
            return self.submit(_run_with_timeout(coroutine, seconds)).result()
        except LoopClosed:
            coroutine.close()
            raise
        except CancelledError as error:
            coroutine.close()  # it may have been canceled before it started
            raise LoopClosed from error

    def call_soon(self, callback: Any, *arguments: Any) -> None:
        with self._lock:
            if self._loop is not None and not self._is_stopped:
                self._loop.call_soon_threadsafe(callback, *arguments)

    def stop(self) -> None:
        """Cancel all tasks and stop the thread. This is idempotent, but must not be called from the loop's thread."""
        with self._lock:
            was_stopped = self._is_stopped
            self._is_stopped = True
            if self._loop is None or was_stopped:
                return
            self._loop.call_soon_threadsafe(self._loop.stop)
        if self._thread is not None:
            self._thread.join(_JOIN_TIMEOUT_SECONDS)

    def _ensure_loop(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, starting it if necessary. The caller must hold `self._lock`."""
        if self._is_stopped:
            raise LoopClosed
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(target=self._serve, args=(self._loop,), name=self._name, daemon=True)
            self._thread.start()
        return self._loop

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        # Transport errors are raised by the affected call, so do not also log them to stderr.
        loop.set_exception_handler(lambda _loop, _context: None)
        loop.run_forever()
        loop.run_until_complete(_cancel_all_tasks())
        loop.close()


async def _cancel_all_tasks() -> None:
    for _ in range(_MAX_CANCEL_ROUNDS):  # a server may accept a connection and start a new task in the meantime
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        if not tasks:
            break
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=1.0)
    await asyncio.sleep(0)  # run pending completion callbacks, which closing the loop would discard


async def _run_with_timeout(coroutine: Coroutine[Any, Any, T], seconds: float) -> T:
    async with asyncio.timeout(seconds):
        return await coroutine
