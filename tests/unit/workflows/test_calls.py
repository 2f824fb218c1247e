"""Calls beside each other: how many run, and what a slow one holds up."""

from __future__ import annotations

from threading import Event

from etcd_dr.workflows.objects.call_pool import CallPool


def test_no_more_calls_run_than_may_and_what_one_raises_is_returned() -> None:
    calls = CallPool[str, int](int, concurrency=2, slow_seconds=3600)
    calls.submit("10")
    assert not calls.is_full
    calls.submit("no number")
    assert calls.is_full

    first = calls.wait()
    assert not calls.is_full
    ended = {each.key: each for each in (first, calls.wait())}

    assert (ended["10"].result, type(ended["no number"].error)) == (10, ValueError)
    calls.close()


def test_slow_call_gives_its_place_away_and_ends_later() -> None:
    """Not for ever: a server that answers nobody gets no thousand requests."""
    goes_on = Event()
    calls = CallPool[int, bool](lambda _: goes_on.wait(), concurrency=1, slow_seconds=0.01)

    for number in range(4):
        calls.submit(number)
        assert calls.wait() is None
    assert (len(calls.running), calls.is_full) == (4, True)

    goes_on.set()
    while (ended := calls.wait()) is None:
        pass
    assert (ended.result, ended.was_slow) == (True, True)
    calls.close()


def test_wait_ends_when_it_is_woken() -> None:
    """A person pressed Ctrl-C while the server says nothing."""
    goes_on = Event()
    calls = CallPool[int, bool](lambda _: goes_on.wait(), concurrency=1, slow_seconds=3600)
    calls.submit(1)

    calls.wake()

    assert calls.wait() is None
    assert calls.active == {1}
    goes_on.set()
    calls.close()
