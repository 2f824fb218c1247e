"""A kube-apiserver and the fake keep the contract of the port.

The real server has no controllers, no scheduler and no kubelets here: what they would do is written by hand.
"""

from __future__ import annotations

import base64
import uuid
from collections.abc import Iterator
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
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
from fakes.kubernetes import FakeKubernetes
from real.peers.kube_apiserver import KubeApiserver

SECONDS = 30.0
NODE = "cp1"
_SYSTEM = "/api/v1/namespaces/kube-system"
_REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"


@dataclass(frozen=True, slots=True)
class Place:
    server: ApiServer
    others: FakeKubernetes | ByHand
    since: int


class ByHand:
    """Plays the other components of a control plane against a real server."""

    def __init__(self, api: KubernetesApi) -> None:
        self._api = api
        self._made: list[str] = []
        self._make(f"{_SYSTEM}/pods", _mirror_pod())
        self._api.merge(f"{_SYSTEM}/pods/kube-apiserver-{NODE}/status", {"status": {"hostIP": "10.0.0.1"}})
        self._make("/api/v1/nodes", {"metadata": {"name": NODE}})
        self._api.merge(
            f"/api/v1/nodes/{NODE}/status", {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
        )
        self._make("/api/v1/namespaces", {"metadata": {"name": "kube-node-lease"}})
        self.hear_of(NODE)
        subset = {"addresses": [{"ip": "10.0.0.1"}], "ports": [{"name": "https", "port": 6443}]}
        self._make("/api/v1/namespaces/default/endpoints", {"metadata": {"name": "kubernetes"}, "subsets": [subset]})

    def hear_of(self, node: str) -> None:
        self._make("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", {"metadata": {"name": node}})

    def lead(self, component: str) -> None:
        path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
        self._make(path, {"metadata": {"name": component}})
        spec = {"holderIdentity": f"{component}-of-before", "leaseDurationSeconds": 15}
        self._api.merge(f"{path}/{component}", {"spec": spec})

    def make_account(self, name: str) -> None:
        self._make(f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})

    def bind(self, name: str, node: str) -> None:
        target = {"apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": node}}
        self._make(f"/api/v1/namespaces/{name}/pods/trial/binding", {"metadata": {"name": "trial"}, **target})

    def run(self, name: str) -> None:
        """As a kubelet says it first: the container has ended, and the phase is still Pending."""
        ended = {"name": "trial", "image": "any", "imageID": "", "state": {"terminated": {"exitCode": 0}}}
        self._api.merge(f"/api/v1/namespaces/{name}/pods/trial/status", {"status": {"containerStatuses": [ended]}})

    def ask_for_certificate(self, node: str) -> None:
        """As its kubelet does, and so in its name."""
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
        self._made.append(f"csr-{uuid.uuid4().hex[:8]}")
        self._api.create(_REQUESTS, {"metadata": {"name": self._made[-1]}, "spec": spec})

    def approve(self) -> None:
        for name in self._made:
            condition = {"type": "Approved", "status": "True", "reason": "Test", "message": "test"}
            self._api.merge(f"{_REQUESTS}/{name}/approval", {"status": {"conditions": [condition]}})

    def revision(self) -> int:
        return int(self._api.get("/api/v1/namespaces")["metadata"]["resourceVersion"])

    def _make(self, path: str, body: dict[str, Any]) -> None:
        try:
            self._api.create(path, body)
        except ResourceConflict:
            return


def _mirror_pod() -> dict[str, Any]:
    container = {"name": "kube-apiserver", "image": "rig.invalid/kube-apiserver:v1", "command": ["kube-apiserver"]}
    labels = {"component": "kube-apiserver", "tier": "control-plane"}
    return {
        "metadata": {"name": f"kube-apiserver-{NODE}", "labels": labels},
        "spec": {"nodeName": NODE, "containers": [container]},
    }


