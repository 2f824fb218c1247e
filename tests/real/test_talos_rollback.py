"""End-to-end tests of restoring a Talos cluster that has quorum, against the simulator with real etcd."""

from __future__ import annotations

import re
import shlex
from base64 import b64decode
from pathlib import Path

import pytest

from builders.upgrade import cluster_objects
from builders.workloads import SYSTEM_NAMESPACES, entry, make, node, volume
from etcd_dr.hints import hint_commands
from fakes.encrypted_values import encrypt_value
from real.lost_objects import open_admin_api
from real.peers.talos.kubernetes_data import write_kubernetes_data
from real.peers.talos.machine_config import lookup
from real.peers.talos.talosctl_program import run_talosctl
from real.talos_harness import SAVED_VALUE
from real.talos_site import Site, new_node

pytestmark = pytest.mark.suite("talos")


def test_rolls_back_a_running_cluster_and_keeps_a_snapshot_of_the_discarded_data(talos_simulator, tmp_path):
    site = Site(talos_simulator(), tmp_path)
    site.back_up()
    site.simulator.put(b"/kept", b"a mistake")
    access = ("--talosconfig", site.simulator.talosconfig())
    boot_ids = [machine.boot_id for machine in site.simulator.machines]

    assert "--allow-data-loss" in site.restore("latest", *access).error["next_step"]
    assert [machine.boot_id for machine in site.simulator.machines] == boot_ids
    result = site.restore("latest", "--allow-data-loss", *access)

    assert result.status == 0, result.err
    [report] = site.state.rglob("report.md")
    assert f"etcd-dr snapshot download --store {site.store} --identity {site.key} " in report.read_text()
    site.assert_serves(b"/kept", members=3)
    assert {site.simulator.get(b"/kept", machine=machine) for machine in site.simulator.machines} == {SAVED_VALUE}
    _, safety, _ = site("snapshot", "list", "-o", "json").document["snapshots"]
    assert site("snapshot", "download", safety["id"], "--to", tmp_path / "safety.db").status == 0
    assert b"a mistake" in (tmp_path / "safety.db").read_bytes()


@pytest.mark.suite("integration")
def test_bootstraps_with_the_changes_that_protect_workloads(talos_simulator, tmp_path):
    site = Site(talos_simulator(nodes=1), tmp_path)
    for document in (*SYSTEM_NAMESPACES, volume()):
        site.simulator.put(*entry(document))
    site.back_up()
    key, newer_node = entry(node("w2"))
    site.simulator.put(key, newer_node)

    result = site.restore("latest", "--allow-data-loss", "--talosconfig", site.simulator.talosconfig())

    assert result.status == 0, result.err
    assert result.document["report"]["workloads"]["compared_with"] == "the running cluster"
    assert site.simulator.get(key) == newer_node
    assert b"Retain" in site.simulator.get(entry(volume())[0])


def test_uses_the_keys_and_the_kubeconfig_of_the_nodes_for_the_workloads(talos_simulator, kube_apiserver, tmp_path):
    """The API server has its own etcd, in which the Deployment of the restore point does not exist."""
    site = Site(talos_simulator(nodes=1), tmp_path)
    site.simulator.forward_to_kubernetes(kube_apiserver.url, kube_apiserver.admin_tls)
    with open_admin_api(kube_apiserver) as api:
        system = api.get("/api/v1/namespaces/kube-system")
    secret = b64decode(lookup(site.simulator.machines[0].node.config.main, "cluster.secretboxEncryptionSecret"))
    web = make("Deployment", "web", spec={"replicas": 1}, status={"readyReplicas": 1})
    for key, value in map(entry, (system, make("Namespace", "default"), web)):
        site.simulator.put(key, encrypt_value("secretbox", secret, name="key2", value=value))
    site.back_up(role="os:etcd:backup")

    result = site.restore("latest", "--allow-data-loss", "--talosconfig", site.simulator.talosconfig())

    assert result.status == 0, result.err
    [workload] = result.document["report"]["availability"]["workloads"]
    assert (workload["name"], workload["reason"]) == ("web", "it no longer exists")


