"""The request watch keeps following requests despite Kubernetes API failures."""

from __future__ import annotations

from collections.abc import Iterator
from threading import Event

import pytest
from prometheus_client import CollectorRegistry

from builders.environment import FakeEnvironment
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.operator.requests import RequestKind, RequestResource, RequestSpec
from etcd_dr.errors import ApiUnreachable
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.requests import RequestDependencies, RequestWatch
from etcd_dr.operator.status import StatusBoard
from fakes.leadership import FakeLeadership
from fakes.polling import eventually
from fakes.request_api import FakeRequestApi

API_UNREACHABLE = ApiUnreachable("connection refused", subject="https://api")


@pytest.fixture
def api(env: FakeEnvironment) -> FakeRequestApi:
    return FakeRequestApi(env.clock)


@pytest.fixture
def registry() -> CollectorRegistry:
    return CollectorRegistry()


@pytest.fixture
def changed() -> Event:
    """Return the event that the watch sets after a change."""
    return Event()


@pytest.fixture
def watch(
    env: FakeEnvironment, api: FakeRequestApi, registry: CollectorRegistry, changed: Event
) -> Iterator[RequestWatch]:
    """Provide a watch of snapshot requests that has not been started."""
    dependencies = RequestDependencies(
        section=KubernetesSection(),
        api=api,
        context=env.context,
        holder="here",
        controllers={},
        board=StatusBoard([]),
        leadership=FakeLeadership(),
        metrics=Counters(registry, REQUEST_COUNTERS),
    )
    watch = RequestWatch(RequestKind.SNAPSHOT, dependencies, on_change=changed.set)
    yield watch
    watch.stop()


def request_snapshot(api: FakeRequestApi, name: str) -> RequestResource:
    return api.create(RequestSpec(RequestKind.SNAPSHOT, "prod", name))


def wait_for_requests(watch: RequestWatch, changed: Event, names: set[str]) -> None:
    """Wait until the watch has signaled a change and has cached exactly these requests."""
    eventually(lambda: changed.is_set() and {resource.name for resource in watch.resources()} == names)
    changed.clear()


def followed_metric(registry: CollectorRegistry) -> float | None:
    return registry.get_sample_value("etcd_dr_requests_followed", {"kind": "EtcdSnapshot"})


def test_follows_changes_and_lists_again_if_the_history_has_expired(
    env: FakeEnvironment, api: FakeRequestApi, changed: Event, watch: RequestWatch
) -> None:
    first = request_snapshot(api, "first")
    watch.start()
    wait_for_requests(watch, changed, {"first"})

    request_snapshot(api, "second")
    wait_for_requests(watch, changed, {"first", "second"})

    api.delete(first)
    wait_for_requests(watch, changed, {"second"})
    assert watch.list_count == 1

    with api._mutex:
        request_snapshot(api, "third")
        api.expire_history()
    wait_for_requests(watch, changed, {"second", "third"})
    assert env.events.named("requests.unheard") == []


@pytest.mark.parametrize(
    ("error", "is_bug"),
    [pytest.param(API_UNREACHABLE, False, id="outage"), pytest.param(ZeroDivisionError("unexpected"), True, id="bug")],
)
def test_logs_a_failure_once_and_recovers(
    env: FakeEnvironment,
    api: FakeRequestApi,
    registry: CollectorRegistry,
    changed: Event,
    watch: RequestWatch,
    error: Exception,
    is_bug: bool,
) -> None:
    request_snapshot(api, "waiting")
    api.failure = error
    watch.start()
    eventually(lambda: api.failed_calls >= 2)
    assert followed_metric(registry) == 0

    api.failure = None

    wait_for_requests(watch, changed, {"waiting"})
    eventually(lambda: env.events.named("requests.heard_again") and followed_metric(registry) == 1)
    [event] = env.events.named("requests.unheard")
    assert ("bug" in str(event.fields.get("next_step"))) is is_bug


def test_stop_does_not_wait_for_a_hanging_api_call(api: FakeRequestApi, watch: RequestWatch) -> None:
    """Waiting would prevent a clean shutdown, and other replicas would have to wait for the leases to expire."""
    is_hanging = Event()
    release = Event()

    def hang(*_: object, **__: object) -> None:
        is_hanging.set()
        release.wait(60)
        raise API_UNREACHABLE

    api.watch = hang
    watch.start()
    assert is_hanging.wait(60)

    has_thread_exited = watch.stop()

    release.set()
    assert not has_thread_exited
