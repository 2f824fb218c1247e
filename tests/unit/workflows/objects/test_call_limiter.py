"""The concurrency limit of CallLimiter, and its handling of slow calls."""

from __future__ import annotations

from threading import Event

from etcd_dr.workflows.objects.call_limiter import CallLimiter


def test_limits_concurrency_and_returns_exceptions_as_results() -> None:
    calls = CallLimiter[str, int](int, concurrency=2, slow_seconds=3600)
    calls.submit("10")
    assert not calls.is_full
    calls.submit("no number")
    assert calls.is_full

    first = calls.wait()
    assert not calls.is_full
    completed = {call.key: call for call in (first, calls.wait())}

    assert completed["10"].result == 10
    assert type(completed["no number"].error) is ValueError


def test_slow_calls_free_their_slots_up_to_a_limit() -> None:
    """The limit prevents flooding an unresponsive server with requests."""
    release = Event()
    calls = CallLimiter[int, bool](lambda _: release.wait(), concurrency=1, slow_seconds=0.01)

    for number in range(4):
        calls.submit(number)
        assert calls.wait() is None
    assert len(calls.running) == 4
    assert calls.is_full

    release.set()
    while (completed := calls.wait()) is None:
        pass
    assert completed.result is True
    assert completed.was_slow


def test_wake_interrupts_a_wait() -> None:
    """Ctrl-C must work while the server is not responding."""
    release = Event()
    calls = CallLimiter[int, bool](lambda _: release.wait(), concurrency=1, slow_seconds=3600)
    calls.submit(1)

    calls.wake()

    assert calls.wait() is None
    assert calls.active == {1}
    release.set()
