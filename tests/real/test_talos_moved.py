"""Talos nodes that boot with their data at new addresses, against the Talos API simulator with real etcd.

scenarios/planning/test_talos_moved.py covers the other combinations of addresses and member states.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from real.peers.talos import Machine, TalosSimulator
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


def make_leader(simulator: TalosSimulator, machine: Machine) -> None:
    member = next(member for member in simulator.members() if member.name == machine.hostname)
    tls = simulator.etcd_tls
    endpoints = ",".join(other.node.client_url for other in simulator.machines if other.is_on)
    options = (f"--endpoints={endpoints}", f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}")
    command = [str(simulator.settings.binaries.etcdctl), *options, "move-leader", f"{member.ID:x}"]
    subprocess.run(command, check=True, capture_output=True, timeout=60)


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


def test_replaces_a_moved_member_that_cannot_reach_the_moved_leader(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    """The second node needs no recovery. The third node has missed its move, so neither of the two finds the other."""
    simulator = talos_simulator(release="1.15.0")
    _, second, third = simulator.machines
    harness = TalosHarness(simulator, tmp_path)
    harness.save_snapshot()
    simulator.power_off(third)
    simulator.move(second)
    simulator.wait_until_healthy()
    make_leader(simulator, second)
    simulator.move(third)
    simulator.wait_for_state(third, "Running")  # Until then, the member is only stopped, and a start could help.
    harness.cluster["talos"]["nodes"] = simulator.addresses

    plan = harness.plan()
    result = harness.run_plan()

    assert (plan["chosen"]["way"], plan["chosen"]["target"]) == ("replace", third.hostname)
    assert result.status == 0, result.err
    assert harness.is_recovered()
