"""One look at a Talos control plane: failures are values, and what hangs ends at the deadline."""

from __future__ import annotations

import threading

from etcd_dr.adapters.context import SystemClock
from etcd_dr.domain.health.control_plane import TalosObservation
from etcd_dr.domain.nodes.talos import MACHINE_TYPE, TalosVersion
from etcd_dr.errors import AccessDenied, MemberTimeout, MemberUnreachable
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions, examine_talos
from fakes.talos import FakeFleet, FakeNode, FakePorts, observer_of


def look(fleet: FakeFleet, *, deadline: float = 60.0) -> TalosObservation:
    clock = SystemClock()
    etcd = EtcdCheckOptions(observer_of(fleet, clock=clock).observe)
    return examine_talos(fleet, fleet.nodes(), probe=FakePorts(False), clock=clock, deadline=deadline, etcd=etcd)


def test_answers_of_all_nodes_are_taken_in() -> None:
    """Each under its address."""
    fleet = FakeFleet(2)
    fleet["10.0.0.1:50000"].publish(MACHINE_TYPE, "machine-type", "controlplane")

    first, second = look(fleet).nodes

    assert first.machine_type.value == "controlplane"
    assert second.machine_type.value is None
    assert first.trustd.value is False


def test_question_that_is_refused_or_hangs_silences_no_other() -> None:
    fleet = FakeFleet.healthy(1)
    fleet["10.0.0.1:50000"].fail("ServiceList", AccessDenied("no"))
    fleet["10.0.0.1:50000"].fail("clock", MemberTimeout("silent"))

    [node] = look(fleet).nodes

    assert (node.services.failure_code, node.clock.failure_code) == ("etcd.denied", "etcd.timeout")
    assert all(answer.is_known for answer in (node.version, node.mounts, node.status))


def test_node_without_a_connection_is_asked_nothing_more() -> None:
    """Thirty questions would each wait for the same refusal."""
    fleet = FakeFleet(1)
    fleet["10.0.0.1:50000"].fail("Version", MemberUnreachable("connection refused"))

    examine_talos(fleet, fleet.nodes(), probe=FakePorts(False), clock=SystemClock(), deadline=60.0)

    assert fleet["10.0.0.1:50000"].asked == ["Version"]


def test_dead_node_is_a_value() -> None:
    fleet = FakeFleet(1)
    for call in ("Version", "EtcdStatus", "EtcdMemberList through quorum"):
        fleet["10.0.0.1:50000"].fail(call, MemberUnreachable("connection refused"))

    [node] = look(fleet).nodes

    assert not node.is_reachable


class HangingNode(FakeNode):
    """Does not answer about its version until the look is over."""

    released = threading.Event()

    def version(self, *, deadline: float) -> TalosVersion:
        self.released.wait()
        return super().version(deadline=deadline)


class HangingFleet(FakeFleet):
    def open(self, address: str) -> FakeNode:
        return HangingNode(address)


def test_call_that_ignores_its_deadline_holds_up_nobody() -> None:
    """A name lookup, say: the look ends, and the question is a failure."""
    [node] = look(HangingFleet(1), deadline=0.3).nodes
    HangingNode.released.set()

    assert node.version.failure_code == "etcd.timeout"
    assert node.status.was_attempted
