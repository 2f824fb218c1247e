"""Tests that `doctor` collects the right data from Talos nodes. test_talos_rules.py covers the individual rules."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.talos.proto import machine_pb2
from fakes.polling import poll_until
from real.peers.talos import TalosSimulator
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, READER
from real.talos_harness import LONG_TIMEOUT_FLAG, StartSimulator, TalosHarness
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("talos")

BOTH_LIFECYCLES = pytest.mark.parametrize("release", ["1.14.9", "1.15.0"])
"""Talos 1.15 has moved the bootstrap and the join from the etcd service to a controller."""
CONTROLLER_ERRORS = {
    "kubernetes.foreign_endpoint": (
        "k8s.NodeStatusController",
        'x509: certificate signed by unknown authority (… trying to verify candidate authority certificate "kubernetes")',
    ),
    "kubernetes.endpoint_silent": ("k8s.EndpointController", "kubernetes endpoint watch error"),
    "kubelet.not_registered": ("k8s.NodeApplyController", 'error getting node: nodes "talos-1" not found'),
    "node.discovery": ("cluster.DiscoveryServiceController", "hello failed"),
}
"""Maps a finding code to the Talos controller and the log message that cause it."""


@pytest.mark.suite("integration")
def test_healthy_control_plane_has_no_false_findings_with_any_role(
    shared_talos: TalosSimulator, tmp_path: Path
) -> None:
    """If no nodes are specified, they are discovered from the member list. A limited role gets only `talos.role`."""
    harness = TalosHarness(shared_talos, tmp_path)

    assert poll_until(lambda: harness.doctor(role=ADMIN), lambda findings: not findings) == {}
    assert poll_until(lambda: harness.doctor(nodes=()), lambda findings: not findings) == {}
    assert len(harness.diagnosis["nodes"]) == 3
    assert list(differences(examples()["doctor"], harness.diagnosis)) == []
    assert set(poll_until(lambda: harness.doctor(role=ETCD_BACKUP), lambda findings: len(findings) == 1)) == {
        "talos.role"
    }
    assert any("services" in line for line in harness.diagnosis["not_looked_at"])
    assert "backup.none" in harness.doctor("--store", harness.cli.store)
    assert "talos.tls" in harness.doctor("--talos-nodes", shared_talos.addresses[0], authority=Authority.generate())
    assert harness.diagnosis["exit_status"] == 2


def test_reports_each_stage_of_a_worsening_outage(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """First a clock and a disk fail, then one node, then quorum is lost, and finally no node responds."""
    simulator = talos_simulator(release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    first, second, third = simulator.machines

    second.faults.clock_is_unsynced = True
    second.faults.clock_skew = 90.0
    second.faults.var_available_bytes = 1024
    skew = harness.wait_for_finding("node.clock_skew", "node.clock_unsynced", "node.disk")
    assert 80 < skew["evidence"][f"{second.address}:50000"] < 100
    assert not any("clock" in line for line in harness.diagnosis["not_looked_at"])
    assert "TimeService" not in second.node.machined_log.read_text(), "this call would contact a public time server"

    simulator.power_off(third)
    assert harness.wait_for_finding("quorum.no_tolerance")["severity"] == "warning"
    # The powered-off node is listed once, whether it is specified or discovered.
    for nodes in (simulator.addresses, [first.address]):
        health = harness.run_with_flags(
            "health", "--talos-nodes", ",".join(nodes), LONG_TIMEOUT_FLAG, role=READER
        ).document
        assert sorted(member["label"] for member in health["members"]) == ["talos-1", "talos-2", "talos-3"]

    simulator.power_off(second)
    assert harness.wait_for_finding("quorum.lost", "talos.unreachable")["severity"] == "critical"
    assert harness.diagnosis["severity"] == "critical"
    assert harness.diagnosis["has_quorum"] is False

    first.faults.hanging_calls |= {"Version", "ServiceList", "EtcdStatus", "EtcdMemberList", "EtcdAlarmList"}
    assert "talos.unreachable" in harness.doctor(timeout="2s")


@BOTH_LIFECYCLES
def test_reports_why_etcd_does_not_start(talos_simulator: StartSimulator, tmp_path: Path, release: str) -> None:
    """Each Bootstrap call succeeds and clears the service history, so the node appears never to have been
    bootstrapped.
    """
    simulator = talos_simulator(nodes=1, start="unbootstrapped", release=release)
    harness = TalosHarness(simulator, tmp_path)
    [machine] = simulator.machines
    simulator.wait_until_waiting(machine)
    assert harness.wait_for_finding("etcd.not_bootstrapped")["severity"] == "critical"
    assert [line for line in harness.diagnosis["not_looked_at"] if "Kubeconfig" not in line] == []

    simulator.client(machine).call("Bootstrap", machine_pb2.BootstrapRequest(recover_etcd=True))
    assert "no such file or directory" in harness.wait_for_finding("etcd.restore_failed")["summary"]

    machine.faults.image_pull_fails_with = "dial tcp: lookup registry.k8s.io: no such host"
    simulator.client(machine).call("Bootstrap")
    simulator.wait_for_event(machine, "Running pre state")
    simulator.advance_time(timedelta(minutes=5))  # The console dashboard floods the log during this time.
    assert "no such host" in harness.wait_for_finding("etcd.image")["evidence"]["line"]
    assert "etcd.not_bootstrapped" not in {finding["code"] for finding in harness.diagnosis["findings"]}

    machine.faults.etcd_crashes_with = "flag provided but not defined: -wrong"
    machine.faults.image_pull_fails_with = None
    assert harness.wait_for_finding("etcd.crash_loop")["member"] is not None

    harness.crash(machine, "the member has been permanently removed from the cluster")
    assert harness.wait_for_finding("etcd.removed", hint="EPHEMERAL")


@BOTH_LIFECYCLES
def test_reports_why_a_node_does_not_join(talos_simulator: StartSimulator, tmp_path: Path, release: str) -> None:
    """The node first finds no control-plane endpoint, and is then blocked by a learner that is never promoted."""
    simulator = talos_simulator(start="unbootstrapped", release=release)
    harness = TalosHarness(simulator, tmp_path)
    first, stuck, last = simulator.machines
    stuck.faults.is_never_promoted = stuck.faults.never_joins = last.faults.never_joins = True
    simulator.wait_until_waiting(first)

    simulator.client(first).call("Bootstrap")
    assert harness.wait_for_finding("etcd.not_joined", hint="cannot find an existing member")["member"]

    stuck.faults.never_joins = False
    simulator.wait_for_state(stuck, "Running")
    last.faults.never_joins = False
    assert harness.wait_for_finding("etcd.not_joined", "etcd.learner", hint="one at a time")["member"]

    simulator.advance_time(timedelta(minutes=12))
    learner = harness.doctor(timeout="8s")["etcd.learner"]
    assert learner["severity"] == "warning"
    assert ("reset" in learner["next_step"]) is (release == "1.14.9")


def test_node_that_has_left_joins_again_after_the_suggested_reboot(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    simulator = talos_simulator(nodes=2, release="1.15.0")
    harness = TalosHarness(simulator, tmp_path)
    leaving = simulator.machines[1]

    simulator.client(leaving).call("EtcdLeaveCluster")
    assert harness.wait_for_finding("etcd.left", hint="reboot")["member"] == f"{leaving.address}:50000"
    assert not {"etcd.removed", "etcd.not_joined"} & {finding["code"] for finding in harness.diagnosis["findings"]}

    simulator.reboot(leaving)
    simulator.wait_until_healthy()
    assert "etcd.left" not in harness.doctor()


def test_reports_machine_types_and_closed_ports(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    """A worker's API only starts after trustd has issued its certificate."""
    simulator = talos_simulator(nodes=2, machine_types={0: "init", 1: "worker"}, release="1.14.9")
    harness = TalosHarness(simulator, tmp_path)
    machine, worker = simulator.machines
    assert {"node.init", "node.worker"} <= set(harness.doctor("--talos-nodes", ",".join(simulator.addresses)))
    assert "node.worker" not in harness.doctor(), "the workers in a talosconfig are ignored"
    assert "node.worker_silent" not in harness.doctor("--node", machine.address, nodes=())

    machine.faults.closed_ports = {50_001, 6443}
    worker.faults.closed_ports = {50_000}
    simulator.reboot(machine)
    simulator.reboot(worker)
    simulator.wait_until_healthy()

    findings = harness.doctor("--node", machine.address, nodes=())
    assert {"node.trustd", "kubernetes.api_server"} <= set(findings)
    assert worker.address in findings["node.worker_silent"]["member"]


