"""Follows the hints of `doctor` for Talos kubelets and nodes, and checks that they resolve the findings.

- The API server test forwards the simulator's port 6443 to a real kube-apiserver, and runs the real kubectl.
- The kubelet test uses a kubeadm node, because Talos runs the upstream kubelet with JSON logging. It builds the Talos
  report from the kubelet's journal and the API server.
"""

from __future__ import annotations

import base64
import contextlib
import json
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from etcd_dr.adapters.kubernetes.control_plane import open_api_server
from etcd_dr.adapters.programs import start_child
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.members.observation import ClockReading, KubernetesStatus, ProbeResult
from etcd_dr.domain.talos.node_state import (
    CLUSTER_MEMBERS,
    STATIC_POD_STATUSES,
    STATIC_PODS,
    ServiceEvent,
    ServiceReport,
    TalosReport,
    TalosResource,
    TalosVersion,
)
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.hints import hint_commands
from etcd_dr.ports.kubernetes import ApiAccess
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import CommandFailed, wait_for
from real.peers.kube_apiserver import KubeApiserver
from real.peers.talos.roles import ADMIN, READER
from real.programs import run_checked
from real.talos_harness import StartSimulator, TalosHarness
from tools.node_disk import PAUSE_IMAGE

pytestmark = pytest.mark.suite("talos")

SERVING_SIGNER = "kubernetes.io/kubelet-serving"
CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client-kubelet"
TIME_OFFSET = timedelta(minutes=10)
"""How far the tests advance the clock. `doctor` ignores recent problems, because they often resolve automatically."""
HOST_ADDRESS = "10.0.0.100"
VALID_CONTAINER = {"name": "pause", "image": PAUSE_IMAGE}


def hint_command(finding: dict[str, Any], substring: str) -> str:
    """Return the only command in the finding's hint that contains `substring`."""
    [command] = [text for text in hint_commands(finding["next_step"]) if substring in text]
    return command


def impersonation_flags(signer: str, *, node: str) -> tuple[str, str]:
    """Return the kubectl flags to impersonate a kubelet. A joining kubelet uses a bootstrap identity."""
    if signer == CLIENT_SIGNER:
        return "--as=system:bootstrap:abcdef", "--as-group=system:bootstrappers:kubeadm:default-node-token"
    return f"--as=system:node:{node}", "--as-group=system:nodes"


def signing_request(signer: str, *, node: str) -> dict[str, Any]:
    """Return the CertificateSigningRequest that a kubelet would create."""
    names = {NameOID.ORGANIZATION_NAME: "system:nodes", NameOID.COMMON_NAME: f"system:node:{node}"}
    subject = x509.Name([x509.NameAttribute(kind, name) for kind, name in names.items()])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if signer == SERVING_SIGNER:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(node)]), critical=False)
    signed = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": f"csr-{signer.rpartition('-')[2]}-{node}"},
        "spec": {
            "signerName": signer,
            "usages": ["digital signature", "server auth" if signer == SERVING_SIGNER else "client auth"],
            "request": base64.b64encode(signed.public_bytes(serialization.Encoding.PEM)).decode(),
        },
    }


@pytest.fixture
def kubectl(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path]) -> Iterator[Callable[..., str]]:
    """Runs a kubectl command line and returns its output. Deletes all nodes and CSRs after the test."""

    def run(line: str, stdin: str | None = None) -> str:
        command = [str(stock_program("kubectl")), f"--kubeconfig={kube_apiserver.admin_kubeconfig}", *line.split()[1:]]
        return run_checked(*command, input=stdin, timeout=60)

    yield run
    run("kubectl delete nodes,csr --all")


