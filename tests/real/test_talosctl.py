"""Checks the Talos API simulator with the real talosctl. These tests do not run etcd-dr."""

from __future__ import annotations

import re
import shlex
import shutil
import socket
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from real.peers.talos import Machine, TalosRelease, TalosSimulator
from real.peers.talos.generation import DELETE, document, installer_image, static_address, unattended_install
from real.peers.talos.machine_config import MachineConfig, lookup
from real.peers.talos.maintenance import BlankMachine
from real.peers.talos.node import API_PORT
from real.peers.talos.settings import Patch
from real.peers.talos.talosctl_program import TalosctlError, run_talosctl
from real.talos_harness import StartSimulator

pytestmark = pytest.mark.suite("talos")

MAC_ADDRESS = "52:54:00:aa:bb:cc"
RESET = "reset --graceful=false --reboot --system-labels-to-wipe=EPHEMERAL"
API_ACCESS_PATCH = Path(__file__).parents[2] / "deploy" / "talos" / "kubernetes-access-before-1.14.yaml"


@dataclass
class Talosctl:
    """Runs a talosctl command line in `directory`, with a generated talosconfig, and returns its output."""

    simulator: TalosSimulator
    directory: Path

    def __post_init__(self) -> None:
        self.talosconfig = self.simulator.generate_talosconfig()

    def __call__(self, line: str) -> str:
        program = self.simulator.settings.talosctl
        return run_talosctl(program, "--talosconfig", self.talosconfig, *shlex.split(line), cwd=self.directory)

    def apply_config(self, blank: BlankMachine, config: str) -> None:
        (self.directory / "config.yaml").write_text(config)
        self(f"apply-config --insecure -n {blank.address} --file config.yaml --cert-fingerprint {blank.fingerprint}")


def crash_etcd(simulator: TalosSimulator, machine: Machine) -> None:
    machine.faults.etcd_crashes_with = "damaged write-ahead log"
    simulator.kill_etcd(machine)
    simulator.wait_for_event(machine, "damaged write-ahead log")


