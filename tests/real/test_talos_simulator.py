"""Checks that the Talos API simulator follows each release in the behaviors that a recovery relies on.

The expected values come from the Talos source files that tests/real/peers/talos/README.md lists.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable
from typing import Any

import pytest
from grpclib import GRPCError
from grpclib.const import Status

from etcd_dr.adapters.talos.proto import machine_pb2
from real.peers.talos import Faults, Machine, TalosSimulator
from real.peers.talos.client import MachineClient, reset_request
from real.peers.talos.generation import document
from real.peers.talos.membership import LEARNER_MARKER
from real.peers.talos.node import ETCD_DIRECTORY, RECOVERY_SNAPSHOT
from real.peers.talos.roles import READER
from real.peers.talos.settings import Timings

pytestmark = pytest.mark.suite("talos")

StartSimulator = Callable[..., TalosSimulator]
MEMBERSHIPS = "EtcdMembershipStatuses.etcd.talos.dev"
RECOVER = machine_pb2.BootstrapRequest(recover_etcd=True)
REGULAR = machine_pb2.ListRequest.REGULAR


def membership(client: MachineClient) -> dict[str, str]:
    return dict(client.resources("etcd", MEMBERSHIPS)["etcd"])


def service_ids(client: MachineClient) -> set[str]:
    return {service.id for service in client.call("ServiceList").messages[0].services}


def rejection(call: Callable[..., object], *arguments: Any, **options: Any) -> tuple[Status, str]:
    with pytest.raises(GRPCError) as raised:
        call(*arguments, **options)
    return raised.value.status, raised.value.message or ""


def list_names(client: MachineClient, root: str, **options: Any) -> list[str]:
    return [entry.relative_name for entry in client.call("List", machine_pb2.ListRequest(root=root, **options))]


def reset(simulator: TalosSimulator, machine: Machine, *labels: str) -> None:
    boot_id = machine.boot_id
    simulator.client(machine).call("Reset", reset_request(*labels))
    simulator.wait_until(lambda: machine.boot_id != boot_id and machine.is_on)


def write_file(machine: Machine, path: str) -> None:
    file = machine.node.path(path)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("rows")


def test_empty_node_has_no_etcd_service_and_finishes_booting(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0", start="unbootstrapped")
    [machine] = simulator.machines
    client = simulator.client(machine)

    simulator.wait_for_state(machine, "Preparing")

    assert "etcd" not in service_ids(client)
    assert membership(client)["phase"] == "joining"
    assert "memberID" not in membership(client)
    assert client.resources("runtime", "MachineStatuses.runtime.talos.dev")["machine"]["stage"] == "running"
    logs = machine_pb2.LogsRequest(id="etcd")
    assert rejection(client.call, "Logs", logs) == (Status.UNKNOWN, 'log "etcd" was not registered')


def test_empty_node_of_1_14_has_a_service_and_no_membership(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.14.9", start="unbootstrapped")
    [machine] = simulator.machines
    client = simulator.client(machine)

    simulator.wait_until_waiting(machine)

    assert "etcd" in service_ids(client)
    assert machine.stage == "booting"
    assert rejection(membership, client) == (
        Status.PERMISSION_DENIED,
        f'resource type "{MEMBERSHIPS}" is not supported',
    )


@pytest.mark.parametrize("release", ["1.14.9", "1.15.0"])
def test_node_with_data_looks_empty_early_in_its_boot(talos_simulator: StartSimulator, release: str) -> None:
    simulator = talos_simulator(nodes=1, release=release)
    [machine] = simulator.machines
    client = simulator.client(machine)
    machine.faults.boot_is_stalled = True

    simulator.reboot(machine)

    assert "etcd" not in service_ids(client)
    assert list_names(client, "/var") == ["."]
    assert rejection(client.call, "Bootstrap") == (Status.FAILED_PRECONDITION, "bootstrap is not available yet")
    assert rejection(client.upload, b"x")[0] is Status.FAILED_PRECONDITION
    machine.faults.boot_is_stalled = False
    simulator.wait_until_healthy()
    assert rejection(client.call, "Bootstrap")[0] is Status.ALREADY_EXISTS


def test_failed_restore_leaves_only_an_error_until_the_next_request_is_handled(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0")
    [machine] = simulator.machines
    client = simulator.client(machine)
    simulator.put(b"/key", b"saved")
    snapshot = client.download("EtcdSnapshot")
    simulator.lose_data(machine)
    simulator.wait_until_waiting(machine)

    client.upload(snapshot[:-1] + bytes([snapshot[-1] ^ 1]))
    client.call("Bootstrap", RECOVER)
    simulator.wait_until(lambda: "expected sha256" in str(machine.membership and machine.membership.status.error))

    assert machine.is_waiting
    assert "etcd" not in service_ids(client)

    machine.faults.restore_is_stalled = True
    machine.faults.image_pull_fails_with = "no such host"
    client.upload(snapshot)
    client.call("Bootstrap", RECOVER)

    assert membership(client)["error"].startswith("failed to recover etcd from the snapshot: ")

    machine.faults.restore_is_stalled = False
    simulator.wait_for_event(machine, "Running pre state")

    assert membership(client) == {"phase": "member"}
    assert not machine.node.path(RECOVERY_SNAPSHOT).exists()
    machine.faults.image_pull_fails_with = None
    simulator.wait_until_healthy()
    assert simulator.get(b"/key") == b"saved"
    assert membership(client) == {"phase": "member", "memberID": f"{simulator.members()[0].ID:016x}"}


def test_init_node_bootstraps_an_empty_cluster_after_a_wipe(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0", machine_types={0: "init"})
    simulator.put(b"/key", b"value")

    simulator.lose_data(simulator.machines[0])
    simulator.wait_until_healthy()

    assert simulator.get(b"/key") is None


def test_interrupted_learner_joins_again(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(
        nodes=2, release="1.15.0", start="unbootstrapped", faults=Faults(is_never_promoted=True)
    )
    first, second = simulator.machines
    client = simulator.client(second)
    simulator.wait_until_waiting(first)
    simulator.client(first).call("Bootstrap")
    simulator.wait_for_state(second, "Running")
    learner = membership(client)

    assert learner["phase"] == "learner"
    assert second.node.path(LEARNER_MARKER).read_text() == f"{learner['memberID']}\n"
    assert rejection(client.call, "Bootstrap")[0] is Status.ALREADY_EXISTS

    simulator.power_off(second)
    second.faults.is_never_promoted = False
    simulator.reboot(second)
    simulator.wait_until_healthy()
    simulator.wait_until(lambda: not second.node.path(LEARNER_MARKER).exists())

    assert membership(client)["memberID"] != learner["memberID"]
    assert [member.isLearner for member in simulator.members()] == [False, False]


def test_static_endpoints_replace_discovery(talos_simulator: StartSimulator) -> None:
    """The Kubernetes endpoint is the first node, so that node cannot find the second one without them."""
    simulator = talos_simulator(nodes=2, release="1.15.0", start="unbootstrapped", is_air_gapped=True)
    first, second = simulator.machines
    simulator.wait_until_waiting(second)
    simulator.client(second).call("Bootstrap")
    simulator.wait_until(lambda: second.is_serving)
    assert first.node.control_planes() == [first.address]

    simulator.patch_config(first, document("StaticEndpointsConfig", addresses=[second.address]))
    simulator.wait_until_healthy()

    assert len(simulator.members()) == 2


@pytest.mark.parametrize(
    ("release", "form", "kinds"),
    [("1.15.0", "v1alpha1", set()), ("1.14.9", "documents", {"KubeClusterConfig"})],
)
def test_runs_with_the_other_configuration_form(
    talos_simulator: StartSimulator, release: str, form: str, kinds: set[str]
) -> None:
    simulator = talos_simulator(nodes=1, release=release, config_form=form)
    [machine] = simulator.machines

    config = machine.node.validate(machine.node.machine_config)

    assert {found["kind"] for found in config.find_all("KubeClusterConfig", "EtcdCAConfig")} == kinds
    assert "etcd" in config.main["cluster"]
    assert config.secretbox_key == b64decode(simulator.secrets.secretbox_key)


def test_static_pods_require_the_admin_role_or_redaction(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0")
    reader = simulator.client(simulator.machines[0], roles=(READER,))
    kind = "StaticPods.kubernetes.talos.dev"

    assert rejection(reader.resources, "k8s", kind) == (Status.PERMISSION_DENIED, "not authorized")
    assert "kube-apiserver" in reader.resources("k8s", kind, metadata={"x-talos-dev-redact": "accept"})


@pytest.mark.parametrize(
    ("release", "keeps_directory", "accepts_bootstrap"),
    [("1.13.9", False, True), ("1.14.9", True, True), ("1.15.0", True, False)],
)
def test_member_leaves_and_stays_out(
    talos_simulator: StartSimulator, release: str, keeps_directory: bool, accepts_bootstrap: bool
) -> None:
    simulator = talos_simulator(nodes=2, release=release)
    staying, leaving = simulator.machines
    client = simulator.client(leaving)

    client.call("EtcdLeaveCluster")

    assert [member.name for member in simulator.members()] == [staying.hostname]
    assert leaving.etcd_history.state == "Finished"
    assert leaving.node.etcd_directory_is_empty
    assert leaving.node.path(ETCD_DIRECTORY).exists() is keeps_directory
    assert not leaving.is_waiting
    if accepts_bootstrap:
        client.call("Bootstrap")
    else:
        assert membership(client) == {"phase": "left"}
        assert rejection(client.call, "Bootstrap")[0] is Status.FAILED_PRECONDITION
        simulator.reboot(leaving)
    simulator.wait_until_healthy()
    assert len(simulator.members(machine=leaving)) == (1 if accepts_bootstrap else 2)


def test_last_member_of_1_15_tries_to_leave_until_the_caller_gives_up(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0")
    [machine] = simulator.machines
    client = simulator.client(machine)

    with pytest.raises((TimeoutError, GRPCError)):
        client.call("EtcdLeaveCluster", timeout_seconds=2)

    simulator.wait_until(lambda: machine.membership and machine.membership.status.phase == "member")
    assert machine.etcd.is_healthy


def test_member_without_quorum_cannot_leave(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=2, release="1.14.9", timings=Timings(member_id_timeout=0.5))
    survivor, lost = simulator.machines
    simulator.power_off(lost)
    simulator.reboot(survivor)

    _, message = rejection(simulator.client(survivor).call, "EtcdLeaveCluster")

    assert "failed to get local etcd member ID" in message
    assert not survivor.node.etcd_directory_is_empty


def test_wipe_of_ephemeral_keeps_only_other_partitions(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0", etcd_volume=True)
    [machine] = simulator.machines
    simulator.put(b"/key", b"value")
    simulator.add_user_volume(machine, "shared", "directory")
    simulator.add_user_volume(machine, "own", "partition")
    paths = ["/var/mnt/shared/rows", "/var/mnt/own/rows", "/var/openebs/local/rows", "/opt/local-path/rows"]
    for path in paths:
        write_file(machine, path)

    reset(simulator, machine, "EPHEMERAL")
    simulator.wait_until_healthy()

    assert [path for path in paths if machine.node.path(path).exists()] == ["/var/mnt/own/rows"]
    assert simulator.get(b"/key") == b"value"


def test_wipe_of_etcd_keeps_the_upload_and_local_volumes(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.14.9", etcd_volume=True)
    [machine] = simulator.machines
    write_file(machine, "/var/mnt/local/rows")
    simulator.client(machine).upload(b"snapshot")

    reset(simulator, machine, "ETCD")
    simulator.wait_until_waiting(machine)

    assert machine.node.path("/var/mnt/local/rows").exists()
    assert machine.node.path(RECOVERY_SNAPSHOT).exists()


@pytest.mark.parametrize(
    ("release", "message"),
    [("1.9.6", "failed to get volume status"), ("1.13.9", "is not located"), ("1.14.9", 'without wiping "EPHEMERAL"')],
)
def test_etcd_directory_cannot_be_wiped_alone(talos_simulator: StartSimulator, release: str, message: str) -> None:
    simulator = talos_simulator(nodes=1, release=release, start="unbootstrapped")

    assert message in rejection(simulator.client(simulator.machines[0]).call, "Reset", reset_request("ETCD"))[1]


def test_directory_volume_is_a_mount_of_the_ephemeral_partition(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.14.9", start="unbootstrapped")
    [machine] = simulator.machines
    client = simulator.client(machine)
    simulator.add_user_volume(machine, "shared", "directory")
    simulator.add_user_volume(machine, "own", "partition")

    devices = {mount.mounted_on: mount.filesystem for mount in client.call("Mounts").messages[0].stats}
    volumes = client.resources("runtime", "VolumeStatuses.block.talos.dev")

    assert devices["/var/mnt/shared"] == devices["/var"] == volumes["EPHEMERAL"]["location"]
    assert devices["/var/mnt/own"] == volumes["u-own"]["location"] != devices["/var"]
    assert "location" not in volumes["u-shared"]
    assert volumes["ETCD"]["type"] == "directory"


@pytest.mark.parametrize(("release", "filtered"), [("1.14.9", ["a/b/deep", "top"]), ("1.15.0", ["top"])])
def test_lists_files_like_talos(talos_simulator: StartSimulator, release: str, filtered: list[str]) -> None:
    simulator = talos_simulator(nodes=1, release=release, start="unbootstrapped")
    [machine] = simulator.machines
    client = simulator.client(machine)
    write_file(machine, "/var/data/a/b/deep")
    write_file(machine, "/var/data/top")
    machine.node.path("/var/data/link").symlink_to("/var/data/a")

    assert list_names(client, "/var/data", recursion_depth=5) == [".", "a", "link", "top"]
    assert list_names(client, "/var/data", recurse=True) == [".", "a", "a/b", "a/b/deep", "link", "top"]
    assert list_names(client, "/var/data", recurse=True, recursion_depth=2) == [".", "a", "a/b", "link", "top"]
    assert list_names(client, "/var/data", types=[REGULAR]) == filtered
    assert list_names(client, "/var/data/top") == ["top"]
    linked = client.call("List", machine_pb2.ListRequest(root="/var/data/link"))
    assert [entry.name for entry in linked] == ["/var/data/a", "/var/data/a/b"]


def test_future_release_reports_another_phase_and_can_refuse_a_bootstrap(talos_simulator: StartSimulator) -> None:
    faults = Faults(waiting_phase="standby", bootstrap_refusal=Status.FAILED_PRECONDITION)
    simulator = talos_simulator(nodes=1, release="1.16.0", start="unbootstrapped", faults=faults)
    [machine] = simulator.machines
    client = simulator.client(machine)
    simulator.wait_until_waiting(machine)

    assert membership(client)["phase"] == "standby"
    assert rejection(client.call, "Bootstrap")[0] is Status.FAILED_PRECONDITION

    machine.faults.has_no_membership_status = True
    machine.faults.bootstrap_refusal = None
    client.call("Bootstrap")

    assert rejection(membership, client)[0] is Status.PERMISSION_DENIED
    simulator.wait_until_healthy()


def test_moved_member_advertises_its_new_address(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=1, release="1.15.0")
    [machine] = simulator.machines
    simulator.put(b"/key", b"value")
    address = simulator.new_address()

    simulator.move(machine, address)
    simulator.wait_until_healthy()

    assert simulator.get(b"/key") == b"value"
    assert "etcd" in service_ids(simulator.client(machine))
    simulator.wait_until(lambda: list(simulator.members()[0].peerURLs) == [f"https://{address}:2380"])


def test_kube_apiserver_stops_without_quorum(talos_simulator: StartSimulator) -> None:
    simulator = talos_simulator(nodes=2, release="1.14.9", timings=Timings(health_timeout=2.0))
    survivor, lost = simulator.machines

    simulator.power_off(lost)

    simulator.wait_until(lambda: not survivor.static_pods)
    assert not survivor.other_ports.is_open(6443)
