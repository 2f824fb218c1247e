"""The concurrency limit of CallPool, and its handling of slow calls."""

from __future__ import annotations

from threading import Event

from etcd_dr.workflows.objects.call_pool import CallPool


def test_limits_concurrency_and_returns_exceptions_as_results() -> None:
    pool = CallPool[str, int](int, concurrency=2, slow_seconds=3600)
    pool.submit("10")
    assert not pool.is_full
    pool.submit("no number")
    assert pool.is_full

    first = pool.wait()
    assert not pool.is_full
    completed = {call.key: call for call in (first, pool.wait())}

    assert completed["10"].result == 10
    assert type(completed["no number"].error) is ValueError
    pool.close()


def test_slow_calls_free_their_slots_up_to_a_limit() -> None:
    """The limit prevents flooding an unresponsive server with requests."""
    release = Event()
    pool = CallPool[int, bool](lambda _: release.wait(), concurrency=1, slow_seconds=0.01)

    for number in range(4):
        pool.submit(number)
        assert pool.wait() is None
    assert len(pool.running) == 4
    assert pool.is_full

    release.set()
    while (completed := pool.wait()) is None:
        pass
    assert completed.result is True
    assert completed.was_slow
    pool.close()


def test_wake_interrupts_a_wait() -> None:
    """Ctrl-C must work while the server is not responding."""
    release = Event()
    pool = CallPool[int, bool](lambda _: release.wait(), concurrency=1, slow_seconds=3600)
    pool.submit(1)

    pool.wake()

    assert pool.wait() is None
    assert pool.active == {1}
    release.set()
    pool.close()