def test_official_disaster_recovery_restores_all_members(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """Follows the Talos disaster recovery guide after one machine is lost and etcd crashes on another."""
    simulator = talos_simulator(release="1.12.6")
    talosctl = Talosctl(simulator, tmp_path)
    survivor, damaged, lost = simulator.machines
    simulator.put(b"/kept", b"value", machine=survivor)
    talosctl(f"-n {survivor.address} etcd snapshot db.snapshot")
    config = yaml.safe_load(talosctl(f"-n {lost.address} get mc v1alpha1 -o yaml"))["spec"]
    assert config == lost.node.machine_config
    simulator.put(b"/newer", b"than the snapshot")
    simulator.destroy(lost)
    crash_etcd(simulator, damaged)

    machine_types = talosctl(f"-n {survivor.address},{damaged.address} get machinetype")
    assert [row.split()[-1] for row in machine_types.splitlines()] == ["TYPE", "controlplane", "controlplane"]
    assert "damaged write-ahead log" in talosctl(f"-n {damaged.address} service etcd")
    for machine in (survivor, damaged):
        talosctl(f"-n {machine.address} {RESET}")
        assert machine.node.etcd_directory_is_empty
    damaged.faults.etcd_crashes_with = None
    blank = simulator.add_blank_machine()
    talosctl.apply_config(blank, config)
    simulator.wait_for_installation(blank)
    for machine in simulator.machines:
        simulator.wait_for_state(machine, "Preparing")
        assert re.search(r"STATE +Preparing", talosctl(f"-n {machine.address} service etcd"))
    talosctl(f"-n {survivor.address} bootstrap --recover-from=./db.snapshot")
    simulator.wait_until_healthy()

    voters = {survivor.address, damaged.address, blank.address}
    for machine in simulator.machines:
        assert simulator.get(b"/kept", machine=machine) == b"value"
        assert simulator.get(b"/newer", machine=machine) is None
        members = talosctl(f"-n {machine.address} etcd members")
        assert set(re.findall(r"https://(\S+):2379 +false", members)) == voters


def test_recovers_from_a_copy_of_the_database(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    simulator = talos_simulator(nodes=1)
    talosctl = Talosctl(simulator, tmp_path)
    [machine] = simulator.machines
    simulator.put(b"/kept", b"value")
    simulator.run(machine.etcd.stop())  # Commits the write to the database file.

    talosctl(f"-n {machine.address} cp /var/lib/etcd/member/snap/db .")
    talosctl(f"-n {machine.address} {RESET}")
    simulator.wait_for_state(machine, "Preparing")
    talosctl(f"-n {machine.address} bootstrap --recover-from=./db --recover-skip-hash-check")
    simulator.wait_until_healthy()

    assert simulator.get(b"/kept") == b"value"


@pytest.mark.parametrize("release", ["1.11.6", "1.13.9"])
def test_patches_three_running_nodes(talos_simulator: StartSimulator, tmp_path: Path, release: str) -> None:
    simulator = talos_simulator(release=release, start="unbootstrapped")
    shutil.copy(API_ACCESS_PATCH, tmp_path / "api-access.yaml")

    Talosctl(simulator, tmp_path)(f"-n {','.join(simulator.addresses)} patch mc --patch @api-access.yaml")

    for machine in simulator.machines:
        assert lookup(machine.node.config.main, "machine.features.kubernetesTalosAPIAccess.enabled")
        assert machine.node.config.hostname == machine.hostname


def test_reports_the_error_of_each_node(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    simulator = talos_simulator(nodes=2, machine_types={1: "worker"})
    talosctl = Talosctl(simulator, tmp_path)
    control_plane, worker = simulator.addresses

    assert re.findall(r"NODE +(\S+)", talosctl(f"-n {control_plane},{worker} service apid")) == [control_plane, worker]
    with pytest.raises(TalosctlError, match="AlreadyExists"):
        talosctl(f"-n {control_plane} bootstrap")
    with pytest.raises(TalosctlError, match="only available on control plane nodes"):
        talosctl(f"-n {worker} etcd snapshot db.snapshot")


@pytest.mark.parametrize("release", ["1.9.6", "1.10.9", "1.11.6", "1.12.6", "1.13.9", "1.14.0", "1.15.0"])
def test_maintenance_mode_accepts_generated_configurations(
    talos_simulator: StartSimulator, tmp_path: Path, release: str
) -> None:
    simulator = talos_simulator(nodes=0, release=release)
    talosctl = Talosctl(simulator, tmp_path)
    blanks = [simulator.add_blank_machine(), simulator.add_blank_machine()]

    talosctl.apply_config(blanks[0], simulator.generate_config())
    talosctl.apply_config(blanks[1], simulator.generate_config(machine_type="worker"))

    nodes = [simulator.wait_for_installation(blank).node for blank in blanks]
    assert [node.machine_type for node in nodes] == ["controlplane", "worker"]
    assert {node.release for node in nodes} == {TalosRelease.parse(release)}


@pytest.mark.parametrize(
    ("release", "patch", "error"),
    [
        pytest.param(
            "1.13.9", {"machine": {"install": {"disk": DELETE}}}, "InvalidArgument(?s:.*)install disk", id="no disk"
        ),
        pytest.param("1.13.9", unattended_install(), "InvalidArgument.*not registered", id="document of 1.14"),
        pytest.param("1.11.6", document("LinkConfig", name="eth0"), "Unknown.*not registered", id="document of 1.12"),
        pytest.param(
            "1.11.6", {"machine": {"install": {"grubUseUKICmdline": True}}}, "unknown keys", id="field of 1.12"
        ),
        pytest.param(
            "1.13.9", {"machine": {"kubelet": {"image": "kubelet:v1.30.0"}}}, "kubelet image", id="old kubelet"
        ),
        pytest.param("1.14.0", document("KubeTalosAPIAccessConfig", enabled=True), "unknown keys", id="unknown key"),
        pytest.param(
            "1.14.0", document("KubeEtcdEncryptionConfig", config={"resources": []}), "already set", id="conflict"
        ),
        pytest.param("1.14.9", document("EtcdMemberConfig"), "not registered", id="document of 1.15"),
        pytest.param(
            "1.15.0", {"cluster": {"etcd": {"advertisedSubnets": ["10.0.0.0/8"]}}}, "already set", id="both etcd forms"
        ),
        pytest.param("1.15.0", {**document("EtcdCAConfig"), **DELETE}, "requires the EtcdCAConfig", id="no etcd CA"),
        pytest.param("1.15.0", document("KubeletConfig", image="kubelet:v1.32.0"), "kubelet image", id="old document"),
    ],
)
def test_maintenance_mode_rejects_invalid_configurations(
    talos_simulator: StartSimulator, tmp_path: Path, release: str, patch: Patch, error: str
) -> None:
    simulator = talos_simulator(nodes=0, release=release)
    blank = simulator.add_blank_machine()
    config = simulator.generate_config(patch)

    with pytest.raises(TalosctlError, match=error):
        Talosctl(simulator, tmp_path).apply_config(blank, config)

    assert not blank.is_configured


def test_talos_1_14_installs_with_its_own_documents(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=0, release="1.14.0")
    ca = MachineConfig(simulator.generate_config()).kubernetes_ca
    config = simulator.generate_config(
        unattended_install(),
        {"cluster": {"ca": DELETE, "secretboxEncryptionSecret": DELETE}},
        document("KubeAPIServerCAConfig", issuingCA={"cert": ca.certificate.decode(), "key": ca.key.decode()}),
        document("KubeEtcdEncryptionConfig", config={"resources": []}),
    )

    machine = simulator.apply_config(simulator.add_blank_machine(), config)

    assert machine.node.config.kubernetes_ca == ca


def test_talos_1_15_has_documents_and_p384_authorities(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    subnets = document("EtcdMemberConfig", advertisedSubnets=["127.0.0.0/8"])
    simulator = talos_simulator(nodes=1, release="1.15.0", patches=[subnets])
    config = simulator.machines[0].node.config

    members = Talosctl(simulator, tmp_path)(f"-n {simulator.addresses[0]} etcd members")

    assert "talos-1" in members
    assert set(config.main["cluster"]) == {"token"}
    assert config.find("EtcdMemberConfig").keys() >= {"image", "advertisedSubnets"}
    for authority in (config.talos_ca, config.etcd_ca, config.kubernetes_ca):
        assert getattr(load_pem_private_key(authority.key, password=None), "key_size", None) == 384


def test_installer_image_determines_the_release(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=0, release="1.13.9")
    blank = simulator.add_blank_machine()
    too_new = simulator.generate_config({"machine": {"install": {"image": installer_image("1.11.6")}}})

    with pytest.raises(RuntimeError, match="installation failed"):
        simulator.apply_config(blank, too_new)
    machine = simulator.apply_config(blank, simulator.generate_config(release="1.11.6"))

    assert machine.node.release.tag == "v1.11.6"


@pytest.mark.parametrize("form", ["interface", "deviceSelector", "LinkConfig", "LinkAliasConfig"])
def test_machine_moves_to_its_static_address(talos_simulator: StartSimulator, form: str) -> None:
    simulator = talos_simulator(nodes=0)
    blank = simulator.add_blank_machine(mac_address=MAC_ADDRESS)
    address = simulator.new_address()
    addresses = [{"address": f"{address}/24"}]
    patches = {
        "interface": [static_address(address)],
        "deviceSelector": [static_address(address, mac_address=MAC_ADDRESS)],
        "LinkConfig": [document("LinkConfig", name="eth0", addresses=addresses)],
        "LinkAliasConfig": [
            document(
                "LinkAliasConfig", name="net0", selector={"match": f'mac(link.permanent_addr) == "{MAC_ADDRESS}"'}
            ),
            document("LinkConfig", name="net0", addresses=addresses),
        ],
    }

    machine = simulator.apply_config(blank, simulator.generate_config(*patches[form]))

    assert machine.address == address
    assert simulator.client(machine).call("Version").messages
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((blank.address, API_PORT))


def test_static_address_for_another_mac_address_has_no_effect(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=0)
    blank = simulator.add_blank_machine()
    config = simulator.generate_config(static_address(simulator.new_address(), mac_address=MAC_ADDRESS))

    assert simulator.apply_config(blank, config).address == blank.address


def test_patches_apply_to_all_nodes_to_one_node_or_to_a_running_node(talos_simulator: StartSimulator) -> None:
    def label(name: str) -> Patch:
        return {"machine": {"nodeLabels": {name: "patched"}}}

    simulator = talos_simulator(
        nodes=2, start="unbootstrapped", patches=[label("all")], node_patches={1: [label("one")]}
    )

    simulator.patch_config(simulator.machines[0], label("running"))

    labels = [re.findall(r"(\w+): patched", machine.node.machine_config) for machine in simulator.machines]
    assert labels == [["all", "running"], ["all", "one"]]


def test_simulators_do_not_share_secrets(talos_simulator: StartSimulator) -> None:
    assert talos_simulator(nodes=0).secrets.secretbox_key != talos_simulator(nodes=0).secrets.secretbox_key


def test_machine_with_other_secrets_forms_another_cluster(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    simulator = talos_simulator(nodes=1)
    secrets = simulator.new_secrets()
    stranger = simulator.apply_config(simulator.add_blank_machine(), simulator.generate_config(secrets=secrets))
    talosctl = Talosctl(simulator, tmp_path)

    for endpoint in simulator.addresses:
        with pytest.raises(TalosctlError, match="unknown authority"):
            talosctl(f"-e {endpoint} -n {stranger.address} bootstrap")
    talosctl.talosconfig = simulator.generate_talosconfig(secrets=secrets)
    talosctl(f"-n {stranger.address} bootstrap")
    simulator.wait_until_healthy()
    simulator.put(b"/key", b"value", machine=stranger)

    assert [member.name for member in simulator.members(machine=stranger)] == [stranger.hostname]
    assert simulator.get(b"/key") is None