def test_hints_resolve_findings_from_a_real_api_server(
    talos_simulator: StartSimulator, kube_apiserver: KubeApiserver, kubectl: Callable[..., str], tmp_path: Path
) -> None:
    """Covers pending CSRs, a deleted node and a node that is not ready."""
    simulator = talos_simulator(nodes=1)
    harness = TalosHarness(simulator, tmp_path)
    [machine] = simulator.machines
    simulator.forward_to_kubernetes(kube_apiserver.url, kube_apiserver.admin_tls)

    for signer in (SERVING_SIGNER, CLIENT_SIGNER):
        request = signing_request(signer, node="talos-1")
        # This API server lacks the role bindings that kubeadm and Talos create, so the user needs system:masters.
        name = request["metadata"]["name"]
        flags = " ".join(impersonation_flags(signer, node="talos-1"))
        kubectl(f"kubectl create {flags} --as-group=system:masters --validate=false -f -", json.dumps(request))
        simulator.advance_time(TIME_OFFSET)
        pending = harness.doctor(role=ADMIN)["kubernetes.request_waits"]
        assert pending["evidence"]["signer"] == signer
        assert pending["evidence"]["requests"] == name
        assert name in kubectl(hint_command(pending, "kubectl get csr"))
        kubectl(hint_command(pending, "kubectl certificate approve").replace("NAME", name))

    kubectl("kubectl delete node talos-1")
    findings = harness.doctor(role=ADMIN)
    reader_finding = harness.doctor(role=READER)["kubelet.not_registered"]
    assert not {"kubernetes.request_waits", "kubernetes.node_missing"} & set(findings)
    assert findings["kubelet.not_registered"]["member"] == reader_finding["member"]
    for finding in (findings["kubelet.not_registered"], reader_finding):
        assert (
            hint_command(finding, "restart")
            == f"talosctl -e {machine.address} -n {machine.address} service kubelet restart"
        )

    machine.faults.not_ready_message = "PLEG is not healthy"
    simulator.run(machine.restart_kubelet())
    assert "talos-1" in kubectl(hint_command(reader_finding, "kubectl get nodes"))
    findings = harness.doctor(role=ADMIN)
    assert "kubelet.not_registered" not in findings
    assert "PLEG is not healthy" in kubectl(
        hint_command(findings["kubernetes.node_not_ready"], "kubectl describe node talos-1")
    )
    simulator.advance_time(timedelta(minutes=4))  # The errors from before the restart are still in the log.
    assert "kubelet.not_registered" not in harness.doctor(role=READER)


