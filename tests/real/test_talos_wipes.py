"""A recovery on Talos wipes as little as possible, and erases no local volume without separate consent."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.workloads import SYSTEM_NAMESPACES, entry, make
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.errors import MemberTimeout
from etcd_dr.workflows.talos import wiping
from real.peers.talos import Machine
from real.talos_harness import SAVED_VALUE
from real.talos_site import Site

pytestmark = pytest.mark.suite("talos")

ROLLBACK = ("latest", "--allow-data-loss")


def add_volume(site: Site, machine: Machine, claim: str) -> Path:
    """Add a bound volume as local-path-provisioner does, and return its only file."""
    path = f"/var/mnt/local-path/pvc-{claim}"
    spec = {"claimRef": {"namespace": "shop", "name": claim}, "hostPath": {"path": path}}
    site.simulator.put(*entry(make("PersistentVolume", f"pvc-{claim}", spec=spec)))
    rows = machine.node.path(f"{path}/base/rows")
    rows.parent.mkdir(parents=True)
    rows.write_text("orders")
    return rows


def backed_up_site(talos_simulator, tmp_path, **settings) -> Site:
    site = Site(talos_simulator(**{"release": "1.15.0"} | settings), tmp_path)
    for namespace in SYSTEM_NAMESPACES:
        site.simulator.put(*entry(namespace))
    site.back_up()
    site.simulator.put(b"/kept", b"a mistake")
    return site


@pytest.mark.parametrize("release", ["1.14.9", "1.15.0"])
def test_wipes_only_the_etcd_partition(talos_simulator, tmp_path, release):
    site = backed_up_site(talos_simulator, tmp_path, nodes=1, release=release, etcd_volume=True)
    rows = add_volume(site, site.simulator.machines[0], "data-db-0")

    result = site.restore(*ROLLBACK, *site.access)

    assert result.status == 0, result.err
    assert site.simulator.get(b"/kept") == SAVED_VALUE
    assert rows.exists()


@pytest.mark.parametrize("release", ["1.9.6", "1.14.9", "1.15.0"])
def test_members_with_volumes_leave_and_the_node_without_volumes_is_wiped(talos_simulator, tmp_path, release):
    site = backed_up_site(talos_simulator, tmp_path, release=release)
    first, _, third = machines = site.simulator.machines
    files = [add_volume(site, first, "data-db-0"), add_volume(site, third, "data-db-1")]
    boot_ids = {machine.boot_id for machine in machines}

    result = site.restore(*ROLLBACK, *site.access)

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=3)
    assert {site.simulator.get(b"/kept", machine=machine) for machine in machines} == {SAVED_VALUE}
    assert all(file.exists() for file in files)
    assert boot_ids.isdisjoint(machine.boot_id for machine in machines)


@pytest.mark.suite("integration")
def test_erases_a_volume_only_after_a_separate_confirmation(talos_simulator, tmp_path):
    """The claim is newer than the snapshot."""
    site = backed_up_site(talos_simulator, tmp_path, nodes=1)
    [machine] = site.simulator.machines
    rows = add_volume(site, machine, "data-db-0")
    listed = f"claim shop/data-db-0 on {machine.address}"

    unattended = site.restore(*ROLLBACK, *site.access)
    dry_run = site("restore", *ROLLBACK, *site.access, "--dry-run")
    digest = site.save_plan("--snapshot", *ROLLBACK, *site.access)["digest"].rpartition(":")[2][:8]
    run_plan = ("recover", "run", "--plan", tmp_path / "plan.json", *site.access)
    saved = site(*run_plan, "--yes", "-o", "json")
    declined = site(*run_plan, stdin="\n")

    assert unattended.error["context"]["checks"] == saved.error["context"]["checks"] == "talos.local_volumes"
    assert listed in unattended.error["next_step"]
    assert listed in dry_run.out
    assert listed in declined.err
    assert declined.status == 130
    assert rows.exists()
    assert site.simulator.get(b"/kept") == b"a mistake"

    confirmed = site(*run_plan, stdin=f"yes\ndefault {digest}\n")

    assert confirmed.status == 0, confirmed.err
    assert site.simulator.get(b"/kept") == SAVED_VALUE
    assert not rows.exists()
    assert not any("pvc-data-db-0" in path.read_text() for path in site.store.glob("v1/*/recoveries/*/journal/*"))


def test_resume_asks_again_for_a_volume_that_is_newer_than_the_consent(talos_simulator, tmp_path):
    site = backed_up_site(talos_simulator, tmp_path, nodes=1)
    [machine] = site.simulator.machines
    add_volume(site, machine, "data-db-0")
    config = site.write_config(talos={"config_file": str(site.access[1]), "reboot_timeout": "3s"})
    digest = site.save_plan("--snapshot", *ROLLBACK, *site.access)["digest"].rpartition(":")[2][:8]
    machine.faults.hanging_calls.add("Reset")
    site("recover", "run", "--plan", tmp_path / "plan.json", "--config", config, stdin=f"yes\ndefault {digest}\n")
    machine.faults.hanging_calls.clear()
    rows = add_volume(site, machine, "data-db-1")

    unattended = site("recover", "resume", *site.access, "-o", "json")

    assert "shop/data-db-1" in unattended.error["next_step"]
    assert "shop/data-db-0" not in unattended.error["next_step"]
    assert rows.exists()

    confirmed = site("recover", "resume", *site.access, stdin="default\nyes\n")

    assert confirmed.status == 0, confirmed.err
    assert site.simulator.get(b"/kept") == SAVED_VALUE


@pytest.mark.parametrize("action", ["resume", "abort"])
def test_failed_leave_costs_no_volume_and_no_member(talos_simulator, tmp_path, monkeypatch, action):
    monkeypatch.setattr(wiping, "_LEAVE_SECONDS", 5.0)
    site = backed_up_site(talos_simulator, tmp_path)
    machines = site.simulator.machines
    files = [add_volume(site, machine, f"data-db-{number}") for number, machine in enumerate(machines[:2])]
    plan = site.save_plan("--snapshot", *ROLLBACK, *site.access)
    _, second = (step["node"] for step in plan["steps"] if step["kind"] == "talos-leave")
    leave_cluster = GrpclibTalosNode.leave_cluster

    def fail_on_second(node, *, deadline):
        if node.address.startswith(f"{second}:"):
            raise MemberTimeout("EtcdLeaveCluster request timed out")
        leave_cluster(node, deadline=deadline)

    with monkeypatch.context() as patch:
        patch.setattr(GrpclibTalosNode, "leave_cluster", fail_on_second)
        stopped = site("recover", "run", "--plan", tmp_path / "plan.json", *site.access, "--yes", "-o", "json")
    result = site("recover", action, *site.access, "--yes")

    assert "let the member try again" in stopped.error["next_step"]
    assert result.status == 0, result.err
    site.simulator.wait_until_healthy()
    site.assert_serves(b"/kept", members=3)
    assert site.simulator.get(b"/kept") == (SAVED_VALUE if action == "resume" else b"a mistake")
    assert all(file.exists() for file in files)


def test_does_not_ask_about_files_that_the_wipe_keeps_or_that_the_node_recreates(talos_simulator, tmp_path):
    site = backed_up_site(talos_simulator, tmp_path, nodes=1)
    [machine] = site.simulator.machines
    on_partition = site.simulator.add_user_volume(machine, "disk", "partition") / "rows"
    on_partition.write_text("orders")
    (site.simulator.add_user_volume(machine, "unused", "directory") / "empty").mkdir()
    for path in ("/var/lib/containerd/layer", "/var/log/pods/0.log", "/opt/cni/bin/flannel"):
        machine.node.path(path).parent.mkdir(parents=True, exist_ok=True)
        machine.node.path(path).touch()

    result = site.restore(*ROLLBACK, *site.access)

    assert result.status == 0, result.err
    assert on_partition.exists()


def test_rebuild_stops_for_a_directory_volume_unless_the_check_is_ignored(talos_simulator, tmp_path):
    site = backed_up_site(talos_simulator, tmp_path, nodes=2)
    survivor, lost = site.simulator.machines
    rows = site.simulator.add_user_volume(survivor, "cache", "directory") / "rows"
    rows.write_text("orders")
    site.simulator.power_off(lost)
    site.simulator.lose_data(lost)
    site.simulator.wait_until_waiting(lost)
    run_plan = ("recover", "run", "--plan", tmp_path / "plan.json", *site.access, "--yes", "-o", "json")

    site.save_plan("--method", "rebuild", *site.access)
    refused = site(*run_plan)

    assert f"on {survivor.address}, in /var/mnt/cache" in refused.error["next_step"]
    assert rows.exists()

    site.save_plan("--method", "rebuild", *site.access, "--ignore-check", "talos.local_volumes")
    result = site(*run_plan)

    assert result.status == 0, result.err
    assert "/var/mnt/cache" in result.err
    assert site.simulator.get(b"/kept", machine=lost) == b"a mistake"
