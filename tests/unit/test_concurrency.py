"""Background calls: order, limits, errors, interruption, and the exit of the process.

The tests synchronize with events and barriers. `TIMEOUT_SECONDS` only keeps a failing test from hanging.
"""

import gc
import queue
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from typing import Any

import pytest

from etcd_dr.concurrency import DaemonThreadPool, UniqueTasks, run_all, start_call, start_task

TIMEOUT_SECONDS = 60


@pytest.fixture
def release() -> Iterator[threading.Event]:
    """An event that blocks calls until the test sets it or finishes."""
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture
def printed_errors(monkeypatch: pytest.MonkeyPatch) -> queue.Queue[type[BaseException]]:
    errors: queue.Queue[type[BaseException]] = queue.Queue()
    monkeypatch.setattr(threading, "excepthook", lambda hook: errors.put(hook.exc_type))
    return errors


@pytest.fixture
def shutdown_started(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """An event that is set when the caller of `run_all` has stopped reading results."""
    event = threading.Event()
    shutdown = DaemonThreadPool.shutdown

    def notify_and_shut_down(pool: DaemonThreadPool, **options: bool) -> None:
        event.set()
        shutdown(pool, **options)

    monkeypatch.setattr(DaemonThreadPool, "shutdown", notify_and_shut_down)
    return event


@contextmanager
def no_new_threads() -> Iterator[None]:
    before = threading.stack_size(1 << 46)  # No thread can allocate a stack of this size.
    try:
        yield
    finally:
        threading.stack_size(before)


def fail() -> None:
    raise KeyError("missing")


class TestRunAll:
    def test_returns_results_in_the_order_of_the_items(self) -> None:
        finished = [threading.Event() for _ in range(4)]
        finished[3].set()

        def finish_after_the_next_item(number: int) -> int:
            assert finished[number + 1].wait(TIMEOUT_SECONDS)
            finished[number].set()
            return number * 10

        assert run_all(finish_after_the_next_item, range(3)) == [0, 10, 20]

    def test_accepts_no_items(self) -> None:
        assert run_all(str, []) == []

    def test_runs_as_many_calls_at_a_time_as_the_limit_allows(self) -> None:
        barrier = threading.Barrier(3)

        assert sorted(run_all(lambda _: barrier.wait(TIMEOUT_SECONDS), range(6), limit=3)) == [0, 0, 1, 1, 2, 2]

    def test_raises_the_error_of_the_earliest_item(self) -> None:
        second_failed = threading.Event()

        def fail_in_reverse_order(name: str) -> None:
            if name == "first":
                assert second_failed.wait(TIMEOUT_SECONDS)
            second_failed.set()
            raise ValueError(name)

        with pytest.raises(ValueError, match="first"):
            run_all(fail_in_reverse_order, ["first", "second"])

    def test_error_waits_for_running_calls_and_skips_queued_calls(self, shutdown_started: threading.Event) -> None:
        is_running = threading.Event()
        finished = []

        def run(number: int) -> None:
            if number == 0:
                assert is_running.wait(TIMEOUT_SECONDS)
                fail()
            is_running.set()
            assert shutdown_started.wait(TIMEOUT_SECONDS)
            finished.append(number)

        with pytest.raises(KeyError):
            run_all(run, range(5), limit=2)

        assert set(finished) in ({1}, {1, 2})  # The thread of the failed call may have started one more call.

    def test_keyboard_interrupt_waits_for_running_calls_and_skips_queued_calls(
        self, shutdown_started: threading.Event, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        is_running = threading.Event()
        finished = []

        def run(number: int) -> None:
            is_running.set()
            assert shutdown_started.wait(TIMEOUT_SECONDS)
            finished.append(number)

        def interrupt(*_: object) -> None:
            assert is_running.wait(TIMEOUT_SECONDS)
            raise KeyboardInterrupt

        monkeypatch.setattr(Future, "result", interrupt)

        with pytest.raises(KeyboardInterrupt):
            run_all(run, range(3), limit=1)

        assert finished == [0]


class TestStartCall:
    def test_returns_while_the_call_runs(self, release: threading.Event) -> None:
        future = start_call(release.wait, timeout=TIMEOUT_SECONDS)

        assert not future.done()
        release.set()
        assert future.result(TIMEOUT_SECONDS) is True

    @pytest.mark.parametrize("error", [KeyError("missing"), SystemExit(1)])
    def test_passes_any_error_to_the_caller(self, error: BaseException) -> None:
        def raise_error() -> None:
            raise error

        assert start_call(raise_error).exception(TIMEOUT_SECONDS) is error


class TestStartTask:
    def test_prints_an_error_and_finishes(self, printed_errors: queue.Queue[type[BaseException]]) -> None:
        task = start_task(fail)

        assert printed_errors.get(timeout=TIMEOUT_SECONDS) is KeyError
        assert task.done()


class TestUniqueTasks:
    def test_rejects_a_name_until_its_task_finishes(self, release: threading.Event) -> None:
        tasks = UniqueTasks()
        hung = tasks.start("dns", release.wait)
        assert hung is not None

        assert tasks.start("dns", fail) is None
        assert tasks.start("other", list) is not None
        release.set()
        hung.result(TIMEOUT_SECONDS)
        assert tasks.start("dns", list) is not None

    def test_rejects_tasks_above_the_limit(self, release: threading.Event) -> None:
        tasks = UniqueTasks(limit=2)

        started = [tasks.start(f"task {number}", release.wait) for number in range(4)]

        assert [task is not None for task in started] == [True, True, False, False]

    def test_task_that_fails_frees_its_name(self, printed_errors: queue.Queue[type[BaseException]]) -> None:
        """A bug must not be reported as a hung member."""
        tasks = UniqueTasks()

        tasks.start("broken", fail)

        assert printed_errors.get(timeout=TIMEOUT_SECONDS) is KeyError
        assert tasks.start("broken", list) is not None

    def test_name_stays_free_if_the_thread_cannot_start(self) -> None:
        """Otherwise, a pod that reached its process limit once would skip a member until the pod restarts."""
        tasks = UniqueTasks()

        with no_new_threads(), pytest.raises(RuntimeError):
            tasks.start("m1", list)

        assert tasks.start("m1", list) is not None


class TestDaemonThreadPool:
    def test_queues_calls_above_the_limit_in_order(self, release: threading.Event) -> None:
        calls: list[int] = []
        threads_before = set(threading.enumerate())

        with DaemonThreadPool(1) as pool:
            pool.submit(release.wait, TIMEOUT_SECONDS)
            for number in range(3):
                pool.submit(calls.append, number)
            assert len(set(threading.enumerate()) - threads_before) == 1
            assert calls == []
            release.set()

        assert calls == [0, 1, 2]

    def test_runs_calls_again_after_its_thread_has_exited(self) -> None:
        with DaemonThreadPool(1) as pool:
            worker = pool.submit(threading.current_thread).result(TIMEOUT_SECONDS)
            worker.join(TIMEOUT_SECONDS)

            assert pool.submit(threading.current_thread).result(TIMEOUT_SECONDS) is not worker

    def test_shutdown_can_abandon_running_calls_and_cancel_queued_calls(self, release: threading.Event) -> None:
        is_running = threading.Event()

        def hang() -> None:
            is_running.set()
            release.wait()

        pool = DaemonThreadPool(1)
        hung = pool.submit(hang)
        queued = pool.submit(fail)
        assert is_running.wait(TIMEOUT_SECONDS)

        pool.shutdown(wait=False, cancel_futures=True)

        assert hung.running()
        assert queued.cancelled()
        release.set()
        assert not wait([hung, queued], TIMEOUT_SECONDS).not_done

    def test_rejects_calls_after_shutdown(self) -> None:
        pool = DaemonThreadPool()
        pool.shutdown()

        with pytest.raises(RuntimeError):
            pool.submit(list)

    def test_rejects_a_limit_that_would_run_no_calls(self) -> None:
        with pytest.raises(ValueError, match="at least 1"):
            DaemonThreadPool(0)

    def test_call_is_dropped_if_its_thread_cannot_start(self) -> None:
        calls: list[str] = []

        with DaemonThreadPool(1) as pool:
            with no_new_threads(), pytest.raises(RuntimeError):
                pool.submit(calls.append, "rejected")
            pool.submit(calls.append, "accepted")

        assert calls == ["accepted"]

    def test_thread_whose_start_was_interrupted_runs_no_calls(
        self, release: threading.Event, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The pool does not know this thread, so it could not wait for the thread's calls."""
        pool = DaemonThreadPool(2)
        started: list[threading.Thread] = []
        start = threading.Thread.start

        def start_and_interrupt(thread: threading.Thread) -> None:
            start(thread)
            started.append(thread)
            raise KeyboardInterrupt

        pool.submit(release.wait)
        queued: Future[Any] = Future()
        pool._queue.append((queued, list))
        monkeypatch.setattr(threading.Thread, "start", start_and_interrupt)

        with pytest.raises(KeyboardInterrupt):
            pool.submit(list)

        started[0].join(TIMEOUT_SECONDS)
        assert not started[0].is_alive()
        assert not queued.done()

    def test_failed_call_frees_its_arguments_without_garbage_collection(self) -> None:
        """An argument can be a large part of an upload."""
        workers = []

        def send(_part: object) -> None:
            workers.append(threading.current_thread())
            fail()

        part = threading.Event()
        reference = weakref.ref(part)
        gc.disable()
        try:
            wait([DaemonThreadPool().submit(send, part)], TIMEOUT_SECONDS)
            workers[0].join(TIMEOUT_SECONDS)
            del part

            assert reference() is None
        finally:
            gc.enable()


HUNG_CALLS_SCRIPT = """
import threading
from etcd_dr.concurrency import DaemonThreadPool, run_all, start_call, start_task

all_started = threading.Barrier(5)

def hang(*_):
    all_started.wait()
    threading.Event().wait()

start_call(hang)
start_task(hang)
DaemonThreadPool(1).submit(hang)
start_call(run_all, hang, ["nested"])
all_started.wait()
"""


def test_hung_calls_do_not_block_the_exit_of_the_process() -> None:
    subprocess.run([sys.executable, "-c", HUNG_CALLS_SCRIPT], timeout=TIMEOUT_SECONDS, check=True)