@pytest.mark.suite("integration")
def test_refuses_data_from_a_much_older_kubernetes_and_gives_the_talos_procedure(talos_simulator, tmp_path):
    site = Site(talos_simulator(nodes=1), tmp_path)
    write_kubernetes_data(site.simulator)
    key = b"/registry/pods/kube-system/kube-apiserver-cp1"
    site.simulator.put(key, cluster_objects({"cp1": "1.28.2"})[key])
    site.back_up()

    error = site.restore("latest", "--allow-data-loss", "--talosconfig", site.simulator.talosconfig()).error

    assert "from Kubernetes 1.28.2" in error["message"]
    assert "edit machineconfig" in error["next_step"]
    assert "1.28.2" in site("snapshot", "list").out
    assert "1.28.2" in site("snapshot", "show").out


def test_advice_for_a_blank_machine_resolves_the_version_difference(talos_simulator, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = Site(talos_simulator(nodes=1), tmp_path)
    write_kubernetes_data(site.simulator)
    key = b"/registry/pods/kube-system/kube-apiserver-cp1"
    site.simulator.put(key, cluster_objects({"cp1": "1.31.2"})[key])
    site.back_up()
    site.lose_everything()
    machine = new_node(site.simulator.add_blank_machine(), "talos-1")

    advice = site.restore(machine).error["next_step"]
    [download] = hint_commands(advice)
    site.cli(*shlex.split(download)[1:])
    config = Path(re.findall(r"--machine-config ([^`]+)", advice)[0])
    config.write_text(re.sub(r"(/kube[\w-]+):v[\d.]+", r"\1:v1.31.2", config.read_text()))
    result = site.restore(machine, "--machine-config", config)

    assert result.status == 0, result.err


def test_restores_over_an_empty_cluster_that_automation_has_bootstrapped(talos_simulator, tmp_path):
    site = Site(talos_simulator(nodes=1), tmp_path)
    simulator = site.simulator
    [old] = simulator.machines
    write_kubernetes_data(simulator)
    for number in range(50):
        simulator.put(b"/%d" % number, b"")
    site.back_up()
    site.lose_everything()
    machine = simulator.apply_config(simulator.add_blank_machine(old.address), old.node.machine_config)
    access = ("--talosconfig", simulator.generate_talosconfig())
    run_talosctl(simulator.settings.talosctl, *access, "--nodes", old.address, "bootstrap")
    simulator.wait_until_healthy()
    write_kubernetes_data(simulator, cluster_uid="recreated")
    boot_id = machine.boot_id

    status = site("status", *access)
    unconfirmed = site.restore(*access)
    declined = site("restore", *access, stdin="yes\nq\n")

    assert status.status == 2
    assert "etcd-dr restore" in status.out
    findings = site("status", "health", "-o", "json", *access).document["findings"]
    assert [found["evidence"]["revision"] for found in findings if found["code"] == "data.older_than_snapshot"] == [
        None
    ]
    assert "--allow-data-loss" in unconfirmed.error["next_step"]
    assert "A wipe cannot be undone" in declined.err
    assert machine.boot_id == boot_id

    result = site.restore(*access, "--allow-data-loss")

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=1)
    assert site("status", *access).status < 2


def test_node_that_rejoins_the_old_cluster_after_a_failed_wipe_is_wiped_again(talos_simulator, tmp_path):
    """With ETCD partitions, no member leaves, so the old cluster keeps its quorum if two wipes fail."""
    site = Site(talos_simulator(release="1.14.9", etcd_volume=True), tmp_path)
    simulator = site.simulator
    site.back_up()
    access = ("--talosconfig", simulator.talosconfig())
    for machine in simulator.machines[1:]:
        machine.faults.hanging_calls.add("Reset")
    talos = {"config_file": str(access[1]), "reboot_timeout": "10s"}

    failed = site.restore("latest", "--allow-data-loss", "--config", site.write_config(talos=talos))

    assert "talos-wipe" in failed.error["context"]["step"]
    simulator.wait_until_healthy()
    simulator.put(b"/kept", b"written between the attempts")
    for machine in simulator.machines:
        machine.faults.hanging_calls.clear()

    result = site("recover", "resume", *access)

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=3)
    assert {simulator.get(b"/kept", machine=machine) for machine in simulator.machines} == {SAVED_VALUE}
    assert "later writes were discarded too" in result.out
    values = []
    for copy in site.state.rglob("*.age"):
        values.append(site.cli("keys", "get", "/kept", "--from", copy, "--identity", site.key).out.strip())
    assert "/kept\nwritten between the attempts" in values
