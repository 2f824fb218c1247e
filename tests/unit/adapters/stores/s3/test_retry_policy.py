"""Tests when S3 requests are retried and when they fail. Delays elapse on a fake clock."""

from __future__ import annotations

from contextlib import closing
from threading import Event
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.stores.s3.bucket import RetryPolicy
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import Cancelled, StoreDenied, StoreUnreachable
from etcd_dr.wiring.stores import open_store
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.events import RecordingEvents
from fakes.loopback import closed_port
from real.peers.mock_s3 import MockRequest, Quirk, rejects_requests
from real.store_settings import PART_BYTES, ServedBucket, save_snapshot

DEFAULTS = S3Section(bucket="backups")
UNAVAILABLE = (503, "ServiceUnavailable")
ALWAYS_UNAVAILABLE = rejects_requests(lambda _: True, *UNAVAILABLE)


def outage(clock: FakeClock, *, at_request: int) -> Quirk:
    """Make the store unavailable for 30 seconds, starting at request number `at_request`."""
    request_times: list[float] = []

    def is_down(_: MockRequest) -> bool:
        request_times.append(clock.monotonic())
        return len(request_times) >= at_request and clock.monotonic() < request_times[at_request - 1] + 30

    return rejects_requests(is_down, *UNAVAILABLE)


def seconds_until_failure(bucket: ServedBucket, operation: Any, *, match: str | None = None) -> float:
    started_at = bucket.clock.monotonic()
    with pytest.raises(StoreUnreachable, match=match):
        operation()
    return bucket.clock.monotonic() - started_at


@pytest.mark.suite("integration")
def test_snapshot_upload_survives_a_30_second_outage(bucket: ServedBucket) -> None:
    """The outage starts at each request in turn, including the requests of the probe."""
    store = bucket.open()
    save_snapshot(store)
    for number in range(1, len(bucket.requests) + 1):
        bucket.quirks = [outage(bucket.clock, at_request=number)]
        bucket.objects.clear()
        store._probe_result = None

        save_snapshot(store)

        assert bucket.objects.keys() >= {"v1/data", "v1/manifest.json"}


@pytest.mark.parametrize(
    ("attempt_seconds", "object_count"), [(600, 1), pytest.param(0, 12, marks=pytest.mark.suite("integration"))]
)
def test_every_write_gets_all_attempts(bucket: ServedBucket, attempt_seconds: float, object_count: int) -> None:
    """Neither slow attempts nor earlier failures reduce the number of attempts.

    With botocore's retry quota, a write would get only one attempt after nine such writes.
    """

    def fails_until_last_attempt(_: MockRequest) -> bool:
        bucket.clock.advance(attempt_seconds)
        return len(bucket.requests) % DEFAULTS.attempts > 0

    store = bucket.open(rejects_requests(fails_until_last_attempt, *UNAVAILABLE))
    for number in range(object_count):
        store.put(f"v1/{number}", b"x", if_absent=False)

    assert len(bucket.objects) == object_count
    assert len(bucket.requests) == object_count * DEFAULTS.attempts


def test_only_the_first_request_of_an_outage_waits(bucket: ServedBucket) -> None:
    """A recovery writes dozens of journal entries, even if the store is down. A success restores normal retries."""
    store = bucket.open(ALWAYS_UNAVAILABLE)

    durations = [seconds_until_failure(bucket, lambda: store.put("v1/a", b"x", if_absent=False)) for _ in range(3)]
    bucket.quirks.clear()
    store.put("v1/back", b"x", if_absent=False)
    bucket.quirks = [outage(bucket.clock, at_request=1)]
    store.put("v1/manifest.json", b"{}", if_absent=False)

    assert durations[0] > 30
    assert max(durations[1:]) < 1


def test_listing_retries_for_almost_30_seconds(bucket: ServedBucket) -> None:
    started_at = bucket.clock.monotonic()
    request_times = []
    store = bucket.open(lambda _: request_times.append(bucket.clock.monotonic() - started_at), ALWAYS_UNAVAILABLE)

    assert seconds_until_failure(bucket, lambda: list(store.list("v1/"))) <= 30
    assert request_times[-1] > 25
    assert bucket.events.named("store.waits")[0].fields["store"] == "s3://backups/"


