"""End-to-end tests of replacing lost Talos machines, against the Talos API simulator with real etcd and etcdutl.

Unless a test says otherwise, the user has only the store and the key. unit/domain/talos/test_maintenance.py and
unit/domain/talos/test_new_machines.py cover the individual rules.
"""

from __future__ import annotations

import base64
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.workflows.recovery.steps import handlers
from etcd_dr.workflows.recovery.steps.platform import StepHandler
from real.peers.talos.generation import document, installer_image, static_address, unattended_install
from real.peers.talos.kubernetes_data import write_kubernetes_data
from real.peers.talos.maintenance import BlankMachine
from real.talos_harness import StartSimulator, step_kinds, verification
from real.talos_site import Site, new_node

pytestmark = pytest.mark.suite("talos")

StartSite = Callable[..., Site]


@pytest.fixture
def start_site(talos_simulator: StartSimulator, tmp_path: Path) -> StartSite:
    return lambda **settings: Site(talos_simulator(**settings), tmp_path)


def stall_in_installation(site: Site, blank: BlankMachine, *, replaces: str, nodes: list[str]) -> None:
    """Run a recovery that times out while the machine installs Talos. The installation then continues."""
    blank.may_install = False
    talos = {"config_file": str(site.simulator.talosconfig()), "nodes": nodes, "reboot_timeout": "2s"}
    stalled = site.restore(new_node(blank, replaces), "--config", site.write_config(talos=talos))
    assert "talos-apply-config" in stalled.error["context"]["step"]
    blank.may_install = True


@pytest.mark.suite("integration")
def test_restores_all_machines_at_new_addresses(start_site: StartSite) -> None:
    site = start_site(release="1.14.9")
    site.back_up()
    configs = [machine.node.machine_config.encode() for machine in site.simulator.machines]
    site.lose_everything()
    blanks = [site.simulator.add_blank_machine() for _ in range(3)]

    result = site.restore(*(new_node(blank, f"talos-{number}") for number, blank in enumerate(blanks, start=1)))

    assert result.status == 0, result.err
    assert result.document["way"] == "restore"
    site.assert_serves(b"/kept", members=3)
    assert [blank.received[-1] for blank in blanks] == configs
    assert "Route the Kubernetes endpoint" in result.out
    newest = site("snapshot", "show", "latest", "-o", "json")
    assert all(f"{blank.address}/system/state/config.yaml" in newest.out for blank in blanks)
    assert newest.out.count("/system/state/config.yaml") == 3  # The lost nodes are not listed as missing.

    secret = base64.b64encode(site.simulator.authority.talos_key_pem)
    files = [path for directory in (site.store, site.state) for path in directory.rglob("*") if path.is_file()]
    assert any(path.name == "plan.json" for path in files)
    assert not [path for path in files if secret in path.read_bytes()]
    assert secret.decode() not in result.out + result.err


@pytest.mark.parametrize("keeps_address", [False, True], ids=["new address", "old address"])
def test_replaces_a_minority_without_losing_data(start_site: StartSite, keeps_address: bool) -> None:
    """Running the command again does not touch the machine that has joined."""
    site = start_site(release="1.15.0")
    site.back_up()
    site.simulator.put(b"/newer", b"than the snapshot")
    lost = site.simulator.machines[1]
    site.simulator.destroy(lost)
    blank = site.simulator.add_blank_machine(lost.address if keeps_address else None)

    result = site.restore(new_node(blank, "talos-2"))
    assert result.status == 0, result.err
    boot_ids = [machine.boot_id for machine in site.simulator.machines]
    repeated = site.restore(new_node(blank, "talos-2"))

    assert result.document["way"] == "replace"
    assert repeated.status != 0
    assert [machine.boot_id for machine in site.simulator.machines] == boot_ids
    site.assert_serves(b"/newer", members=3)


def test_rebuilds_from_the_survivor_with_a_talosconfig(start_site: StartSite) -> None:
    """One machine has an old address, and one a new address. Before 1.13, maintenance mode reports no version."""
    site = start_site(release="1.12.6")
    site.back_up()
    talosconfig = site.simulator.talosconfig()
    site.simulator.put(b"/newer", b"than the snapshot")
    _, second, third = site.simulator.machines
    site.simulator.destroy(second, third)
    blanks = [site.simulator.add_blank_machine(second.address), site.simulator.add_blank_machine()]

    result = site.restore("--talosconfig", talosconfig, *map(new_node, blanks), "--assume-lost", "talos-3")

    assert result.status == 0, result.err
    assert result.document["way"] == "rebuild"
    site.assert_serves(b"/newer", members=3)