@pytest.fixture(params=[pytest.param("fake"), pytest.param("kubernetes", marks=pytest.mark.slow)])
def place(request: pytest.FixtureRequest) -> Iterator[Place]:
    if request.param == "fake":
        fake = FakeKubernetes({NODE: True}, works=False)
        yield Place(fake.open(ApiAccess("https://10.0.0.1:6443", b"")), fake, fake.since)
        return
    running: KubeApiserver = request.getfixturevalue("kube_apiserver")
    admin = open_api(kubeconfig=running.admin_kubeconfig)
    by_hand = ByHand(admin)
    since = by_hand.revision()
    for component in ("kube-scheduler", "kube-controller-manager"):
        by_hand.lead(component)
    elsewhere = running.admin_kubeconfig.read_bytes().replace(running.url.encode(), b"https://10.255.255.1:6443")
    server = open_api_server(ApiAccess(running.url, elsewhere))
    yield Place(server, by_hand, since)
    server.close()
    admin.close()


def test_a_new_pod_is_followed_from_the_namespace_to_its_run(place: Place) -> None:
    """What is missing names the component that must act next."""
    name = f"trial-{uuid.uuid4().hex[:12]}"
    assert (
        place.server.failing_ready_checks(deadline=SECONDS) == ()
    )  # the server that was named answers, not the kubeconfig's own

    assert all("account" in place.server.advance_trial(name, deadline=SECONDS).missing for _ in range(2))
    place.others.make_account(name)
    assert all("kube-scheduler" in place.server.advance_trial(name, deadline=SECONDS).missing for _ in range(2))
    place.others.bind(name, NODE)
    waiting = place.server.advance_trial(name, deadline=SECONDS)
    assert ("kubelet" in waiting.missing, waiting.node) == (True, NODE)
    place.others.run(name)
    done = place.server.advance_trial(name, deadline=SECONDS)
    assert (done.missing, done.node, done.rejection) == ("", NODE, "")

    place.server.delete_trial(name, deadline=SECONDS)
    place.server.delete_trial(name, deadline=SECONDS)


def test_a_lead_is_ended_once_and_never_under_a_holder_who_renewed_it(place: Place) -> None:
    """Two recoveries, or a leader that lives after all, do no harm to one another."""
    lead = place.server.leader_lease("kube-scheduler", deadline=SECONDS)
    assert lead is not None
    assert lead.holder == "kube-scheduler-of-before"

    assert place.server.release_leader_lease(lead, deadline=SECONDS)

    assert not place.server.release_leader_lease(lead, deadline=SECONDS)
    assert place.server.leader_lease("kube-scheduler", deadline=SECONDS) is None
    assert place.server.leader_lease("nobody", deadline=SECONDS) is None


def test_what_a_kubelet_said_before_the_data_was_saved_does_not_count(place: Place) -> None:
    """Its node looks ready in restored data, whatever became of it since."""
    later = place.since + 1_000_000_000

    assert place.server.control_plane_problems(since=0, deadline=SECONDS) == ()
    assert place.server.unresponsive_nodes(since=0, deadline=SECONDS) == ()
    assert place.server.unresponsive_nodes(since=later, deadline=SECONDS) == (NODE,)
    assert place.server.control_plane_problems(since=later, deadline=SECONDS) == (f"node {NODE} is not ready",)


def test_requests_without_an_answer_are_seen_beside_the_nodes(place: Place) -> None:
    before = place.server.nodes_and_requests(deadline=SECONDS)
    assert ([(node.name, node.is_ready) for node in before.nodes], before.requests) == ([(NODE, True)], ())

    place.others.ask_for_certificate(NODE)

    [request] = place.server.nodes_and_requests(deadline=SECONDS).requests
    assert request.signer == "kubernetes.io/kubelet-serving"
    place.others.approve()
    assert place.server.nodes_and_requests(deadline=SECONDS).requests == ()


@pytest.mark.slow
def test_a_certificate_that_is_refused_is_told_from_a_server_that_is_down(kube_apiserver: KubeApiserver) -> None:
    """Waiting helps against the second only."""
    kubeconfig = kube_apiserver.admin_kubeconfig.read_bytes()
    of_another = kubeconfig.replace(bytes(kube_apiserver.ca), bytes(kube_apiserver.admin_tls.certificate))

    assert _reason(kube_apiserver.url, of_another) == "certificate"
    assert _reason(kube_apiserver.url.replace("127.0.0.1", "127.0.0.2"), kubeconfig) is None


def _reason(url: str, kubeconfig: bytes) -> object:
    server = open_api_server(ApiAccess(url, kubeconfig))
    with pytest.raises(ApiUnreachable) as raised:
        server.failing_ready_checks(deadline=SECONDS)
    server.close()
    return raised.value.context.get("reason")