def test_reports_kubernetes_problems_while_the_services_are_healthy(
    talos_simulator: StartSimulator, tmp_path: Path
) -> None:
    """Logged errors are ignored shortly after boot, when they are normal, and after they stop recurring."""
    simulator = talos_simulator(nodes=1, release="1.15.0")  # Since this release, os:reader gets redacted static pods.
    harness = TalosHarness(simulator, tmp_path)
    [machine] = simulator.machines
    codes = {*CONTROLLER_ERRORS, "kubelet.manifest"}

    def log_errors() -> None:
        for controller, message in [*CONTROLLER_ERRORS.values()] * 3:
            machine.node.log_controller(controller, message)
        machine.node.log_kubelet("Could not process manifest file", err="yaml: line 7: did not find expected key")

    log_errors()
    assert not codes & set(harness.doctor())
    simulator.advance_time(timedelta(minutes=10))
    log_errors()
    assert codes <= set(harness.doctor())
    simulator.advance_time(timedelta(minutes=2))
    assert not codes & set(harness.doctor())

    machine.faults.invalid_pods.add("wrong")  # The kubelet logs this error only once.
    machine.node.log_kubelet("Failed to read pods from URL", err="invalid pod: [spec.containers: Required value]")
    machine.node.log_kubelet("Successfully read pods from URL")
    simulator.advance_time(timedelta(minutes=10))
    machine.faults.not_ready_message = "NetworkReady=false reason:NetworkPluginNotReady: cni plugin not initialized"
    machine.faults.pending_csr_signers.append("kubernetes.io/kubelet-serving")
    for findings in (harness.doctor(role=ADMIN), harness.doctor(role=READER)):
        assert findings["kubernetes.node_not_ready"]["severity"] == "warning"
        assert "cluster.network.cni" in findings["kubernetes.node_not_ready"]["next_step"]
        assert "kubectl certificate approve" in findings["kubernetes.request_waits"]["next_step"]
        assert findings["kubelet.pods_refused"]["next_step"].startswith("Do not reboot")
        assert "spec.containers" in findings["kubelet.pods_refused"]["evidence"]["line"]
