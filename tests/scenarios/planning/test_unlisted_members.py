"""A node has lost its disk, and the store does not know that other members have joined."""

from __future__ import annotations

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.recovery.assessment import QuorumStatus
from fakes.etcd import FakeEtcdConnector


@pytest.fixture
def grown(planning: PlanningHarness) -> PlanningHarness:
    planning.set_members("cp1")
    planning.save_snapshot()
    planning.set_members("cp2", "cp1", "cp3")
    planning.set_nodes(["cp1"])
    planning.connector = FakeEtcdConnector(planning.cluster, endpoints=[planning.member("cp1").endpoint])
    planning.wipe("cp1")
    return planning


def test_finds_the_quorum_through_the_settings(grown: PlanningHarness) -> None:
    grown.update_launch_config("cp1", settings={"initial-cluster": "cp2=https://cp2.example:2380"})

    assert grown.observe().assessment.quorum is QuorumStatus.HELD


def test_finds_the_quorum_through_the_log(grown: PlanningHarness) -> None:
    grown.node("cp1").log_tail = ('{"msg":"added remote peer","remote-peer-urls":["https://cp3.example:2380"]}',)

    assert grown.observe().assessment.quorum is QuorumStatus.HELD


def test_ignores_a_former_member_in_the_settings(grown: PlanningHarness) -> None:
    grown.update_launch_config("cp1", settings={"initial-cluster": "old=https://old.example:2380"})

    assert grown.observe().assessment.quorum is QuorumStatus.LOST_FOR_GOOD