class KubeletNode:
    """Controls the kubelet of a single-node kubeadm cluster, and evaluates the Talos rules against it."""

    def __init__(self, cluster: KubeadmCluster) -> None:
        self.cluster = cluster
        self.machine = cluster.machines["cp1"]
        self.static_pods: tuple[str, ...] = ()
        """The names of the static pods that the kubelet fetches over HTTP, as on Talos."""
        self._since = 0.0
        self.restart(logging={"format": "json"})

    def restart(self, **settings: object) -> None:
        """Restart the kubelet, with these settings changed."""
        path = self.machine.disk / "var/lib/kubelet/config.yaml"
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | settings))
        self.machine.run("systemctl", "stop", "kubelet")
        self._since = time.time()
        self.machine.run("systemctl", "start", "kubelet")

    def settle(self) -> None:
        """Ignore the existing log, and wait until the kubelet can start a new pod."""
        self._since = time.time()
        self.cluster.wait_until_pods_run()

    def finding(self, code: str, **evidence: str) -> Finding | None:
        """Return the finding with this evidence, if there is one."""
        findings = [finding for finding in evaluate(self._observe()) if finding.code == code]
        return next((finding for finding in findings if evidence.items() <= dict(finding.evidence).items()), None)

    def wait_for(self, code: str, **evidence: str) -> Finding:
        """Wait for a finding and return it."""
        findings: list[Finding] = []

        def is_reported() -> bool:
            findings.extend(filter(None, [self.finding(code, **evidence)]))
            return bool(findings)

        wait_for(code, is_reported, seconds=120, every=1)
        return findings[0]

    def wait_until_gone(self, code: str) -> None:
        wait_for(f"{code} to clear", lambda: self.finding(code) is None, seconds=120, every=1)

    def pods(self) -> list[str]:
        pods = self.cluster.get_json("pods", "-A").get("items", ())
        return [pod["metadata"]["name"].removesuffix("-cp1") for pod in pods]

    def _observe(self) -> TalosObservation:
        now = datetime.now(UTC)
        machine = self.machine
        log = machine.run("journalctl", "--unit=kubelet", "--output=cat", f"--since=@{self._since:.6f}")
        started = ServiceEvent("Running", "Started task kubelet", now - timedelta(hours=1))
        member = {"hostname": "cp1", "machineType": "controlplane", "addresses": [machine.address]}
        running = [name for name in self.static_pods if name in self.pods()] if self.static_pods else []
        node = TalosReport(
            f"{machine.address}:50000",
            version=ProbeResult(TalosVersion("v1.13.9", "metal")),
            services=ProbeResult((ServiceReport("kubelet", "Running", True, events=(started,)),)),
            clock=ProbeResult(ClockReading(-TIME_OFFSET.total_seconds(), 0.01)),
            kubelet_log=ProbeResult(log),
            cluster_members=ProbeResult((TalosResource(CLUSTER_MEMBERS, "cp1", member),)),
            static_pods=ProbeResult(tuple(TalosResource(STATIC_PODS, name) for name in self.static_pods)),
            pod_statuses=ProbeResult(tuple(TalosResource(STATIC_POD_STATUSES, name) for name in running)),
        )
        return TalosObservation(now + TIME_OFFSET, (node,), roles=("os:admin",), kubernetes=self._kubernetes_status())

    def _kubernetes_status(self) -> ProbeResult[KubernetesStatus]:
        access = ApiAccess(f"https://{self.machine.address}:6443", self.cluster.kubeconfig().read_bytes())

        def query() -> ProbeResult[KubernetesStatus]:
            with contextlib.closing(open_api_server(access)) as server:
                return ProbeResult(server.nodes_and_requests(deadline=20))

        return self.cluster.network.call(query)


@contextlib.contextmanager
def serve_static_pods(node: KubeletNode, pods: dict[str, dict[str, Any]]) -> Iterator[Callable[..., None]]:
    """Serve a static pod list to the kubelet over HTTP, as Talos does. Yield a function that updates the list."""
    directory = node.cluster.network.directory / "pods"
    directory.mkdir()

    def change(**changed: dict[str, Any]) -> None:
        items = [{"metadata": {"name": name}, "spec": spec} for name, spec in (pods | changed).items()]
        (directory / "list.new").write_text(json.dumps({"apiVersion": "v1", "kind": "PodList", "items": items}))
        (directory / "list.new").rename(directory / "list")

    change()
    command = [*node.cluster.network.enter, sys.executable, "-m", "http.server", "8999", "--directory", str(directory)]
    server = start_child(command, log=directory.with_suffix(".log"))
    node.static_pods = tuple(pods)
    try:
        node.restart(staticPodURL=f"http://{HOST_ADDRESS}:8999/list")
        yield change
    finally:
        server.kill()
        server.wait()


