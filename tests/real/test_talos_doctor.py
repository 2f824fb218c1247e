"""The doctor reads Talos nodes rightly. What it makes of all that it can read are rows of test_talos_rules.py."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

from etcd_dr.adapters.talos.proto import machine_pb2
from fakes.until import settled
from real.peers.talos import TalosDouble
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, READER
from real.talos_site import MakeDouble, Site
from scenarios.documented_json import differences, examples

SAID_BY_CONTROLLERS = {
    "kubernetes.foreign_endpoint": (
        "k8s.NodeStatusController",
        'x509: certificate signed by unknown authority (… trying to verify candidate authority certificate "kubernetes")',
    ),
    "kubernetes.endpoint_silent": ("k8s.EndpointController", "kubernetes endpoint watch error"),
    "kubelet.not_registered": ("k8s.NodeApplyController", 'error getting node: nodes "talos-1" not found'),
    "node.discovery": ("cluster.DiscoveryServiceController", "hello failed"),
}
"""What Talos' controllers log while something is wrong, by what the doctor finds in it."""


def test_healthy_control_plane_has_no_findings_whoever_asks(shared_talos: TalosDouble, tmp_path: Path) -> None:
    """Without names, the member list says which nodes there are. A small role gets one hint, and no false alarm."""
    site = Site(shared_talos, tmp_path)

    assert settled(lambda: site.doctor(role=ADMIN), lambda found: not found) == {}
    assert settled(lambda: site.doctor(nodes=()), lambda found: not found) == {}
    assert len(site.diagnosis["nodes"]) == 3
    assert list(differences(examples()["doctor"], site.diagnosis)) == []
    assert set(settled(lambda: site.doctor(role=ETCD_BACKUP), lambda found: len(found) == 1)) == {"talos.role"}
    assert any("services" in line for line in site.diagnosis["not_looked_at"])
    assert "backup.none" in site.doctor("--store", site.cli.store)
    assert "talos.tls" in site.doctor("--nodes", shared_talos.addresses[0], authority=Authority.of_ten_years())
    assert site.diagnosis["exit_status"] == 2


def test_machines_fail_one_after_the_other(talos_double: MakeDouble, tmp_path: Path) -> None:
    """A clock and a disk, then one node, then the quorum, and at last nothing answers."""
    double = talos_double()
    site = Site(double, tmp_path)
    first, second, third = double.machines

    second.faults.clock_is_unsynced, second.faults.clock_skew, second.faults.var_available_bytes = True, 90.0, 1024
    skew = site.finding("node.clock_skew", "node.clock_unsynced", "node.disk")
    assert 80 < skew["evidence"][f"{second.address}:50000"] < 100
    assert not any("clock" in line for line in site.diagnosis["not_looked_at"])
    assert "TimeService" not in second.node.machined_log.read_text(), "it would look for a time server in the Internet"

    double.switch_off(third)
    assert site.finding("quorum.no_tolerance")["severity"] == "warning"
    for nodes in (
        double.addresses,
        [first.address],
    ):  # the node that is off is one member, whether it is named or found
        health = site.by_flags("health", "--nodes", ",".join(nodes), role=READER).document
        assert sorted(member["label"] for member in health["members"]) == ["talos-1", "talos-2", "talos-3"]

    double.switch_off(second)
    assert site.finding("quorum.lost", "talos.unreachable")["severity"] == "critical"
    assert (site.diagnosis["severity"], site.diagnosis["has_quorum"]) == ("critical", False)

    first.faults.hanging_calls |= {"Version", "ServiceList", "EtcdStatus", "EtcdMemberList", "EtcdAlarmList"}
    assert "talos.unreachable" in site.doctor(timeout="2s")


