"""What the doctor advises for kubelets and nodes of a Talos cluster, carried out as it is named: the finding is gone then.

- A real kube-apiserver is behind port 6443 of the double, and is used with the stock kubectl.
- Talos runs the stock kubelet and has it log JSON. Here it runs on a kubeadm node, and what a Talos node would publish
  of it is made from its journal and from the API server.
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
from etcd_dr.domain.health.control_plane import TalosObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.members.observation import ClockReading, KubernetesStatus, ProbeResult
from etcd_dr.domain.nodes.talos import (
    CLUSTER_MEMBERS,
    STATIC_POD_STATUSES,
    STATIC_PODS,
    ServiceEvent,
    ServiceReport,
    TalosReport,
    TalosResource,
    TalosVersion,
)
from etcd_dr.hints import hint_commands
from etcd_dr.ports.kubernetes import ApiAccess
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import CommandFailed, wait_for
from real.peers.kube_apiserver import KubeApiserver
from real.peers.talos.roles import ADMIN, READER
from real.programs import printed
from real.talos_site import MakeDouble, Site
from tools.node_disk import PAUSE_IMAGE

SERVING = "kubernetes.io/kubelet-serving"
JOINING = "kubernetes.io/kube-apiserver-client-kubelet"
LATER = timedelta(minutes=10)
"""How far our clock is ahead: what is young passes by itself, and is no finding."""
BESIDE = "10.0.0.100"
GOOD = {"name": "pause", "image": PAUSE_IMAGE}


def named(finding: dict[str, Any], words: str) -> str:
    """Return the only command of a next step with these words."""
    [command] = [text for text in hint_commands(finding["next_step"]) if words in text]
    return command


def requester(signer: str, *, node: str) -> tuple[str, str]:
    """Return kubectl's options to ask as a kubelet does: one that joins has no name of its own yet."""
    if signer == JOINING:
        return "--as=system:bootstrap:abcdef", "--as-group=system:bootstrappers:kubeadm:default-node-token"
    return f"--as=system:node:{node}", "--as-group=system:nodes"


def signing_request(signer: str, *, node: str) -> dict[str, Any]:
    """Return what a kubelet creates when it asks for a certificate."""
    names = {NameOID.ORGANIZATION_NAME: "system:nodes", NameOID.COMMON_NAME: f"system:node:{node}"}
    subject = x509.Name([x509.NameAttribute(kind, name) for kind, name in names.items()])
    asked = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if signer == SERVING:
        asked = asked.add_extension(x509.SubjectAlternativeName([x509.DNSName(node)]), critical=False)
    signed = asked.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": f"csr-{signer.rpartition('-')[2]}-{node}"},
        "spec": {
            "signerName": signer,
            "usages": ["digital signature", "server auth" if signer == SERVING else "client auth"],
            "request": base64.b64encode(signed.public_bytes(serialization.Encoding.PEM)).decode(),
        },
    }


@pytest.fixture
def kubectl(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path]) -> Iterator[Callable[..., str]]:
    """Types a command line, and returns what it prints; nodes and requests are removed at the end."""

    def run(line: str, said: str | None = None) -> str:
        command = [str(stock_program("kubectl")), f"--kubeconfig={kube_apiserver.admin_kubeconfig}", *line.split()[1:]]
        return printed(*command, input=said, timeout=60)

    yield run
    run("kubectl delete nodes,csr --all")


def test_api_server_says_it_and_the_advice_mends_it(
    talos_double: MakeDouble, kube_apiserver: KubeApiserver, kubectl: Callable[..., str], tmp_path: Path
) -> None:
    """Certificates that wait, a node that was deleted, and one that is not ready."""
    double = talos_double(nodes=1)
    site, [machine] = Site(double, tmp_path), double.machines
    double.lead_to_kubernetes(kube_apiserver.url, kube_apiserver.admin_tls)

    for signer in (SERVING, JOINING):
        request = signing_request(signer, node="talos-1")
        # Nobody grants these users anything here, as kubeadm and Talos do.
        name, who = request["metadata"]["name"], " ".join(requester(signer, node="talos-1"))
        kubectl(f"kubectl create {who} --as-group=system:masters --validate=false -f -", json.dumps(request))
        double.let_time_pass(LATER)
        waits = site.doctor(role=ADMIN)["kubernetes.request_waits"]
        assert (waits["evidence"]["signer"], waits["evidence"]["requests"]) == (signer, name)
        assert name in kubectl(named(waits, "kubectl get csr"))
        kubectl(named(waits, "kubectl certificate approve").replace("NAME", name))

    kubectl("kubectl delete node talos-1")
    found, unknown = site.doctor(role=ADMIN), site.doctor(role=READER)["kubelet.not_registered"]
    assert not {"kubernetes.request_waits", "kubernetes.node_missing"} & set(found)
    assert found["kubelet.not_registered"]["member"] == unknown["member"]
    for finding in (found["kubelet.not_registered"], unknown):
        assert (
            named(finding, "restart") == f"talosctl -e {machine.address} -n {machine.address} service kubelet restart"
        )

    machine.faults.node_is_unready = "PLEG is not healthy"
    double.run(machine.restart_kubelet())
    assert "talos-1" in kubectl(named(unknown, "kubectl get nodes"))
    found = site.doctor(role=ADMIN)
    assert "kubelet.not_registered" not in found
    assert "PLEG is not healthy" in kubectl(named(found["kubernetes.node_not_ready"], "kubectl describe node talos-1"))
    double.let_time_pass(timedelta(minutes=4))  # after the restart; what was said before it is still in the log
    assert "kubelet.not_registered" not in site.doctor(role=READER)


