"""Finds the new kubelets that wait for a serving certificate.

With serverTLSBootstrap, Kubernetes approves no such request by itself, because it cannot verify the addresses in it.
etcd-dr leaves that decision to the user too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import METADATA, SPEC, STATUS, StoredObject
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.hints import ShellCommand, hint

SIGNING_REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
_SIGNER = "kubernetes.io/kubelet-serving"


def find_waiting_kubelets(names: Sequence[str], requests: Sequence[StoredObject], *, since: int) -> StepFacts:
    """Return the Nodes in `names` that have no approved request, and their newest pending requests.

    The requests up to revision `since` come from the restored data, so they belong to the old machines.
    """
    waiting = []
    pending = []
    for name in names:
        own = [
            request
            for request in requests
            if _revision(request) > since
            and request.body.text(SPEC, ObjectField(7, "signerName")) == _SIGNER
            and request.body.text(SPEC, ObjectField(2, "username")) == f"system:node:{name}"
        ]
        newest = max(own, key=_revision, default=None)
        states = newest.body.texts(STATUS, ObjectField(1, "conditions"), ObjectField(1, "type")) if newest else ()
        if "Approved" not in states:
            waiting.append(name)
        if newest is not None and not states:
            pending.append(newest.name)
    return {"waiting_kubelets": " ".join(waiting), "serving_requests": " ".join(pending)}


def _revision(request: StoredObject) -> int:
    return int(request.body.text(METADATA, ObjectField(6, "resourceVersion")) or 0)


def serving_certificate_tasks(facts: StepFacts) -> Iterator[str]:
    nodes = str(facts.get("waiting_kubelets") or "").split()
    requests = str(facts.get("serving_requests") or "")
    if nodes:
        yield hint(
            f"Approve the serving certificates of {', '.join(nodes)}, or `kubectl logs` and `kubectl exec` fail there.",
            ShellCommand(f"kubectl certificate approve {requests}") if requests else None,
            "A kubelet replaces its request after 15 minutes. List the current requests, also those of new workers:",
            ShellCommand(f"kubectl get csr --field-selector spec.signerName={_SIGNER}"),
        )