@pytest.mark.suite("quick")
def test_machine_at_an_old_address_is_recognized_but_must_be_confirmed(start_site: StartSite) -> None:
    site = start_site(nodes=1)
    site.back_up()
    [address] = site.simulator.addresses
    site.lose_everything()
    assert "--new-node" in site.restore("--talos-nodes", address).error["next_step"]
    blank = site.simulator.add_blank_machine(address)

    without_nodes = site.restore()
    with_yes = site.restore("--talos-nodes", address)
    declined = site("restore", stdin="yes\nq\n")

    assert f"--talos-nodes {address}" in without_nodes.error["next_step"]
    assert f"--new-node {address}" in with_yes.error["next_step"]
    assert blank.fingerprint in declined.err
    assert blank.received == []

    plan = site.save_plan("--talos-nodes", address)
    result = site.run_plan()

    assert {step["fingerprint"] for step in plan["steps"] if "fingerprint" in step} == {blank.fingerprint}
    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=1)


def test_configuration_is_sent_to_another_certificate_only_after_confirmation(start_site: StartSite) -> None:
    site = start_site(nodes=1)
    site.back_up()
    site.lose_everything()
    blank = site.simulator.add_blank_machine()
    site.save_plan(new_node(blank, "talos-1"))
    site.simulator.run(blank.boot())

    result = site.run_plan()
    unconfirmed = site("recover", "resume")

    assert result.error["context"]["step"].startswith("02-talos-check-config")
    assert blank.fingerprint in result.error["message"]
    assert blank.received == []
    assert unconfirmed.status != 0
    assert "still unfinished" in site("recover", "resume", "--yes", stdin="q\n").err

    confirmed = site("recover", "resume", "--yes", stdin="yes\n")

    assert blank.fingerprint in confirmed.err
    assert confirmed.status == 0, confirmed.err


def test_rejected_configuration_stops_the_recovery_before_any_change(start_site: StartSite) -> None:
    """Talos quotes the part that it does not know, which is a secret here."""
    site = start_site()
    site.simulator.patch_config(site.simulator.machines[2], {"machine": {"token": "abc123.secretsecret"}})
    site.back_up()
    site.simulator.destroy(site.simulator.machines[2])
    blank = site.simulator.add_blank_machine()
    blank.unknown_keys.add("token")

    result = site.restore(new_node(blank, "talos-3"))

    assert "unknown keys" in result.error["message"]
    assert "secretsecret" not in result.out + result.err
    assert not [path for path in site.state.rglob("*.json*") if b"secretsecret" in path.read_bytes()]
    assert len(site.simulator.members()) == 3
    assert not blank.is_configured


def test_refuses_a_machine_of_another_cluster(start_site: StartSite, talos_simulator: StartSimulator) -> None:
    site = start_site(nodes=1)
    site.back_up()
    site.lose_everything()
    [stranger] = talos_simulator(nodes=1, start="unbootstrapped").machines

    result = site.restore(f"--new-node=talos-1={stranger.address}")

    assert "another cluster" in result.err
    assert stranger.node.etcd_directory_is_empty
    assert not list(site.store.glob("v1/*/recoveries/*"))


def test_configuration_that_does_not_fit_can_be_applied_manually(start_site: StartSite) -> None:
    site = start_site(nodes=1, release="1.14.0", patches=[unattended_install("/dev/sda")])
    site.back_up()
    site.lose_everything()
    blank = site.simulator.add_blank_machine()

    refused = site.restore(new_node(blank, "talos-1"))
    assert "/dev/sda" in refused.error["message"]
    assert blank.received == []

    site.simulator.apply_config(blank, site.simulator.generate_config(unattended_install(), hostname="talos-1"))
    plan = site.save_plan(new_node(blank, "talos-1"))
    result = site.run_plan()

    assert "talos-apply-config" not in step_kinds(plan)
    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=1)


def start_with_static_addresses(start_site: StartSite, *, nodes: int) -> Site:
    site = start_site(nodes=nodes)
    for machine in site.simulator.machines:
        site.simulator.patch_config(machine, static_address(machine.address, mac_address=machine.node.mac_address))
    site.back_up()
    return site


