"""The `ApiServer` contract, for the fake and for a real kube-apiserver.

The real server runs without controllers, a scheduler or kubelets, so the tests simulate their writes.
"""

from __future__ import annotations

import base64
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.control_plane import open_api_server
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.errors import ApiUnreachable, ResourceConflict
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer, PodTrial
from fakes.kubernetes import FakeKubernetes
from fakes.loopback import closed_port
from real.peers.kube_apiserver import KubeApiserver

TIMEOUT_SECONDS = 30.0
NODE = "cp1"
HOST = "127.0.0.1"
"""The address of the API server under test."""
OTHER_HOST = "10.0.0.2"
_SYSTEM = "/api/v1/namespaces/kube-system"
_NODE_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"


@dataclass(frozen=True, slots=True)
class Cluster:
    server: ApiServer
    components: FakeKubernetes | SimulatedComponents
    since: int


class SimulatedComponents:
    """Simulates the other Kubernetes components on a real API server, with the method names of `FakeKubernetes`."""

    def __init__(self, api: KubernetesApi) -> None:
        self._api = api
        self._request_names: list[str] = []
        self._create_if_missing("/api/v1/namespaces", {"metadata": {"name": "kube-node-lease"}})
        # Endpoints cannot have a loopback address.
        subset = {"addresses": [{"ip": OTHER_HOST}], "ports": [{"name": "https", "port": 6443}]}
        self._create_if_missing(
            "/api/v1/namespaces/default/endpoints", {"metadata": {"name": "kubernetes"}, "subsets": [subset]}
        )
        self.nodes: list[str] = []
        self._trial_pod = ""

    def register_node(self, node: str, address: str, *, flags: Sequence[str] | None = None) -> None:
        """Register a ready node. Unless `flags` is set, its API server advertises `address`, as with kubeadm."""
        self.nodes.append(node)
        self._api.create(
            f"{_SYSTEM}/pods", _mirror_pod(node, [f"--advertise-address={address}"] if flags is None else flags)
        )
        self._api.create("/api/v1/nodes", {"metadata": {"name": node}})
        status = {
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": address}],
        }
        self._api.merge(f"/api/v1/nodes/{node}/status", {"status": status})
        self._api.create(_NODE_LEASES, {"metadata": {"name": node}})

    def delete_node(self, node: str) -> None:
        self.nodes.remove(node)
        for path in (f"{_SYSTEM}/pods/kube-apiserver-{node}", f"/api/v1/nodes/{node}", f"{_NODE_LEASES}/{node}"):
            self._api.delete(path)

    def elect_leader(self, component: str) -> None:
        path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
        self._create_if_missing(path, {"metadata": {"name": component}})
        spec = {"holderIdentity": f"{component}-previous", "leaseDurationSeconds": 15}
        self._api.merge(f"{path}/{component}", {"spec": spec})

    def create_service_account(self, name: str) -> None:
        self._create_if_missing(f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})

    def bind_pod(self, name: str, node: str) -> None:
        pods = self._api.get(f"/api/v1/namespaces/{name}/pods")["items"]
        [pod_name] = [pod["metadata"]["name"] for pod in pods if _allowed_nodes(pod) == [node]]
        self._trial_pod = f"/api/v1/namespaces/{name}/pods/{pod_name}"
        target = {"apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": node}}
        self._api.create(f"{self._trial_pod}/binding", {"metadata": {"name": pod_name}, **target})

    def run_pod(self, name: str) -> None:
        """Write a kubelet's first status update, in which the container has exited but the phase is still Pending."""
        terminated = {"name": "trial", "image": "any", "imageID": "", "state": {"terminated": {"exitCode": 0}}}
        self._api.merge(f"{self._trial_pod}/status", {"status": {"containerStatuses": [terminated]}})

    def evict_pod(self, name: str, message: str) -> None:
        self._api.merge(
            f"{self._trial_pod}/status", {"status": {"phase": "Failed", "reason": "Evicted", "message": message}}
        )

    def crash_pod(self, name: str, output: str) -> None:
        state = {"terminated": {"exitCode": 1, "message": output}}
        container = {"name": "trial", "image": "any", "imageID": "", "state": state}
        self._api.merge(f"{self._trial_pod}/status", {"status": {"phase": "Failed", "containerStatuses": [container]}})

    def run_operator(self, name: str, node: str, *, waiting_reason: str = "") -> None:
        labels = {"app.kubernetes.io/component": "operator", "helm.sh/chart": "etcd-dr-1.0.0"}
        self._create_if_missing(f"{_SYSTEM}/serviceaccounts", {"metadata": {"name": "default"}})
        self._api.create(f"{_SYSTEM}/pods", _mirror_pod(node, []) | {"metadata": {"name": name, "labels": labels}})
        state = {"waiting": {"reason": waiting_reason}} if waiting_reason else {"running": {}}
        status = {
            "conditions": [{"type": "Ready", "status": str(not waiting_reason)}],
            "containerStatuses": [{"name": "kube-apiserver", "image": "any", "imageID": "", "state": state}],
        }
        self._api.merge(f"{_SYSTEM}/pods/{name}/status", {"status": status})

    def request_certificate(self, node: str) -> None:
        """Request a serving certificate for the node, as its kubelet would."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name.from_rfc4514_string(f"CN=system:node:{node},O=system:nodes")
        names = x509.SubjectAlternativeName([x509.DNSName(node)])
        request = x509.CertificateSigningRequestBuilder().subject_name(subject).add_extension(names, critical=False)
        pem = request.sign(key, SHA256()).public_bytes(Encoding.PEM)
        spec = {
            "request": base64.b64encode(pem).decode(),
            "signerName": "kubernetes.io/kubelet-serving",
            "usages": ["digital signature", "server auth"],
        }
        self._request_names.append(f"csr-{uuid.uuid4().hex[:8]}")
        self._api.create(_REQUESTS, {"metadata": {"name": self._request_names[-1]}, "spec": spec})

    def approve(self) -> None:
        for name in self._request_names:
            condition = {"type": "Approved", "status": "True", "reason": "Test", "message": "test"}
            self._api.merge(f"{_REQUESTS}/{name}/approval", {"status": {"conditions": [condition]}})

    def revision(self) -> int:
        return int(self._api.get("/api/v1/namespaces")["metadata"]["resourceVersion"])

    def _create_if_missing(self, path: str, body: dict[str, Any]) -> None:
        try:
            self._api.create(path, body)
        except ResourceConflict:
            return


def _mirror_pod(node: str, flags: Sequence[str]) -> dict[str, Any]:
    command = ["kube-apiserver", *flags]
    container = {"name": "kube-apiserver", "image": "registry.invalid/kube-apiserver:v1", "command": command}
    labels = {"component": "kube-apiserver", "tier": "control-plane"}
    return {
        "metadata": {"name": f"kube-apiserver-{node}", "labels": labels},
        "spec": {"nodeName": node, "containers": [container], "terminationGracePeriodSeconds": 0},
    }


def _allowed_nodes(pod: dict[str, Any]) -> list[str]:
    selector = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    return [node for term in selector["nodeSelectorTerms"] for node in term["matchFields"][0]["values"]]


@pytest.fixture(params=[pytest.param("fake"), pytest.param("kubernetes", marks=pytest.mark.suite("integration"))])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    if request.param == "fake":
        fake = FakeKubernetes({NODE: True}, addresses={NODE: HOST}, missing_endpoints={HOST}, runs_pods=False)
        yield Cluster(fake.open(ApiAccess(f"https://{HOST}:6443", b"")), fake, fake.restored_revision)
        return
    running: KubeApiserver = request.getfixturevalue("kube_apiserver")
    admin = open_api(kubeconfig=running.admin_kubeconfig)
    components = SimulatedComponents(admin)
    since = components.revision()
    components.register_node(NODE, HOST)
    for component in ("kube-scheduler", "kube-controller-manager"):
        components.elect_leader(component)
    # The kubeconfig points to a closed port, to check that the URL in `ApiAccess` takes precedence.
    with closed_port() as port:
        kubeconfig = running.admin_kubeconfig.read_text().replace(running.url, f"https://127.0.0.1:{port}")
        server = open_api_server(ApiAccess(running.url, kubeconfig.encode()))
        yield Cluster(server, components, since)
    server.close()
    for node in list(components.nodes):
        components.delete_node(node)
    admin.close()


def test_reports_its_version(cluster: Cluster) -> None:
    assert cluster.server.version(deadline=TIMEOUT_SECONDS).startswith("v1.")


def test_pod_trial_reports_the_component_that_must_act_next(cluster: Cluster) -> None:
    name = f"trial-{uuid.uuid4().hex[:12]}"
    assert cluster.server.failing_ready_checks(deadline=TIMEOUT_SECONDS) == ()

    assert all("account" in cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS).missing for _ in range(2))
    cluster.components.create_service_account(name)
    assert all(
        "kube-scheduler" in cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS).missing for _ in range(2)
    )
    cluster.components.bind_pod(name, NODE)
    waiting = cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    assert "kubelet" in waiting.missing
    assert waiting.node == NODE
    cluster.components.run_pod(name)
    finished = cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    assert finished.missing == ""
    assert finished.node == NODE
    assert finished.rejection == ""

    cluster.server.delete_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.server.delete_trial(name, deadline=TIMEOUT_SECONDS)


@pytest.mark.parametrize("fault", ["evict_pod", "crash_pod"])
def test_pod_trial_replaces_a_pod_that_failed(cluster: Cluster, fault: str) -> None:
    name = f"trial-{uuid.uuid4().hex[:12]}"
    cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.components.create_service_account(name)
    cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.components.bind_pod(name, NODE)
    getattr(cluster.components, fault)(name, "no space left")

    failed = cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)

    assert failed.missing
    assert (failed.node, failed.failure) == (NODE, "no space left")
    assert "kube-scheduler" in cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS).missing
    cluster.components.bind_pod(name, NODE)
    cluster.components.run_pod(name)
    assert cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS) == PodTrial("", node=NODE)


def test_pod_trial_does_not_use_the_node_of_another_machine(cluster: Cluster) -> None:
    """The data shows the other node as ready, but its machine may be lost."""
    name = f"trial-{uuid.uuid4().hex[:12]}"
    cluster.components.delete_node(NODE)
    cluster.components.register_node("lost", OTHER_HOST)
    cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.components.create_service_account(name)

    trial = cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)

    assert f"register the kube-apiserver pod for {HOST}" in trial.missing


def test_pod_trial_moves_to_a_new_node_at_the_same_address(cluster: Cluster) -> None:
    """Until the new machine registers, the data lists only the lost machine at this address."""
    name = f"trial-{uuid.uuid4().hex[:12]}"
    cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.components.create_service_account(name)
    cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.components.bind_pod(name, NODE)

    cluster.components.register_node("new1", HOST)
    cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS)
    cluster.components.bind_pod(name, "new1")
    cluster.components.run_pod(name)

    assert cluster.server.advance_trial(name, deadline=TIMEOUT_SECONDS) == PodTrial("", node="new1")


def test_releases_a_leader_lease_only_if_it_is_unchanged(cluster: Cluster) -> None:
    """This protects a concurrent recovery, and a leader that is still running."""
    lease = cluster.server.leader_lease("kube-scheduler", deadline=TIMEOUT_SECONDS)
    assert lease is not None
    assert lease.holder == "kube-scheduler-previous"

    assert cluster.server.release_leader_lease(lease, deadline=TIMEOUT_SECONDS)

    assert not cluster.server.release_leader_lease(lease, deadline=TIMEOUT_SECONDS)
    assert cluster.server.leader_lease("kube-scheduler", deadline=TIMEOUT_SECONDS) is None
    assert cluster.server.leader_lease("nobody", deadline=TIMEOUT_SECONDS) is None


def test_ignores_node_heartbeats_from_before_the_restore(cluster: Cluster) -> None:
    """Restored data shows a node as ready even if the node has failed since the snapshot."""
    later = cluster.since + 1_000_000_000

    assert cluster.server.unresponsive_nodes(since=cluster.since, deadline=TIMEOUT_SECONDS) == ()
    assert cluster.server.unresponsive_nodes(since=later, deadline=TIMEOUT_SECONDS) == (NODE,)


def test_operator_pod_is_ready_only_if_its_node_has_reported_since_the_restore(cluster: Cluster) -> None:
    cluster.components.run_operator("a", NODE)
    cluster.components.run_operator("b", NODE, waiting_reason="ImagePullBackOff")
    cluster.components.run_operator("c", "lost")

    pods = cluster.server.operator_pods(since=cluster.since, deadline=TIMEOUT_SECONDS)
    stale = cluster.server.operator_pods(since=cluster.since + 1_000_000_000, deadline=TIMEOUT_SECONDS)

    assert [pod.problem for pod in pods] == ["", "ImagePullBackOff", "node lost has not reported its status"]
    assert (stale[0].namespace, stale[0].problem) == ("kube-system", f"node {NODE} has not reported its status")


def test_lists_api_server_pods_with_the_state_of_their_nodes(cluster: Cluster) -> None:
    cluster.components.register_node("cp2", OTHER_HOST)

    first, second = cluster.server.api_server_pods(deadline=TIMEOUT_SECONDS)

    assert (first.node, first.advertised_address, first.is_endpoint) == (NODE, HOST, False)
    assert (second.node, second.advertised_address, second.is_endpoint) == ("cp2", OTHER_HOST, True)
    assert second.node_addresses == {"cp2", OTHER_HOST}
    assert second.is_node_ready
    assert cluster.since < first.heartbeat_revision < second.heartbeat_revision


@pytest.mark.suite("integration")
@pytest.mark.parametrize("cluster", ["kubernetes"], indirect=True)
@pytest.mark.parametrize(
    ("node_address", "flags", "advertised"),
    [
        pytest.param("192.168.0.2", [f"--advertise-address={OTHER_HOST}"], OTHER_HOST, id="second-interface"),
        pytest.param("192.168.0.2", ["--advertise-address", OTHER_HOST], OTHER_HOST, id="separate-argument"),
        pytest.param(OTHER_HOST, ["--advertise-address=0.0.0.0"], "", id="wildcard"),
        pytest.param(OTHER_HOST, [], "", id="no-flag"),
    ],
)
def test_endpoint_is_the_advertised_address_or_else_the_node_address(
    cluster: Cluster, node_address: str, flags: list[str], advertised: str
) -> None:
    assert isinstance(cluster.components, SimulatedComponents)
    cluster.components.register_node("cp2", node_address, flags=flags)

    _, pod = cluster.server.api_server_pods(deadline=TIMEOUT_SECONDS)

    assert pod.advertised_address == advertised
    assert pod.is_endpoint


def test_lists_nodes_and_pending_certificate_requests(cluster: Cluster) -> None:
    before = cluster.server.nodes_and_requests(deadline=TIMEOUT_SECONDS)
    assert [(node.name, node.is_ready) for node in before.nodes] == [(NODE, True)]
    assert before.requests == ()

    cluster.components.request_certificate(NODE)

    [request] = cluster.server.nodes_and_requests(deadline=TIMEOUT_SECONDS).requests
    assert request.signer == "kubernetes.io/kubelet-serving"
    cluster.components.approve()
    assert cluster.server.nodes_and_requests(deadline=TIMEOUT_SECONDS).requests == ()


@pytest.mark.suite("integration")
def test_distinguishes_a_certificate_error_from_a_stopped_server(kube_apiserver: KubeApiserver) -> None:
    """Retrying helps only if the server is down."""
    kubeconfig = kube_apiserver.admin_kubeconfig.read_bytes()
    with_wrong_ca = kubeconfig.replace(bytes(kube_apiserver.ca), bytes(kube_apiserver.admin_tls.certificate))

    assert _unreachable_reason(kube_apiserver.url, with_wrong_ca) == "certificate"
    with closed_port() as port:
        assert _unreachable_reason(f"https://127.0.0.1:{port}", kubeconfig) is None


def _unreachable_reason(url: str, kubeconfig: bytes) -> object:
    server = open_api_server(ApiAccess(url, kubeconfig))
    with pytest.raises(ApiUnreachable) as raised:
        server.failing_ready_checks(deadline=TIMEOUT_SECONDS)
    server.close()
    return raised.value.context.get("reason")
