"""One observation: what is asked, what is not asked, and that nothing holds it up."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.domain.members.observation import Observation
from etcd_dr.errors import EtcdError
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.lanes import Lanes
from fakes.clock import MORNING, FakeClock
from scenarios.health_world import PATIENT, HealthWorld

M1, M2, M3 = (f"https://m{number}.example:2379" for number in (1, 2, 3))


def test_every_question_of_a_healthy_member_is_answered_and_no_hash_is_asked_for() -> None:
    """HashKV stops a member while it runs."""
    world = HealthWorld()

    seen = world.observer.observe()

    assert (seen.taken_at, [e.endpoint for e in seen.endpoints]) == (MORNING, [M1, M2, M3])
    for e in seen.endpoints:
        assert all(
            each.is_known for each in (e.status, e.status_again, e.members, e.quorum_read, e.alarms, e.http.metrics)
        )
    assert {p.url for p in seen.peer_certificates} == {m.row.peer_urls[0] for m in world.cluster.members}
    assert seen.local_certificates.is_known
    assert {method for _, method in world.cluster.calls} == {"status", "member_list", "read", "alarms"}


def test_of_a_dead_member_only_the_name_is_looked_up_and_one_failed_call_takes_no_other_with_it() -> None:
    """By the addresses behind the name the member is found that the endpoint belongs to."""
    world = HealthWorld()
    world.stop("m2")
    world.cluster["m3"].errors["member_list"] = EtcdError("internal error")
    world.probe.names = {f"{member.name}.example": ("10.0.0.2",) for member in world.cluster.members}

    sound, dead, bent = world.observer.observe().endpoints

    assert (dead.status.failure_code, dead.members.was_attempted, dead.status_again.was_attempted) == (
        "etcd.unreachable",
        False,
        False,
    )
    assert (sound.addresses, dead.addresses, bent.addresses) == ((), ("10.0.0.2",), ())
    assert (bent.members.failure_code, bent.status.is_known, bent.status_again.is_known) == ("etcd", True, True)


def test_without_a_probe_nothing_is_asked_over_http() -> None:
    world = HealthWorld()

    seen = ClusterObserver(world.connector, None, clock=world.clock, options=PATIENT).observe()

    assert not any(e.http.health.was_attempted for e in seen.endpoints)
    assert (seen.peer_certificates, seen.local_certificates.was_attempted) == ((), False)


def test_pages_can_be_served_elsewhere_and_peer_ports_left_alone() -> None:
    """--listen-metrics-urls: pages at one port, the certificate that clients meet at the other."""
    world = HealthWorld(options=ObserveOptions(deadline_seconds=60, http_urls={M1: "http://m1.example:2381"}))

    seen = world.observer.observe(probe_peers=False)

    visits = {("visit", url) for url in ("http://m1.example:2381", M2, M3)}
    assert set(world.probe.calls) == {*visits, ("certificate", M1)}
    assert seen.peer_certificates == ()
    assert seen.endpoints[0].http.certificate.value is not None
    assert seen.endpoints[0].http.certificate.value.source == M1


def test_unusable_configuration_is_a_value_and_raises_nothing() -> None:
    [seen] = HealthWorld(endpoints=["no endpoint"]).observer.observe().endpoints

    assert seen.status.failure_code == "config"


def test_members_that_are_found_late_have_what_is_left_of_the_time() -> None:
    """Here nothing is: a round that came after the doctor has gone would be lost with all that it knows."""
    world = HealthWorld(endpoints=[M1, M2], options=ObserveOptions(deadline_seconds=60, total_seconds=0.01))

    assert [each.endpoint for each in world.observer.observe().endpoints] == [M1, M2]


@pytest.fixture
def release() -> Iterator[threading.Event]:
    """What hangs waits for this, which is set at the end of the test."""
    event = threading.Event()
    yield event
    event.set()


def hasty(world: HealthWorld) -> ClusterObserver:
    return ClusterObserver(world.connector, world.probe, clock=SystemClock(), options=ObserveOptions(0.2))


def look_until(is_enough: Callable[[Observation], bool], look: Callable[[], Observation]) -> Observation:
    """Return the first look that got the answers there are: a pause of the machine costs a short one any of them."""
    return next(seen for seen in (look() for _ in range(60)) if is_enough(seen))


def test_what_hangs_is_told_as_silent_and_not_asked_again_until_it_comes_back() -> None:
    """As a name lookup does, beyond every deadline; everything else is there."""
    world, peer = HealthWorld(), "https://m3.example:2380"
    held, observer = [world.probe.hold(M2), world.probe.hold(peer)], hasty(world)

    def has_the_rest(seen: Observation) -> bool:
        answers = [answer for e in seen.endpoints for answer in (e.status, e.http.health)]
        return sum(answer.is_known for answer in (*answers, *(p.certificate for p in seen.peer_certificates))) == 7

    rounds = [look_until(has_the_rest, observer.observe) for _ in range(2)]
    visits = world.probe.calls.count(("visit", M2))
    for event in held:
        event.set()

    assert visits == 1
    for seen in rounds:
        assert seen.endpoints[1].http.health.failure_code == "etcd.timeout"
        assert {p.url: p.certificate.failure_code for p in seen.peer_certificates}[peer] == "etcd.timeout"
    assert look_until(lambda seen: seen.endpoints[1].http.health.is_known, observer.observe)


def test_member_that_hangs_in_grpc_keeps_what_it_said_before(release: threading.Event) -> None:
    world = HealthWorld()
    world.cluster.on_call = lambda endpoint, method: (endpoint, method) == (M2, "member_list") and release.wait()

    # By another observer each time: one does not ask again what hangs.
    stuck = look_until(lambda seen: seen.endpoints[1].status.is_known, lambda: hasty(world).observe()).endpoints[1]

    assert (stuck.members.failure_code, stuck.status_again.was_attempted) == ("etcd.timeout", False)
    assert world.cluster.open_connections[M2] == 0


def test_lanes_ask_side_by_side_and_free_their_names() -> None:
    """Each needs the others to be under way, so one after the other they would hang."""
    lanes, meeting = Lanes(FakeClock()), threading.Barrier(3)

    started = [lanes.start(f"lane {n}", lambda: meeting.wait(60)) for n in range(3)]
    lanes.wait(started, until=FakeClock().monotonic() + 60)

    assert all(lane.is_done for lane in started)
    assert not lanes.start("lane 0", lambda: None).was_rejected


def test_lanes_that_hang_are_bounded_not_asked_again_and_not_waited_for(release: threading.Event) -> None:
    """So one thread is lost for each name at most, whatever a member list says, and there is one deadline for all."""
    clock = FakeClock()
    lanes, until = Lanes(clock, limit=4), clock.monotonic() + 3600
    lanes.start("dns", release.wait)
    again = lanes.start("dns", lambda: pytest.fail("must not run"))
    started = [lanes.start(f"lane {n}", release.wait) for n in range(9)]
    clock.advance(3600)

    lanes.wait(started, until=until)

    assert (again.was_rejected, again.is_done) == (True, True)
    assert [lane.was_rejected for lane in started] == [lane.is_done for lane in started] == [False] * 3 + [True] * 6


def test_lane_that_ends_in_an_error_is_done_and_frees_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """A defect must not look like a member that hangs."""
    errors: queue.Queue[object] = queue.Queue()
    monkeypatch.setattr(threading, "excepthook", lambda hook: errors.put(hook.exc_type))  # the interpreter's, not ours
    lanes = Lanes(FakeClock())

    lane = lanes.start("broken", lambda: {}["missing"])

    assert errors.get(timeout=60) is KeyError
    assert lane.is_done
    assert not lanes.start("broken", lambda: None).was_rejected


def test_lane_for_which_there_was_no_thread_does_not_count_as_hanging() -> None:
    """A pod at its limit of processes must not be blind to a member until it is started again."""
    lanes = Lanes(FakeClock())
    before = threading.stack_size(1 << 46)  # more than there is: no thread can be made
    try:
        with pytest.raises(RuntimeError):
            lanes.start("m1", lambda: None)
    finally:
        threading.stack_size(before)

    assert not lanes.start("m1", lambda: None).was_rejected
