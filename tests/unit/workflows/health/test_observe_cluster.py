"""The requests that the cluster observer sends, and its handling of requests that hang."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait

import pytest

from builders.health_monitor import LONG_TIMEOUT, MonitorHarness
from etcd_dr.adapters.context import SystemClock
from etcd_dr.concurrency import UniqueTasks
from etcd_dr.errors import EtcdError
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from fakes.clock import START_TIME

M1, M2, M3 = (f"https://m{number}.example:2379" for number in (1, 2, 3))


def test_healthy_members_are_fully_probed_without_hashkv() -> None:
    """HashKV blocks a member while it runs."""
    harness = MonitorHarness()

    observation = harness.observer.observe()

    assert observation.taken_at == START_TIME
    assert [observed.endpoint for observed in observation.endpoints] == [M1, M2, M3]
    for observed in observation.endpoints:
        assert all(
            result.is_known
            for result in (
                observed.status,
                observed.status_again,
                observed.members,
                observed.quorum_read,
                observed.alarms,
                observed.http.metrics,
            )
        )
    assert {peer.url for peer in observation.peer_certificates} == {
        member.list_entry.peer_urls[0] for member in harness.cluster.members
    }
    assert observation.local_certificates.is_known
    assert {method for _, method in harness.cluster.calls} == {"status", "member_list", "read", "alarms"}


def test_stopped_member_is_resolved_and_a_failed_request_does_not_affect_others() -> None:
    """The resolved addresses identify the member that an unreachable endpoint belongs to."""
    harness = MonitorHarness()
    harness.cluster["m2"].stop()
    harness.cluster["m3"].errors["member_list"] = EtcdError("internal error")
    harness.probe.addresses_by_host = {f"{member.name}.example": ("10.0.0.2",) for member in harness.cluster.members}

    healthy, stopped, failing = harness.observer.observe().endpoints

    assert stopped.status.failure_code == "etcd.unreachable"
    assert stopped.members.was_attempted is False
    assert stopped.status_again.was_attempted is False
    assert healthy.addresses == ()
    assert stopped.addresses == ("10.0.0.2",)
    assert failing.addresses == ()
    assert failing.members.failure_code == "etcd"
    assert failing.status.is_known
    assert failing.status_again.is_known


def test_no_http_requests_are_sent_without_a_probe() -> None:
    harness = MonitorHarness()

    observation = ClusterObserver(harness.connector, None, clock=harness.clock, options=LONG_TIMEOUT).observe()

    assert not any(observed.http.health.was_attempted for observed in observation.endpoints)
    assert observation.peer_certificates == ()
    assert observation.local_certificates.was_attempted is False


def test_uses_a_separate_http_url_and_can_skip_peer_ports() -> None:
    """With --listen-metrics-urls, the metrics and the server certificate are on different ports."""
    harness = MonitorHarness(options=ObserveOptions(deadline_seconds=60, http_urls={M1: "http://m1.example:2381"}))

    observation = harness.observer.observe(probe_peers=False)

    http_probes = {("probe_http", url) for url in ("http://m1.example:2381", M2, M3)}
    assert set(harness.probe.calls) == {*http_probes, ("certificate", M1)}
    assert observation.peer_certificates == ()
    assert observation.endpoints[0].http.certificate.value is not None
    assert observation.endpoints[0].http.certificate.value.source == M1


def test_invalid_endpoint_is_recorded_as_a_failure() -> None:
    [observation] = MonitorHarness(endpoints=["no endpoint"]).observer.observe().endpoints

    assert observation.status.failure_code == "config"


def test_discovered_members_are_skipped_if_no_time_remains() -> None:
    """`doctor` would discard the entire observation if it arrived after the timeout."""
    harness = MonitorHarness(endpoints=[M1, M2], options=ObserveOptions(deadline_seconds=60, total_seconds=0.01))

    assert [observed.endpoint for observed in harness.observer.observe().endpoints] == [M1, M2]


@pytest.fixture
def release() -> Iterator[threading.Event]:
    """An event that blocks hung tasks until the test finishes."""
    event = threading.Event()
    yield event
    event.set()


class SynchronizedTasks(UniqueTasks):
    """Applies the deadline only to the tasks in `hung`, so that a busy machine cannot time out the others.

    If `has_blocked` is specified, each wait also lasts until a hung task sets that event.
    """

    def __init__(self, hung: set[str], has_blocked: threading.Event | None = None) -> None:
        super().__init__()
        self.hung = hung
        self._has_blocked = has_blocked
        self._names: dict[Future[object], str] = {}

    def start(self, name: str, task: Callable[[], object]) -> Future[object] | None:
        future = super().start(name, task)
        if future is not None:
            self._names[future] = name
        return future

    def wait(self, futures: Sequence[Future[object]], timeout: float) -> None:
        for future in futures:
            if self._names[future] not in self.hung:
                future.result(60)
        if self._has_blocked is not None:
            assert self._has_blocked.wait(60)
        wait(futures, timeout)

    def join_hung_tasks(self) -> None:
        """Wait for the hung tasks after the test has unblocked them."""
        assert not wait(self._names, 60).not_done
        self.hung.clear()


def observer_with_short_timeout(
    harness: MonitorHarness, tasks: SynchronizedTasks, monkeypatch: pytest.MonkeyPatch
) -> ClusterObserver:
    monkeypatch.setattr("etcd_dr.workflows.health.observe_cluster.wait", tasks.wait)
    options = ObserveOptions(0.2)
    return ClusterObserver(harness.connector, harness.probe, clock=SystemClock(), options=options, tasks=tasks)


def test_hung_probe_times_out_and_is_not_repeated_until_it_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    """A DNS lookup can block beyond any deadline."""
    harness = MonitorHarness()
    peer_url = "https://m3.example:2380"
    unblock_http = harness.probe.block(M2)
    unblock_peer = harness.probe.block(peer_url)
    tasks = SynchronizedTasks(hung={f"http {M2}", f"peer {peer_url}"})
    observer = observer_with_short_timeout(harness, tasks, monkeypatch)

    observations = [observer.observe(), observer.observe()]
    unblock_http.set()
    unblock_peer.set()
    tasks.join_hung_tasks()

    assert harness.probe.calls.count(("probe_http", M2)) == 1
    for observation in observations:
        assert all(observed.status.is_known for observed in observation.endpoints)
        assert [observed.http.health.is_known for observed in observation.endpoints] == [True, False, True]
        assert observation.endpoints[1].http.health.failure_code == "etcd.timeout"
        certificates = {peer.url: peer.certificate for peer in observation.peer_certificates}
        assert certificates.pop(peer_url).failure_code == "etcd.timeout"
        assert [result.is_known for result in certificates.values()] == [True, True]
    assert observer.observe().endpoints[1].http.health.is_known


def test_responses_before_a_hung_grpc_call_are_kept(release: threading.Event, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = MonitorHarness()
    has_blocked = threading.Event()

    def block_member_list(endpoint: str, method: str) -> None:
        if endpoint == M2 and method == "member_list":
            has_blocked.set()
            release.wait()

    harness.cluster.on_call = block_member_list
    tasks = SynchronizedTasks(hung={f"identity {M2}"}, has_blocked=has_blocked)

    stuck = observer_with_short_timeout(harness, tasks, monkeypatch).observe().endpoints[1]

    assert stuck.status.is_known
    assert stuck.members.failure_code == "etcd.timeout"
    assert stuck.status_again.was_attempted is False
    assert harness.cluster.open_connections[M2] == 0