@pytest.mark.parametrize(("nodes", "lost", "method"), [(2, 2, "restore"), (3, 1, "replace")])
def test_machines_boot_with_dhcp_and_take_their_static_addresses(start_site: StartSite, nodes, lost, method) -> None:
    site = start_with_static_addresses(start_site, nodes=nodes)
    addresses = site.simulator.addresses
    old = site.simulator.machines[:lost]
    site.simulator.destroy(*old)

    result = site.restore(*(new_node(site.simulator.add_blank_machine(), machine.hostname) for machine in old))

    assert result.status == 0, result.err
    assert result.document["way"] == method
    assert sorted(site.simulator.addresses) == addresses
    assert "Route the Kubernetes endpoint" not in result.out
    site.assert_serves(b"/kept", members=nodes)


def test_command_can_be_repeated_after_the_machine_has_left_its_dhcp_address(start_site: StartSite) -> None:
    site = start_with_static_addresses(start_site, nodes=1)
    config = site.simulator.machines[0].node.machine_config
    site.lose_everything()
    blank = site.simulator.add_blank_machine()
    site.simulator.apply_config(blank, config)

    result = site.restore(new_node(blank, "talos-1"))

    assert result.status == 0, result.err
    site.assert_serves(b"/kept", members=1)


def etcd_firewall(*addresses: str) -> dict[str, Any]:
    """Return the rule for etcd that Talos' guide to the ingress firewall recommends."""
    ports = {"ports": ["2379-2380"], "protocol": "tcp"}
    sources = [{"subnet": f"{address}/32"} for address in addresses]
    return document("NetworkRuleConfig", name="etcd-ingress", portSelector=ports, ingress=sources)


def test_survivor_is_wiped_only_after_the_installer_and_the_firewall_are_corrected(start_site: StartSite) -> None:
    """The user follows the advice of each error."""
    site = start_site(nodes=2, patches=[{"machine": {"install": {"image": installer_image("1.12.6")}}}])
    survivor, lost = site.simulator.machines
    for machine in (survivor, lost):
        site.simulator.patch_config(machine, etcd_firewall(*site.simulator.addresses))
    site.back_up()
    site.simulator.put(b"/newer", b"than the snapshot")
    site.simulator.destroy(lost)
    blank = site.simulator.add_blank_machine()
    boot_id = survivor.boot_id
    configs = site.directory / "configs"

    outdated = site.restore(new_node(blank, "talos-2"))
    assert "installer image" in outdated.error["message"]
    assert site("snapshot", "download", "latest", "--control-plane-files", configs).status == 0
    file = configs / lost.address / "system/state/config.yaml"
    file.write_text(file.read_text().replace(installer_image("1.12.6"), installer_image("1.13.9")))

    blocked = site.restore(new_node(blank, "talos-2"), "--machine-config", configs)
    assert f"{survivor.address} blocks {blank.address}" in blocked.error["message"]
    assert (survivor.boot_id, blank.is_configured) == (boot_id, False)
    site.simulator.patch_config(survivor, etcd_firewall(blank.address))

    result = site.restore(new_node(blank, "talos-2"), "--machine-config", configs)
    assert result.status == 0, result.err
    site.assert_serves(b"/newer", members=2)


def test_uses_the_files_of_the_user_if_no_configuration_is_stored(start_site: StartSite) -> None:
    """The directory has the layout of talhelper. Files that were generated from new secrets are refused."""
    site = start_site(nodes=1, release="1.15.0")
    simulator = site.simulator
    write_kubernetes_data(simulator)
    site.back_up(role="os:etcd:backup")
    talosconfig = simulator.talosconfig()
    kept = site.write_file("clusterconfig/home-talos-1.yaml", simulator.machines[0].node.machine_config)
    site.write_file("clusterconfig/home-worker.yaml", simulator.generate_config(machine_type="worker"))
    regenerated = site.write_file("controlplane.yaml", simulator.generate_config(secrets=simulator.new_secrets()))
    site.lose_everything()
    blank = simulator.add_blank_machine()
    flag = new_node(blank, "talos-1")

    for missing in (site.restore(flag), site.restore(flag, "--talosconfig", talosconfig)):
        assert "no machine configuration" in missing.error["message"]
        assert "--machine-config FILE" in missing.error["next_step"]
    assert "cluster.ca" in site.restore(flag, "--machine-config", regenerated).err
    assert not blank.is_configured
    result = site.restore(flag, "--machine-config", kept.parent)

    assert result.status == 0, result.err
    assert blank.received[-1] == kept.read_bytes()
    site.assert_serves(b"/kept", members=1)


