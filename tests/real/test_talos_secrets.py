"""End-to-end tests of the secrets and credentials of a Talos cluster, with files from the real talosctl."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta

import pytest

from real.peers.talos.kubernetes_data import write_kubernetes_data
from real.peers.talos.machine_config import MachineConfig, document, dump
from real.talos_site import Site, new_node

pytestmark = pytest.mark.suite("talos")


@pytest.fixture
def site(talos_simulator, tmp_path):
    """Talos 1.15 has P-384 CAs, and keeps its secrets in separate documents."""
    site = Site(talos_simulator(nodes=1, release="1.15.0"), tmp_path)
    write_kubernetes_data(site.simulator)
    site.back_up()
    return site


def test_node_from_new_secrets_is_refused_and_a_second_attempt_succeeds(site):
    simulator = site.simulator
    [address] = simulator.addresses
    site.lose_everything()
    secrets = simulator.new_secrets()
    config = simulator.generate_config(hostname="talos-1", secrets=secrets)
    machine = simulator.apply_config(simulator.add_blank_machine(address), config)
    access = ("--talosconfig", simulator.generate_talosconfig(secrets=secrets), "--talos-nodes", address)

    dry_run = site("restore", "--dry-run", *access)
    refused = site("restore", "--yes", "--allow-cluster-mismatch", *access)

    for result in (dry_run, refused):
        assert result.status > 1
        for difference in ("cluster.ca", "cluster.etcd.ca", "service account", "could not read its Secrets"):
            assert difference in " ".join((result.out + result.err).split())
    assert machine.node.etcd_directory_is_empty

    site.lose_everything()
    result = site.restore(new_node(simulator.add_blank_machine(address)))

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=1)


def test_snapshot_from_before_a_rotation_of_the_etcd_ca_is_restored(site):
    simulator = site.simulator
    [old] = simulator.machines
    rotated = MachineConfig(old.node.machine_config)
    other = MachineConfig(simulator.generate_config(secrets=simulator.new_secrets()))
    documents = [text for text in rotated.other_texts() if "EtcdCAConfig" not in text]
    config = "---\n".join([dump(rotated.main), *documents, dump(other.find("EtcdCAConfig"))])
    site.lose_everything()
    machine = simulator.apply_config(simulator.add_blank_machine(old.address), config)

    result = site("restore", "--yes", "--talosconfig", simulator.talosconfig(), "--talos-nodes", old.address)

    assert result.status == 0, result.err
    assert "the etcd CA differs" in " ".join((result.out + result.err).split())
    assert not machine.node.etcd_directory_is_empty


def test_stored_static_endpoints_replace_a_lost_kubernetes_endpoint(talos_simulator, tmp_path):
    site = Site(talos_simulator(nodes=2, release="1.15.0", is_air_gapped=True), tmp_path)
    simulator = site.simulator
    static = dump(document("StaticEndpointsConfig", addresses=simulator.addresses))
    for machine in simulator.machines:
        simulator.set_config(machine, f"{machine.node.machine_config}---\n{static}")
    site.back_up()
    simulator.destroy(simulator.machines[0])

    result = site.restore(new_node(simulator.add_blank_machine(), "talos-1"))

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=2)


@pytest.mark.parametrize("role", ["os:admin", "os:etcd:backup"], ids=["stored configuration", "only the data"])
def test_wrong_encryption_key_is_found_by_a_drill_and_before_the_wipe(talos_simulator, tmp_path, role):
    site = Site(talos_simulator(nodes=1), tmp_path)
    simulator = site.simulator
    [machine] = simulator.machines
    write_kubernetes_data(simulator)
    site.back_up(role=role)
    simulator.patch_config(machine, {"cluster": {"secretboxEncryptionSecret": simulator.new_secrets().secretbox_key}})
    boot_id = machine.boot_id
    access = ("--talosconfig", simulator.talosconfig())

    drill = site("drill", "run", *access).out
    assert "can decrypt 0 of 1" in drill
    assert ("contains a working file" in drill) is (role == "os:admin")
    for arguments in (["--dry-run"], ["latest", "--allow-data-loss", "--yes"]):
        result = site("restore", *arguments, *access)
        assert "could not read its Secrets" in result.out + result.err
        assert result.status > 1

    assert machine.boot_id == boot_id


@pytest.mark.suite("integration")
def test_objects_are_decrypted_with_a_machine_configuration_or_a_secrets_bundle(site):
    config = site.write_file("controlplane.yaml", site.simulator.machines[0].node.machine_config)
    show = ("objects", "show", "secret/db", "-n", "shop", "--from", "latest", "--show-secrets", "--encryption-config")

    for file in (config, site.simulator.secrets.path):
        assert "aHVudGVyMg==" in site(*show, file).out
    assert site(*show, site.simulator.new_secrets().path).status != 0


def test_unusable_talosconfig_is_replaced_with_the_stored_ca(site):
    simulator = site.simulator
    talosconfigs = {
        "expired": simulator.talosconfig("old", valid_until=datetime.now(UTC) - timedelta(days=1)),
        "another cluster": simulator.talosconfig("other", authority=simulator.new_secrets().authority),
        "no context": site.write_file("empty", 'context: ""\ncontexts: {}\n'),
    }

    for problem, talosconfig in talosconfigs.items():
        result = site("restore", "--dry-run", "--talosconfig", talosconfig, "--talos-nodes", *simulator.addresses)
        assert result.status <= 1, result.out
        assert problem in result.err

    site.lose_everything()
    result = site.restore(new_node(simulator.add_blank_machine(), "talos-1"), "--talosconfig", talosconfigs["expired"])

    assert result.status == 0, result.err


@pytest.mark.suite("integration")
def test_expired_talosconfig_fails_at_once_without_a_stored_ca(talos_simulator, tmp_path):
    site = Site(talos_simulator(nodes=1), tmp_path)
    site.back_up(role="os:etcd:backup")
    expired = site.simulator.talosconfig(valid_until=datetime.now(UTC) - timedelta(days=1))
    site.lose_everything()
    blank = site.simulator.add_blank_machine()

    result = site.restore(new_node(blank, "talos-1"), "--talosconfig", expired)

    assert "expired" in result.error["message"]
    assert blank.received == []


def test_default_talosconfig_is_named_and_its_workers_are_ignored(talos_simulator, tmp_path):
    """talhelper lists all nodes in the talosconfig."""
    site = Site(talos_simulator(nodes=2, machine_types={1: "worker"}), tmp_path)
    control_plane, worker = site.simulator.machines
    site.back_up()
    default = site.write_file(".talos/config", "")
    shutil.copy(site.simulator.talosconfig(nodes=site.simulator.addresses), default)

    for command in (["status"], ["members"], ["restore", "--dry-run"]):
        result = site(*command)
        assert result.status <= 1, result.out
        assert "using the Talos context 'talos-simulator'" in result.err
        assert worker.address not in result.out
    assert control_plane.hostname in site.cli("status", environment={"HOME": str(tmp_path)}).out

    shutil.copy(site.simulator.talosconfig(authority=site.simulator.new_secrets().authority), default)
    assert "the store does not list its cluster" in site("status").err