def test_etcd_that_does_not_come_up_says_why(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Each bootstrap says OK and begins the history of the service anew, as if there never was one."""
    double = talos_double(nodes=1, start="unbootstrapped")
    site, [machine] = Site(double, tmp_path), double.machines
    double.wait_for_state(machine, "Preparing")
    assert site.finding("etcd.not_bootstrapped")["severity"] == "critical"

    double.caller(machine).call("Bootstrap", machine_pb2.BootstrapRequest(recover_etcd=True))
    double.wait_for_state(machine, "Failed")
    assert "no such file or directory" in site.finding("etcd.restore_failed")["summary"]

    machine.faults.image_pull_fails_with = "dial tcp: lookup registry.k8s.io: no such host"
    double.caller(machine).call("Bootstrap")
    double.wait_for_event(machine, "Running pre state")
    double.let_time_pass(timedelta(minutes=5))  # in which the console's dashboard has had far more lines written
    assert "no such host" in site.finding("etcd.image")["evidence"]["line"]
    assert "etcd.not_bootstrapped" not in {each["code"] for each in site.diagnosis["findings"]}

    machine.faults.etcd_crashes_with = "flag provided but not defined: -wrong"
    machine.faults.image_pull_fails_with = None
    assert site.finding("etcd.crash_loop")["member"] is not None

    site.crash(machine, "the member has been permanently removed from the cluster")
    assert site.finding("etcd.removed", says="EPHEMERAL")


def test_nodes_that_do_not_join_say_what_they_wait_for(talos_double: MakeDouble, tmp_path: Path) -> None:
    """One sees no control plane endpoint, and then waits behind a member that is never promoted."""
    double = talos_double(start="unbootstrapped")
    site, (first, stuck, last) = Site(double, tmp_path), double.machines
    stuck.faults.is_never_promoted = stuck.faults.never_joins = last.faults.never_joins = True
    double.wait_for_state(first, "Preparing")

    double.caller(first).call("Bootstrap")
    assert site.finding("etcd.not_joined", says="cannot find an existing member")["member"]

    stuck.faults.never_joins = False
    double.wait_for_state(stuck, "Running")
    last.faults.never_joins = False
    assert site.finding("etcd.not_joined", "etcd.learner", says="one at a time")["member"]


def test_types_of_machines_and_their_ports(talos_double: MakeDouble, tmp_path: Path) -> None:
    """A worker's API comes up once trustd has given it a certificate."""
    double = talos_double(nodes=2, machine_types={0: "init", 1: "worker"})
    site, (machine, worker) = Site(double, tmp_path), double.machines
    assert {"node.init", "node.worker"} <= set(site.doctor())
    assert "node.worker_silent" not in site.doctor("--node", machine.address, nodes=())

    machine.faults.silent_ports, worker.faults.silent_ports = {50_001, 6443}, {50_000}
    double.reboot(machine)
    double.reboot(worker)
    double.wait_until_healthy()

    found = site.doctor("--node", machine.address, nodes=())
    assert {"node.trustd", "kubernetes.api_server"} <= set(found)
    assert worker.address in found["node.worker_silent"]["member"]


def test_troubles_of_kubernetes_beside_healthy_services(talos_double: MakeDouble, tmp_path: Path) -> None:
    """Logs tell them, or the API server. A node that has just come up says the same; what is mended falls silent."""
    double = talos_double(nodes=1)
    site, [machine] = Site(double, tmp_path), double.machines
    complained = {*SAID_BY_CONTROLLERS, "kubelet.manifest"}

    def complain() -> None:
        for controller, words in [*SAID_BY_CONTROLLERS.values()] * 3:
            machine.node.log_of_controller(controller, words)
        machine.node.log_of_kubelet("Could not process manifest file", err="yaml: line 7: did not find expected key")

    complain()
    assert not complained & set(site.doctor())
    double.let_time_pass(timedelta(minutes=10))
    complain()
    assert complained <= set(site.doctor())
    double.let_time_pass(timedelta(minutes=2))
    assert not complained & set(site.doctor())

    machine.faults.refused_pods.add("wrong")  # of which the kubelet complains once
    machine.node.log_of_kubelet("Failed to read pods from URL", err="invalid pod: [spec.containers: Required value]")
    machine.node.log_of_kubelet("Successfully read pods from URL")
    double.let_time_pass(timedelta(minutes=10))
    machine.faults.node_is_unready = "NetworkReady=false reason:NetworkPluginNotReady: cni plugin not initialized"
    machine.faults.waiting_requests.append("kubernetes.io/kubelet-serving")
    for found in (site.doctor(role=ADMIN), site.doctor(role=READER)):
        assert found["kubernetes.node_not_ready"]["severity"] == "warning"
        assert "cluster.network.cni" in found["kubernetes.node_not_ready"]["next_step"]
        assert "kubectl certificate approve" in found["kubernetes.request_waits"]["next_step"]
        assert found["kubelet.pods_refused"]["next_step"].startswith("Do not reboot")
        assert "spec.containers" in found["kubelet.pods_refused"]["evidence"]["line"]
