"""Talos nodes that boot with their data at new addresses, against the Talos API simulator with real etcd.

scenarios/planning/test_talos_moved.py covers the other combinations of addresses and member states.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from real.peers.talos import TalosSimulator
from real.talos_harness import StartSimulator, TalosHarness

pytestmark = pytest.mark.suite("talos")

LATE_VALUE = b"written after the snapshot"


def move_to_another_network(simulator: TalosSimulator) -> None:
    for machine in simulator.machines:
        simulator.move(machine)


def exchange_addresses(simulator: TalosSimulator) -> None:
    first, second = simulator.machines
    first_address, second_address = simulator.addresses
    simulator.move(first)
    simulator.power_off(first)
    simulator.move(second, first_address)
    simulator.move(first, second_address)


@pytest.mark.parametrize(("release", "nodes", "exchanges"), [("1.15.0", 3, False), ("1.14.9", 2, True)])
def test_rebuilds_the_cluster_at_its_new_addresses_without_loss(
    talos_simulator: StartSimulator, tmp_path: Path, release: str, nodes: int, exchanges: bool
) -> None:
    simulator = talos_simulator(release=release, nodes=nodes)
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    simulator.put(b"/late", LATE_VALUE)
    old_addresses = simulator.addresses
    for machine in simulator.machines:
        simulator.power_off(machine)
    (exchange_addresses if exchanges else move_to_another_network)(simulator)
    harness.cluster["talos"]["nodes"] = simulator.addresses

    finding = harness.wait_for_finding("etcd.readdressed")
    plan = harness.plan()
    result = harness.run_plan()

    assert any(address in finding["summary"] for address in old_addresses)
    assert plan["chosen"]["way"] == "rebuild"
    assert result.status == 0, result.err
    assert harness.is_recovered()
    assert [simulator.get(b"/late", machine=machine) for machine in simulator.machines] == [LATE_VALUE] * nodes
    assert {member.peerURLs[0] for member in simulator.members()} == {m.node.peer_url for m in simulator.machines}


def test_nodes_that_reach_one_member_at_its_old_address_need_no_recovery(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    simulator = talos_simulator(release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    for machine in simulator.machines[1:]:
        simulator.move(machine)
    harness.cluster["talos"]["nodes"] = simulator.addresses
    simulator.wait_until_healthy()

    candidates = harness("recover", "assess", "-o", "json").document["candidates"]

    assert candidates[0]["way"] == "nothing"
    assert harness.is_recovered()