class Node:
    """The only node of a cluster, its kubelet, and what the doctor finds there."""

    def __init__(self, cluster: KubeadmCluster) -> None:
        self.cluster = cluster
        self.machine = cluster.machines["cp1"]
        self.listed: tuple[str, ...] = ()
        """The static pods that the kubelet gets as a list, as from Talos."""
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
        """Let it start a new pod, and look only at what it says from now on."""
        self._since = time.time()
        self.cluster.wait_until_it_works()

    def found(self, code: str, **evidence: str) -> Finding | None:
        """Return the finding with this evidence, if there is one."""
        findings = [finding for finding in evaluate(self._seen()) if finding.code == code]
        return next((each for each in findings if evidence.items() <= dict(each.evidence).items()), None)

    def wait_for(self, code: str, **evidence: str) -> Finding:
        """Return a finding once it is there."""
        seen: list[Finding] = []

        def is_there() -> bool:
            seen.extend(filter(None, [self.found(code, **evidence)]))
            return bool(seen)

        wait_for(code, is_there, seconds=120, every=1)
        return seen[0]

    def wait_until_gone(self, code: str) -> None:
        wait_for(f"{code} gone", lambda: self.found(code) is None, seconds=120, every=1)

    def pods(self) -> list[str]:
        found = self.cluster.ask("pods", "-A").get("items", ())
        return [each["metadata"]["name"].removesuffix("-cp1") for each in found]

    def _seen(self) -> TalosObservation:
        now, machine = datetime.now(UTC), self.machine
        log = machine.run("journalctl", "--unit=kubelet", "--output=cat", f"--since=@{self._since:.6f}")
        started = ServiceEvent("Running", "Started task kubelet", now - timedelta(hours=1))
        member = {"hostname": "cp1", "machineType": "controlplane", "addresses": [machine.address]}
        taken = [name for name in self.listed if name in self.pods()] if self.listed else []
        node = TalosReport(
            f"{machine.address}:50000",
            version=ProbeResult(TalosVersion("v1.13.9", "metal")),
            services=ProbeResult((ServiceReport("kubelet", "Running", True, events=(started,)),)),
            clock=ProbeResult(ClockReading(-LATER.total_seconds(), 0.01)),
            kubelet_log=ProbeResult(log),
            cluster_members=ProbeResult((TalosResource(CLUSTER_MEMBERS, "cp1", member),)),
            static_pods=ProbeResult(tuple(TalosResource(STATIC_PODS, name) for name in self.listed)),
            pod_statuses=ProbeResult(tuple(TalosResource(STATIC_POD_STATUSES, name) for name in taken)),
        )
        return TalosObservation(now + LATER, (node,), roles=("os:admin",), kubernetes=self._sight())

    def _sight(self) -> ProbeResult[KubernetesStatus]:
        access = ApiAccess(f"https://{self.machine.address}:6443", self.cluster.kubeconfig().read_bytes())

        def ask() -> ProbeResult[KubernetesStatus]:
            with contextlib.closing(open_api_server(access)) as server:
                return ProbeResult(server.nodes_and_requests(deadline=20))

        return self.cluster.network.call(ask)


@contextlib.contextmanager
def served(node: Node, pods: dict[str, dict[str, Any]]) -> Iterator[Callable[..., None]]:
    """Hand the kubelet a list of static pods over HTTP, as Talos does; yield what changes the list."""
    directory = node.cluster.network.directory / "pods"
    directory.mkdir()

    def change(**changed: dict[str, Any]) -> None:
        items = [{"metadata": {"name": name}, "spec": spec} for name, spec in (pods | changed).items()]
        (directory / "list.new").write_text(json.dumps({"apiVersion": "v1", "kind": "PodList", "items": items}))
        (directory / "list.new").rename(directory / "list")

    change()
    command = [*node.cluster.network.enter, sys.executable, "-m", "http.server", "8999", "--directory", str(directory)]
    server = start_child(command, log=directory.with_suffix(".log"))
    node.listed = tuple(pods)
    try:
        node.restart(staticPodURL=f"http://{BESIDE}:8999/list")
        yield change
    finally:
        server.kill()
        server.wait()


