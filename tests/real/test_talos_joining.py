"""End-to-end tests of the conditions under which Talos nodes join a recovered cluster, against the simulator."""

from __future__ import annotations

from dataclasses import replace

import pytest

from real.peers.talos import Machine
from real.peers.talos.settings import Patch
from real.talos_harness import TalosHarness
from real.talos_site import Site, new_node

pytestmark = pytest.mark.suite("talos")

NO_DISCOVERY = {"cluster": {"discovery": {"enabled": False}}}


def endpoint_at(machine: Machine) -> Patch:
    return {"cluster": {"controlPlane": {"endpoint": f"https://{machine.address}:6443"}}}


def test_rolls_back_without_discovery_while_the_clocks_differ(talos_simulator, tmp_path):
    site = Site(talos_simulator(patches=[NO_DISCOVERY]), tmp_path)
    site.back_up()
    for machine in site.simulator.machines:
        machine.faults.clock_skew = 5.0

    result = site.restore("latest", "--allow-data-loss", "--talosconfig", site.simulator.talosconfig())

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=3)


def test_wipes_nothing_if_the_next_certificate_would_stay_invalid(talos_simulator, tmp_path):
    site = Site(talos_simulator(nodes=1), tmp_path)
    site.back_up()
    [machine] = site.simulator.machines
    machine.faults.clock_skew = 3600.0

    result = site.restore("latest", "--allow-data-loss", "--talosconfig", site.simulator.talosconfig())

    assert "clock" in result.error["message"]
    assert not machine.node.etcd_directory_is_empty


@pytest.mark.parametrize("load_balancer", [False, True])
def test_restores_all_machines_of_an_air_gapped_cluster(talos_simulator, tmp_path, load_balancer):
    site = Site(talos_simulator(nodes=2, is_air_gapped=True, load_balancer=load_balancer), tmp_path)
    site.back_up()
    old = list(site.simulator.machines)
    site.lose_everything()

    result = site.restore(*(new_node(site.simulator.add_blank_machine(m.address), m.hostname) for m in old))

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=2)


def test_survivor_is_wiped_only_after_the_lost_endpoint_is_corrected(talos_simulator, tmp_path):
    """Discovery is enabled, so only the installed machine shows that the service is unreachable."""
    site = Site(talos_simulator(nodes=2, is_air_gapped=True), tmp_path)
    site.back_up()
    lost, survivor = site.simulator.machines
    site.simulator.destroy(lost)
    blank = site.simulator.add_blank_machine()
    talos = {"config_file": str(site.simulator.talosconfig()), "nodes": [survivor.address], "reboot_timeout": "20s"}

    stopped = site.restore(new_node(blank, "talos-1"), "--config", site.write_config(talos=talos))
    assert "cannot find the cluster" in stopped.error["message"]
    assert f"https://{blank.address}:6443" in stopped.error["next_step"]
    assert not survivor.node.etcd_directory_is_empty
    site.simulator.patch_config(survivor, endpoint_at(blank.machine))
    result = site("recover", "resume")

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=2)


def test_does_not_replace_the_member_at_the_endpoint_until_it_can_find_the_others(talos_simulator, tmp_path):
    harness = TalosHarness(talos_simulator(is_air_gapped=True), tmp_path)
    harness.save_snapshot()
    first, second, _ = harness.simulator.machines
    harness.wipe(first)

    assert harness.plan()["chosen"]["way"] == "replace"
    refused = harness.run_plan()
    assert refused.error["context"]["checks"] == "talos.endpoint"
    assert f"https://{second.address}:6443" in refused.error["next_step"]
    harness.simulator.patch_config(first, endpoint_at(second))

    harness.simulator.wait_until_healthy()
    assert harness.is_recovered()


def test_reboots_nodes_that_have_stopped_trying_to_join(talos_simulator, tmp_path):
    harness = TalosHarness(talos_simulator(), tmp_path)
    harness.save_snapshot()
    simulator = harness.simulator
    _, *emptied = simulator.machines
    impatient = replace(simulator.settings.timings, join_timeout=0.0, join_attempt_timeout=0.1)
    for machine in emptied:
        simulator.power_off(machine)
    for machine in emptied:
        machine.node.settings = replace(simulator.settings, timings=impatient)
        simulator.lose_data(machine)
        simulator.wait_for_state(machine, "Failed")
        machine.node.settings = simulator.settings

    plan = harness.plan()
    result = harness.run_plan()

    assert sum("reboot the node" in effect["effect"] for effect in plan["chosen"]["effects"]) == 2
    assert result.status == 0, result.err
    assert harness.is_recovered()


def test_new_machine_does_not_join_with_the_version_from_before_an_upgrade(talos_simulator, tmp_path):
    def api_server(version: str) -> Patch:
        return {"cluster": {"apiServer": {"image": f"registry.k8s.io/kube-apiserver:v{version}"}}}

    site = Site(talos_simulator(patches=[api_server("1.33.0")]), tmp_path)
    site.back_up()
    for machine in site.simulator.machines:
        site.simulator.patch_config(machine, api_server("1.35.0"))
    lost = site.simulator.machines[2]
    site.simulator.destroy(lost)
    blank = site.simulator.add_blank_machine()

    refused = site.restore(new_node(blank, "talos-3"))
    assert refused.error["context"]["checks"] == "talos.version_skew"
    assert not blank.is_configured
    current = site.write_file("talos-3.yaml", lost.node.machine_config)
    result = site.restore(new_node(blank, "talos-3"), "--machine-config", current)

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=3)
