"""Tests of the event loop that runs in a background thread."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread


def cancel_next_task_before_it_starts() -> None:
    if tasks := asyncio.all_tasks():
        tasks.pop().cancel()
    else:
        asyncio.get_running_loop().call_soon(cancel_next_task_before_it_starts)


def test_call_that_is_canceled_before_it_starts_is_closed() -> None:
    """Otherwise, Python would print a warning that the coroutine was never awaited."""
    loop = LoopThread("test")
    call = asyncio.sleep(0)
    try:
        loop.run(asyncio.sleep(0), seconds=60)  # Starts the thread.
        loop.call_soon(cancel_next_task_before_it_starts)

        with pytest.raises(LoopClosed):
            loop.run(call, seconds=60)
    finally:
        loop.stop()

    assert inspect.getcoroutinestate(call) == inspect.CORO_CLOSED