@pytest.mark.parametrize(("fail_fast", "min_seconds", "max_seconds"), [(True, 2, 4), (False, 25, 30)])
def test_fail_fast_shortens_the_wait_for_a_closed_port(
    bucket: ServedBucket, fail_fast: bool, min_seconds: int, max_seconds: int
) -> None:
    """A user should see a mistyped port quickly. A backup still waits, because the store may be starting."""
    with closed_port() as port:
        store = bucket.open(fail_fast=fail_fast, endpoint=f"http://127.0.0.1:{port}")

        elapsed_seconds = seconds_until_failure(
            bucket, lambda: list(store.list("v1/")), match=f":{port}: Connection refused"
        )

    assert min_seconds < elapsed_seconds < max_seconds


def test_fail_fast_still_waits_for_a_store_that_has_responded_before(bucket: ServedBucket) -> None:
    """Such a store is probably restarting."""
    store = bucket.open(fail_fast=True)
    list(store.list("v1/"))

    bucket.stop()
    store.close()  # Drop the pooled connection to the stopped server.

    assert seconds_until_failure(bucket, lambda: list(store.list("v1/"))) > 25


def test_cancellation_stops_retries_and_allows_one_cleanup_attempt(bucket: ServedBucket) -> None:
    """The operator must shut down promptly during an outage."""
    switch = CancellationSwitch()
    bucket.quirks = [ALWAYS_UNAVAILABLE]

    class CancelOnFirstEvent(RecordingEvents):
        def emit(self, event: str, **fields: Any) -> None:
            switch.cancel("SIGTERM")

    context = fake_context(cancellation=switch, events=CancelOnFirstEvent())
    with closing(open_store(StoreSection(name="offsite", s3=bucket.section()), context, None)) as store:
        with pytest.raises(Cancelled, match="SIGTERM"):
            store.put("v1/a", b"x", if_absent=False)
        request_count = len(bucket.requests)
        with pytest.raises(StoreUnreachable):
            store.delete("v1/a")

    assert len(bucket.requests) == request_count + 1


def test_does_not_retry_a_permanent_error(bucket: ServedBucket) -> None:
    with pytest.raises(StoreDenied, match="AccessDenied"):
        bucket.open(rejects_requests(lambda _: True)).put("v1/a", b"x", if_absent=False)

    assert len(bucket.requests) == 1


def test_does_not_retry_a_part_of_an_aborted_upload(bucket: ServedBucket) -> None:
    """The part would use storage space after the store recovers."""
    is_waiting = Event()
    is_aborted = Event()

    def pause(_: float) -> None:
        is_waiting.set()
        is_aborted.wait()

    store = bucket.open(rejects_requests(lambda request: "partNumber" in request.query, *UNAVAILABLE), pause=pause)
    pending = store.begin_upload("v1/data")
    pending.write(bytes(PART_BYTES))
    is_waiting.wait()

    pending.abort()
    is_aborted.set()
    pending._sender._executor.shutdown()

    assert sum("partNumber" in request.query for request in bucket.requests) == 1
    assert bucket.uploads == {}


def test_attempt_timeout_is_a_third_of_the_budget_or_the_remaining_time() -> None:
    """This enforces `call_timeout` if the store never responds. Transfers get the full configured idle timeout."""
    policy = RetryPolicy.for_calls(DEFAULTS)

    assert policy == RetryPolicy(idle_timeout_seconds=10.0, attempts=5, budget_seconds=30.0)
    assert [policy.attempt_timeout(elapsed_seconds=elapsed) for elapsed in (0, 26)] == [10, 4]
    assert policy.retry_delay(2, elapsed_seconds=20.5, last_attempt_seconds=10) is None
    assert RetryPolicy.for_transfers(DEFAULTS) == RetryPolicy(idle_timeout_seconds=30.0, attempts=5)
    assert DEFAULTS.connect_timeout.total_seconds() == 5
