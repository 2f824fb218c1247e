"""The watch hears of requests for as long as the process lives, whatever the API does meanwhile."""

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
from fakes.request_api import FakeRequestApi
from fakes.until import until

GONE = ApiUnreachable("connection refused", subject="https://api")


class ListeningWorld(FakeEnvironment):
    """A watch of requests for snapshots, in its thread."""

    def __init__(self) -> None:
        super().__init__()
        self.api, self.registry, self.news = FakeRequestApi(self.clock), CollectorRegistry(), Event()
        parts = RequestDependencies(
            section=KubernetesSection(),
            api=self.api,
            context=self.context,
            holder="here",
            controllers={},
            board=StatusBoard([]),
            leadership=FakeLeadership(),
            metrics=Counters(self.registry, REQUEST_COUNTERS),
        )
        self.watch = RequestWatch(RequestKind.SNAPSHOT, parts, on_change=self.news.set)

    def ask(self, name: str) -> RequestResource:
        return self.api.create(RequestSpec(RequestKind.SNAPSHOT, "prod", name))

    def wait_for(self, *names: str) -> None:
        """Return when the watch has told of news, and knows these requests."""
        until(lambda: self.news.is_set() and {each.name for each in self.watch.resources()} == set(names))
        self.news.clear()

    @property
    def is_followed(self) -> float | None:
        return self.registry.get_sample_value("etcd_dr_requests_followed", {"kind": "EtcdSnapshot"})


@pytest.fixture
def world() -> Iterator[ListeningWorld]:
    world = ListeningWorld()
    yield world
    world.watch.stop()


def test_what_comes_and_goes_is_heard_and_a_history_that_is_gone_is_listed_again(world: ListeningWorld) -> None:
    early = world.ask("early")
    world.watch.start()
    world.wait_for("early")

    world.ask("late")
    world.wait_for("early", "late")
    world.api.delete(early)
    world.wait_for("late")
    assert world.watch.list_count == 1
    with world.api._mutex:
        world.ask("meanwhile")
        world.api.forget_history()
    world.wait_for("late", "meanwhile")

    assert world.events.of("requests.unheard") == []


@pytest.mark.parametrize("failure", [GONE, ZeroDivisionError("not ours")], ids=["outage", "bug"])
def test_failure_is_told_once_and_does_not_make_it_deaf(world: ListeningWorld, failure: Exception) -> None:
    """One line at its beginning and one at its end, and a metric between."""
    world.ask("waiting")
    world.api.failure = failure
    world.watch.start()
    until(lambda: world.api.failures_met >= 2)
    assert world.is_followed == 0

    world.api.failure = None

    world.wait_for("waiting")
    until(lambda: world.events.of("requests.heard_again") and world.is_followed == 1)
    [told] = world.events.of("requests.unheard")
    assert ("bug" in str(told.fields.get("next_step"))) is (failure is not GONE)


def test_stop_does_not_wait_for_an_api_that_does_not_begin_to_answer(world: ListeningWorld) -> None:
    """That would cost the process its clean end, and other replicas the wait for its leases."""
    asked, ended = Event(), Event()

    def watch(*_: object, **__: object) -> None:
        asked.set()
        ended.wait(60)
        raise GONE

    world.api.watch = watch
    world.watch.start()
    assert asked.wait(60)

    has_ended = world.watch.stop()

    ended.set()
    assert not has_ended
