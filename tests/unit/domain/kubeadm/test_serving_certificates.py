"""The report names only the requests that the new kubelets are waiting for."""

from __future__ import annotations

from etcd_dr.domain.kubeadm.serving_certificates import find_waiting_kubelets, serving_certificate_tasks
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.stored import StoredObject


def request(revision: int, node: str, *conditions: str, signer: str = "kubelet-serving") -> StoredObject:
    body = {
        "metadata": {"name": f"csr-{revision}", "resourceVersion": str(revision)},
        "spec": {"signerName": f"kubernetes.io/{signer}", "username": f"system:node:{node}"},
        "status": {"conditions": [{"type": condition} for condition in conditions]},
    }
    return StoredObject("certificates.k8s.io/v1", "CertificateSigningRequest", "", ObjectBody(body))


def test_names_the_newest_pending_request_of_each_new_node() -> None:
    requests = [
        request(5, "reused", "Approved"),
        request(12, "new"),
        request(11, "new"),
        request(13, "new", signer="kube-apiserver-client-kubelet"),
        request(14, "stranger"),
        request(15, "denied", "Denied"),
    ]

    facts = find_waiting_kubelets(["reused", "new", "denied"], requests, since=10)

    assert facts == {"waiting_kubelets": "reused new denied", "serving_requests": "csr-12"}
    assert "kubectl certificate approve csr-12" in next(serving_certificate_tasks(facts))


def test_there_is_no_task_if_a_controller_has_approved_the_requests() -> None:
    facts = find_waiting_kubelets(["new"], [request(11, "new", "Approved")], since=10)

    assert list(serving_certificate_tasks(facts)) == []