def test_uses_the_configuration_of_an_older_snapshot(start_site: StartSite) -> None:
    """The operator's snapshots have no configurations by default. A dry run changes nothing."""
    site = start_site(nodes=1)
    site.back_up()
    site.simulator.put(b"/newer", b"than the first snapshot")
    site.back_up(role="os:etcd:backup")
    site.lose_everything()
    blank = site.simulator.add_blank_machine()

    dry_run = site("restore", "--dry-run", new_node(blank, "talos-1"))
    assert dry_run.status in (0, 1), dry_run.out
    assert blank.received == []
    result = site.restore(new_node(blank, "talos-1"))

    assert result.status == 0, result.err
    assert "comes from the older snapshot" in result.err
    site.assert_serves(b"/newer", members=1)


@pytest.mark.parametrize("is_after_the_gate", [False, True])
def test_recovery_stops_if_the_new_machine_joins_a_cluster_that_was_declared_lost(
    start_site: StartSite, monkeypatch: pytest.MonkeyPatch, is_after_the_gate: bool
) -> None:
    """The old node is running, but etcd-dr cannot reach its Talos API. A bootstrap would create a second cluster."""
    site = start_site(nodes=1, static_hostnames=False)
    [old] = site.simulator.machines
    site.back_up()
    site.simulator.run(old.server.drop())
    blank = site.simulator.add_blank_machine()
    stall_in_installation(site, blank, replaces="talos-1", nodes=[old.address])
    site.simulator.wait_until(lambda: len(site.simulator.machines) == 2 and site.simulator.machines[1].is_serving)
    if is_after_the_gate:
        monkeypatch.setattr("etcd_dr.workflows.recovery.execution.gate.Gate._observe", lambda _: None)

    result = site("recover", "resume", "-o", "json")

    reason = "joined a cluster that is still running" if is_after_the_gate else "the cluster has regained quorum"
    assert reason in result.error["message"]
    assert all(machine.is_serving for machine in site.simulator.machines)


def test_direct_etcd_access_extends_to_the_new_machine(start_site: StartSite) -> None:
    site = start_site(nodes=1)
    site.back_up()
    tls = site.simulator.etcd_tls
    etcd = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    talos = {"config_file": str(site.simulator.talosconfig()), "nodes": site.simulator.addresses}
    config = site.write_config(talos=talos, etcd={**etcd, "endpoints": site.simulator.etcd_endpoints})
    site.lose_everything()

    result = site.restore(new_node(site.simulator.add_blank_machine(), "talos-1"), "--config", config)

    assert result.status == 0, result.err
    assert verification(result)["written_at_revision"]


class Killed(BaseException):
    """Ends a command like a kill signal, without a journal entry."""


def test_resumes_after_being_killed_in_every_step(start_site: StartSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each step takes effect, but is killed before it is recorded. The last resume happens on another machine."""
    site = start_with_static_addresses(start_site, nodes=1)
    site.lose_everything()
    blank = site.simulator.add_blank_machine()
    plan = site.save_plan(new_node(blank, "talos-1"))
    killed: list[str] = []

    def kill_once_after(handler: StepHandler) -> StepHandler:
        def execute(step: Any, execution: Any) -> Any:
            facts = handler.execute(step, execution)
            if step.id not in killed:
                killed.append(step.id)
                raise Killed
            return facts

        return replace(handler, execute=execute)

    for step_type, handler in handlers.step_handlers("talos").items():
        monkeypatch.setitem(handlers.step_handlers("talos"), step_type, kill_once_after(handler))

    with pytest.raises(Killed):
        site.run_plan()
    for _ in plan["steps"][1:]:
        with pytest.raises(Killed):
            site("recover", "resume")
    shutil.rmtree(site.state)
    unconfirmed = site("recover", "resume", "--force-unlock", "-o", "json")
    result = site("recover", "resume", "--force-unlock", "--talos-nodes", blank.address)

    assert killed == [step["id"] for step in plan["steps"]]
    assert f"--talos-nodes {blank.address}" in unconfirmed.error["next_step"]
    assert result.status == 0, result.err
    assert len(blank.received) == 3  # Two dry runs, and one that applied the configuration.
    site.assert_serves(b"/kept", members=1)


def test_failed_installation_leaves_the_survivor_intact_and_can_be_resumed(start_site: StartSite) -> None:
    site = start_site(nodes=2, release="1.15.0")
    site.back_up()
    site.simulator.put(b"/newer", b"than the snapshot")
    survivor, lost = site.simulator.machines
    site.simulator.destroy(lost)
    blank = site.simulator.add_blank_machine()

    stall_in_installation(site, blank, replaces="talos-2", nodes=[survivor.address])
    assert not survivor.node.etcd_directory_is_empty
    result = site("recover", "resume")

    assert result.status == 0, result.err
    site.assert_serves(b"/newer", members=2)