@pytest.mark.suite("installation")
@pytest.mark.timeout(900)
def test_hints_resolve_findings_from_a_real_kubelet(kubeadm_cluster: Callable[[int], KubeadmCluster]) -> None:
    """Covers pending CSRs, a deleted node, invalid pods, a missing pod network and another cluster's CA."""
    cluster = kubeadm_cluster(1)
    node = KubeletNode(cluster)

    # Serving certificates are not approved automatically, and `kubectl logs` fails until the approval.
    read_log = ("logs", "--namespace=kube-system", "kube-scheduler-cp1", "--tail=1")
    node.restart(serverTLSBootstrap=True)
    pending = node.wait_for("kubernetes.request_waits", signer=SERVING_SIGNER)
    with pytest.raises(CommandFailed, match="tls: internal error"):
        cluster.kubectl(*read_log)
    cluster.kubectl("certificate", "approve", str(pending.evidence["requests"]))
    assert node.finding("kubernetes.request_waits", signer=SERVING_SIGNER) is None
    node.wait_until_gone("kubernetes.request_waits")  # The kubelet may also be renewing its client certificate.
    wait_for("kubectl logs", lambda: succeeds(lambda: cluster.kubectl(*read_log)), seconds=60, every=1)

    # A new node's first CSR stays pending while kube-controller-manager is down.
    manifest = node.machine.disk / "etc/kubernetes/manifests/kube-controller-manager.yaml"
    moved = manifest.rename(node.machine.disk / "etc/kubernetes/kube-controller-manager.yaml")
    wait_for("no controllers", lambda: "kube-controller-manager" not in node.pods(), seconds=120, every=1)
    request = json.dumps(signing_request(CLIENT_SIGNER, node="cp2"))
    cluster.kubectl("create", *impersonation_flags(CLIENT_SIGNER, node="cp2"), "-f", "-", stdin=request)
    node.wait_for("kubernetes.request_waits", signer=CLIENT_SIGNER)
    moved.rename(manifest)
    node.wait_until_gone("kubernetes.request_waits")

    # A deleted node only registers again when its kubelet restarts.
    cluster.kubectl("delete", "node", "cp1")
    node.wait_for("kubelet.not_registered")
    assert node.finding("kubernetes.node_missing") is None
    node.restart()
    node.wait_until_gone("kubernetes.node_missing")
    node.settle()
    assert node.finding("kubelet.not_registered") is None

    # An invalid manifest is reported until it is fixed.
    file = node.machine.disk / "etc/kubernetes/manifests/wrong.yaml"
    write_pod(file, {})
    node.wait_for("kubelet.manifest")
    write_pod(file, {"containers": [VALID_CONTAINER]})
    wait_for("the corrected pod", lambda: "wrong" in node.pods(), seconds=60, every=1)
    node.settle()
    assert node.finding("kubelet.manifest") is None
    file.unlink()

    # One invalid pod prevents all pods in the list from starting.
    with serve_static_pods(node, {"one": {"containers": [VALID_CONTAINER]}, "two": {}}) as change:
        rejected = node.wait_for("kubelet.pods_refused")
        assert "spec.containers: Required value" in str(rejected.evidence["line"])
        assert "one" not in node.pods()
        change(two={"containers": [VALID_CONTAINER]})
        node.wait_until_gone("kubelet.pods_refused")
        assert {"one", "two"} <= set(node.pods())

    # The node is not ready while the CNI configuration is missing.
    [network] = (node.machine.disk / "etc/cni/net.d").iterdir()
    content = network.read_bytes()
    network.unlink()
    assert "No pod network is running" in node.wait_for("kubernetes.node_not_ready").next_step
    network.write_bytes(content)
    node.wait_until_gone("kubernetes.node_not_ready")

    # The API server's certificate is not signed by the kubelet's CA, although both CAs have the same name.
    node.machine.run("kubeadm", "init", "phase", "certs", "ca", "--cert-dir=/root/other")
    settings = node.machine.disk / "etc/kubernetes/kubelet.conf"
    original = settings.read_text()
    modified = yaml.safe_load(original)
    del modified["clusters"][0]["cluster"]["certificate-authority-data"]
    modified["clusters"][0]["cluster"]["certificate-authority"] = "/root/other/ca.crt"
    settings.write_text(yaml.safe_dump(modified))
    node.restart()
    node.wait_for("kubernetes.foreign_endpoint")
    settings.write_text(original)
    node.restart()
    node.settle()
    assert node.finding("kubernetes.foreign_endpoint") is None


def write_pod(path: Path, spec: dict[str, Any]) -> None:
    """Write a static pod manifest. The pod is named after the file."""
    path.write_text(yaml.safe_dump({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": path.stem}, "spec": spec}))


def succeeds(call: Callable[[], object]) -> bool:
    try:
        call()
    except CommandFailed:
        return False
    return True
