"""A second bootstrap on Talos creates a second cluster. Talos reports neither cluster IDs nor revisions."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.hints import hint_commands
from real.peers.talos import Machine, TalosSimulator
from real.talos_site import Site

pytestmark = pytest.mark.suite("talos")


def talosctl(site: Site, machine: Machine, *arguments: object) -> None:
    options = (*site.access, "-e", machine.address, "-n", machine.address)
    subprocess.run(list(map(str, (site.simulator.settings.talosctl, *options, *arguments))), check=True)


def bootstrap_twice(site: Site) -> None:
    """Leave the first node with a new cluster and the longer Raft log, and the second with the restored data."""
    simulator = site.simulator
    empty, restored = simulator.machines
    snapshot = site.directory / "manual.db"
    simulator.put(b"/kept", b"value")
    talosctl(site, restored, "etcd", "snapshot", snapshot)
    empty.faults.never_joins = True
    for machine in simulator.machines:
        simulator.power_off(machine)
    for machine in simulator.machines:
        simulator.lose_data(machine)
    for machine in simulator.machines:
        simulator.wait_for_state(machine, "Preparing")
    talosctl(site, restored, "bootstrap", "--recover-from", snapshot)
    talosctl(site, empty, "bootstrap")
    simulator.wait_until_healthy()
    for number in range(20):
        simulator.put(b"/stray/%d" % number, b"value", machine=empty)
    simulator.put(b"/since", b"value", machine=restored)
    empty.faults.never_joins = False


def test_user_saves_both_clusters_and_restores_the_chosen_one(
    talos_simulator: Callable[..., TalosSimulator], tmp_path: Path
) -> None:
    """The talosconfig lists no nodes, so they are discovered from the member lists."""
    site = Site(talos_simulator(nodes=2), tmp_path)
    bootstrap_twice(site)

    health = site("status", "health", *site.access, "-o", "json").document["findings"]
    doctor = site("doctor", *site.access, "-o", "json").document["findings"]
    refused = site.cli("snapshot", "save", *site.access, tmp_path / "one.db", "-o", "json")
    unattended = site.restore(*site.access)
    for command in hint_commands(refused.error["next_step"])[:2]:
        _, *arguments, file_name = shlex.split(command)
        assert site.cli(*arguments, tmp_path / file_name).status == 0
    restored = site.restore(tmp_path / "cluster-2.db", "--allow-data-loss", *site.access)

    codes = {finding["code"] for finding in health}
    assert "cluster.several_ids" in codes
    assert codes.isdisjoint({"member.not_listed", "endpoint.foreign"})
    assert "etcd.views_differ" in {finding["code"] for finding in doctor}
    assert refused.error["code"] == "etcd.foreign_cluster"
    assert unattended.status != 0
    assert restored.status == 0, restored.err
    site.assert_serves(b"/since", members=2)


def test_user_rebuilds_from_the_cluster_that_is_listed_second(
    talos_simulator: Callable[..., TalosSimulator], tmp_path: Path
) -> None:
    site = Site(talos_simulator(nodes=2), tmp_path)
    site.back_up()
    bootstrap_twice(site)

    site.save_plan("--method", "rebuild", "--member", "talos-2", *site.access)
    result = site("recover", "run", "--plan", tmp_path / "plan.json", "--yes", *site.access)

    assert result.status == 0, result.err
    site.assert_serves(b"/since", members=2)
