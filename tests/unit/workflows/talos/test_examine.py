"""Inspection of a Talos control plane. Failures are returned as results, and hanging calls time out."""

from __future__ import annotations

import threading

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, MACHINE_TYPE, FileEntry, TalosVersion
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.errors import AccessDenied, MemberTimeout, MemberUnreachable
from etcd_dr.workflows.nodes.examine import EtcdCheckOptions
from etcd_dr.workflows.talos.examine import examine_talos
from fakes.talos import FakeFleet, FakePorts, FakeTalosNode, make_talos_observer


def examine(fleet: FakeFleet, *, deadline: float = 60.0) -> TalosObservation:
    clock = SystemClock()
    etcd = EtcdCheckOptions(make_talos_observer(fleet, clock=clock).observe)
    return examine_talos(fleet, fleet.nodes(), probe=FakePorts(False), clock=clock, deadline=deadline, etcd=etcd)


def test_collects_separate_results_for_every_node() -> None:
    fleet = FakeFleet(2)
    fleet["10.0.0.1:50000"].publish(MACHINE_TYPE, "machine-type", "controlplane")

    first, second = examine(fleet).nodes

    assert first.machine_type.value == "controlplane"
    assert second.machine_type.value is None
    assert first.trustd.value is False


@pytest.mark.parametrize(("names", "has_data"), [([".talos-learner"], False), ([".talos-learner", "copy.db"], True)])
def test_learner_marker_is_not_data(names: list[str], has_data: bool) -> None:
    fleet = FakeFleet(1)
    entries = tuple(FileEntry(name, 17, is_directory=False) for name in names)
    fleet["10.0.0.1:50000"].directories = {DATA_DIRECTORY: entries}

    [node] = examine(fleet).nodes

    assert node.has_data is has_data


def test_denied_or_timed_out_query_does_not_affect_other_queries() -> None:
    fleet = FakeFleet.healthy(1)
    fleet["10.0.0.1:50000"].fail("ServiceList", AccessDenied("no"))
    fleet["10.0.0.1:50000"].fail("clock", MemberTimeout("timed out"))

    [node] = examine(fleet).nodes

    assert node.services.failure_code == "etcd.denied"
    assert node.clock.failure_code == "etcd.timeout"
    assert all(result.is_known for result in (node.version, node.mounts, node.status))


def test_sends_no_more_queries_after_the_connection_fails() -> None:
    """Otherwise about thirty queries would wait for the same error."""
    fleet = FakeFleet(1)
    fleet["10.0.0.1:50000"].fail("Version", MemberUnreachable("connection refused"))

    examine_talos(fleet, fleet.nodes(), probe=FakePorts(False), clock=SystemClock(), deadline=60.0)

    assert fleet["10.0.0.1:50000"].calls == ["Version"]


def test_reports_an_unreachable_node_without_raising() -> None:
    fleet = FakeFleet(1)
    for call in ("Version", "EtcdStatus", "EtcdMemberList through quorum"):
        fleet["10.0.0.1:50000"].fail(call, MemberUnreachable("connection refused"))

    [node] = examine(fleet).nodes

    assert not node.is_reachable


class HangingNode(FakeTalosNode):
    """A node whose version query blocks until `released` is set."""

    released = threading.Event()

    def version(self, *, deadline: float) -> TalosVersion:
        self.released.wait()
        return super().version(deadline=deadline)


class HangingFleet(FakeFleet):
    def open(self, address: str) -> FakeTalosNode:
        return HangingNode(address)


def test_call_that_ignores_its_deadline_is_reported_as_a_timeout() -> None:
    """A DNS lookup is an example of such a call."""
    HangingNode.released.clear()
    try:
        [node] = examine(HangingFleet(1), deadline=0.3).nodes
    finally:
        HangingNode.released.set()

    assert node.version.failure_code == "etcd.timeout"
    assert node.status.was_attempted
