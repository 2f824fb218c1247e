"""What a request survives (outages, silence, many failures) and when it gives up, on a clock of the test."""

from __future__ import annotations

from contextlib import closing
from threading import Event
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.stores.s3.bucket import RetryPolicy
from etcd_dr.config.stores import S3Section, StoreSection
from etcd_dr.errors import Cancelled, StoreDenied, StoreUnreachable
from etcd_dr.wiring import open_store
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.events import RecordingEvents
from fakes.loopback import closed_port
from real.peers.particular_s3 import Asked, Habit, refuses
from real.store_settings import PART_BYTES, ServedBucket, save_snapshot

DEFAULTS = S3Section(bucket="backups")
UNAVAILABLE = (503, "ServiceUnavailable")
DEAD = refuses(lambda _: True, *UNAVAILABLE)


def outage(clock: FakeClock, *, at_request: int) -> Habit:
    """Return the habit of a store that is away for half a minute from its nth request on."""
    seen: list[float] = []

    def is_away(_: Asked) -> bool:
        seen.append(clock.monotonic())
        return len(seen) >= at_request and clock.monotonic() < seen[at_request - 1] + 30

    return refuses(is_away, *UNAVAILABLE)


def seconds_until_given_up(bucket: ServedBucket, ask: Any, *, saying: str | None = None) -> float:
    begun = bucket.clock.monotonic()
    with pytest.raises(StoreUnreachable, match=saying):
        ask()
    return bucket.clock.monotonic() - begun


@pytest.mark.slow
def test_outage_of_half_a_minute_costs_no_snapshot(bucket: ServedBucket) -> None:
    """Whichever request it begins with, those of the probe included."""
    store = bucket.open()
    save_snapshot(store)
    for number in range(1, len(bucket.requests) + 1):
        bucket.habits = [outage(bucket.clock, at_request=number)]
        bucket.objects.clear()
        store._probe_result = None

        save_snapshot(store)

        assert bucket.objects.keys() >= {"v1/data", "v1/manifest.json"}


@pytest.mark.parametrize(("seconds", "objects"), [(600, 1), pytest.param(0, 12, marks=pytest.mark.slow)])
def test_what_makes_an_object_gets_all_its_tries(bucket: ServedBucket, seconds: float, objects: int) -> None:
    """However long each takes to fail, and however many failed before: botocore's quota leaves one after nine."""

    def fails_but_for_the_last(_: Asked) -> bool:
        bucket.clock.advance(seconds)
        return len(bucket.requests) % DEFAULTS.attempts > 0

    store = bucket.open(refuses(fails_but_for_the_last, *UNAVAILABLE))
    for number in range(objects):
        store.put(f"v1/{number}", b"x", if_absent=False)

    assert (len(bucket.objects), len(bucket.requests)) == (objects, objects * DEFAULTS.attempts)


def test_outage_is_waited_out_once(bucket: ServedBucket) -> None:
    """A recovery whose store is gone writes dozens of journal entries; when the store is back, all is as before."""
    store = bucket.open(DEAD)

    took = [seconds_until_given_up(bucket, lambda: store.put("v1/a", b"x", if_absent=False)) for _ in range(3)]
    bucket.habits.clear()
    store.put("v1/back", b"x", if_absent=False)
    bucket.habits = [outage(bucket.clock, at_request=1)]
    store.put("v1/manifest.json", b"{}", if_absent=False)

    assert took[0] > 30
    assert max(took[1:]) < 1


def test_list_of_a_dead_store_ends_within_half_a_minute(bucket: ServedBucket) -> None:
    """The last look is taken near the end of it."""
    begun, asked_at = bucket.clock.monotonic(), []
    store = bucket.open(lambda _: asked_at.append(bucket.clock.monotonic() - begun), DEAD)

    assert seconds_until_given_up(bucket, lambda: list(store.list("v1/"))) <= 30
    assert asked_at[-1] > 25
    assert bucket.events.of("store.waits")[0].fields["store"] == "s3://backups/"


@pytest.mark.parametrize(("fail_fast", "least", "most"), [(True, 2, 4), (False, 25, 30)])
def test_port_that_refuses_is_told_soon_to_a_person(
    bucket: ServedBucket, fail_fast: bool, least: int, most: int
) -> None:
    """A mistyped port is no outage. What saves a snapshot waits all the same: the store may be starting."""
    with closed_port() as port:
        store = bucket.open(fail_fast=fail_fast, endpoint=f"http://127.0.0.1:{port}")

        took = seconds_until_given_up(bucket, lambda: list(store.list("v1/")), saying=f":{port}: Connection refused")

    assert least < took < most


def test_store_that_was_met_is_waited_for(bucket: ServedBucket) -> None:
    """When it refuses afterwards it is being restarted."""
    store = bucket.open(fail_fast=True)
    list(store.list("v1/"))

    bucket.stop()
    store._client.close()  # the connection that is still open to the one that ended

    assert seconds_until_given_up(bucket, lambda: list(store.list("v1/"))) > 25


def test_request_to_stop_ends_a_pause(bucket: ServedBucket) -> None:
    """An operator that is stopped in an outage ends at once; what it asks to clean up is tried once."""
    switch, bucket.habits = CancellationSwitch(), [DEAD]

    class StoppedAsItWaits(RecordingEvents):
        def emit(self, event: str, **rest: Any) -> None:
            switch.cancel("SIGTERM")

    context = fake_context(cancellation=switch, events=StoppedAsItWaits())
    with closing(open_store(StoreSection(name="offsite", s3=bucket.section()), context, None)) as store:
        with pytest.raises(Cancelled, match="SIGTERM"):
            store.put("v1/a", b"x", if_absent=False)
        asked = len(bucket.requests)
        with pytest.raises(StoreUnreachable):
            store.delete("v1/a")

    assert len(bucket.requests) == asked + 1


def test_what_no_waiting_cures_is_told_at_once(bucket: ServedBucket) -> None:
    with pytest.raises(StoreDenied, match="AccessDenied"):
        bucket.open(refuses(lambda _: True)).put("v1/a", b"x", if_absent=False)

    assert len(bucket.requests) == 1


def test_part_of_an_aborted_upload_is_not_tried_again(bucket: ServedBucket) -> None:
    """It would take space in the store once that is back."""
    waits, is_aborted = Event(), Event()

    def pause(_: float) -> None:
        waits.set()
        is_aborted.wait()

    store = bucket.open(refuses(lambda asked: "partNumber" in asked.query, *UNAVAILABLE), pause=pause)
    pending = store.begin_upload("v1/data")
    pending.write(bytes(PART_BYTES))
    waits.wait()

    pending.abort()
    is_aborted.set()
    pending._sender._executor.shutdown()

    assert sum("partNumber" in asked.query for asked in bucket.requests) == 1
    assert bucket.uploads == {}


def test_small_request_has_a_third_of_its_time_for_each_silence_and_no_more_than_is_left() -> None:
    """So that `call_timeout` holds for a store that says nothing. Bytes may stand still for as long as configured."""
    policy = RetryPolicy.for_calls(DEFAULTS)

    assert policy == RetryPolicy(idle_timeout_seconds=10.0, attempts=5, budget_seconds=30.0)
    assert [policy.attempt_timeout(elapsed_seconds=spent) for spent in (0, 26)] == [10, 4]
    assert policy.retry_delay(2, elapsed_seconds=20.5, last_attempt_seconds=10) is None
    assert RetryPolicy.for_transfers(DEFAULTS) == RetryPolicy(idle_timeout_seconds=30.0, attempts=5)
    assert DEFAULTS.connect_timeout.total_seconds() == 5