@pytest.mark.matrix
@pytest.mark.timeout(900)
def test_kubelet_says_it_and_the_advice_mends_it(kubeadm_cluster: Callable[[int], KubeadmCluster]) -> None:
    """Certificates, a deleted node, wrong pods, no pod network and another cluster's authority, one after the other."""
    cluster = kubeadm_cluster(1)
    node = Node(cluster)

    # Nothing approves the certificate that it asks for, so `kubectl logs` fails, until somebody does.
    read_log = ("logs", "--namespace=kube-system", "kube-scheduler-cp1", "--tail=1")
    node.restart(serverTLSBootstrap=True)
    waits = node.wait_for("kubernetes.request_waits", signer=SERVING)
    with pytest.raises(CommandFailed, match="tls: internal error"):
        cluster.kubectl(*read_log)
    cluster.kubectl("certificate", "approve", str(waits.evidence["requests"]))
    assert node.found("kubernetes.request_waits", signer=SERVING) is None
    node.wait_until_gone("kubernetes.request_waits")  # The kubelet may also be renewing its client certificate.
    wait_for("kubectl logs", lambda: succeeds(lambda: cluster.kubectl(*read_log)), seconds=60, every=1)

    # The first certificate of a new node waits for kube-controller-manager.
    manifest = node.machine.disk / "etc/kubernetes/manifests/kube-controller-manager.yaml"
    kept = manifest.rename(node.machine.disk / "etc/kubernetes/kube-controller-manager.yaml")
    wait_for("no controllers", lambda: "kube-controller-manager" not in node.pods(), seconds=120, every=1)
    request = json.dumps(signing_request(JOINING, node="cp2"))
    cluster.kubectl("create", *requester(JOINING, node="cp2"), "-f", "-", said=request)
    node.wait_for("kubernetes.request_waits", signer=JOINING)
    kept.rename(manifest)
    node.wait_until_gone("kubernetes.request_waits")

    # A node that was deleted does not come back until its kubelet starts.
    cluster.kubectl("delete", "node", "cp1")
    node.wait_for("kubelet.not_registered")
    assert node.found("kubernetes.node_missing") is None
    node.restart()
    node.wait_until_gone("kubernetes.node_missing")
    node.settle()
    assert node.found("kubelet.not_registered") is None

    # A file that is no pod is told until it is corrected.
    file = node.machine.disk / "etc/kubernetes/manifests/wrong.yaml"
    write_pod(file, {})
    node.wait_for("kubelet.manifest")
    write_pod(file, {"containers": [GOOD]})
    wait_for("the corrected pod", lambda: "wrong" in node.pods(), seconds=60, every=1)
    node.settle()
    assert node.found("kubelet.manifest") is None
    file.unlink()

    # One wrong pod in the list, and none of the list starts.
    with served(node, {"one": {"containers": [GOOD]}, "two": {}}) as change:
        refused = node.wait_for("kubelet.pods_refused")
        assert "spec.containers: Required value" in str(refused.evidence["line"])
        assert "one" not in node.pods()
        change(two={"containers": [GOOD]})
        node.wait_until_gone("kubelet.pods_refused")
        assert {"one", "two"} <= set(node.pods())

    # No pod network, and then one.
    [network] = (node.machine.disk / "etc/cni/net.d").iterdir()
    content = network.read_bytes()
    network.unlink()
    assert "No pod network is running" in node.wait_for("kubernetes.node_not_ready").next_step
    network.write_bytes(content)
    node.wait_until_gone("kubernetes.node_not_ready")

    # Its endpoint shows a certificate of another cluster, whose authority has the same name.
    node.machine.run("kubeadm", "init", "phase", "certs", "ca", "--cert-dir=/root/other")
    settings = node.machine.disk / "etc/kubernetes/kubelet.conf"
    right = settings.read_text()
    wrong = yaml.safe_load(right)
    del wrong["clusters"][0]["cluster"]["certificate-authority-data"]
    wrong["clusters"][0]["cluster"]["certificate-authority"] = "/root/other/ca.crt"
    settings.write_text(yaml.safe_dump(wrong))
    node.restart()
    node.wait_for("kubernetes.foreign_endpoint")
    settings.write_text(right)
    node.restart()
    node.settle()
    assert node.found("kubernetes.foreign_endpoint") is None


def write_pod(path: Path, spec: dict[str, Any]) -> None:
    """Write a static pod's manifest, named as its file."""
    path.write_text(yaml.safe_dump({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": path.stem}, "spec": spec}))


def succeeds(call: Callable[[], object]) -> bool:
    try:
        call()
    except CommandFailed:
        return False
    return True
