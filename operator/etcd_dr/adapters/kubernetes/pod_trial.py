"""Runs the test pod that shows whether a recovered control plane works.

The pod is created only after its service account exists, because the API server reports a missing service account
with an error that is indistinguishable from a missing permission.

The pod runs `kube-apiserver --version`, because the kube-apiserver image is already on every control-plane node. The
pod requests no resources, so it can be scheduled on a full node. It meets the restricted Pod Security Standard.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import KubernetesError, ResourceConflict, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject, PodTrial

_NAMESPACES = "/api/v1/namespaces"
_CONTROLLER_LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
_FALLBACK_NAMESPACES = ("default", "kube-system")
"""Most policies exempt kube-system. It comes last, because a pod there does not show that their webhooks respond."""
_LABEL = "etcd-dr.io/trial"
_TEST_CONTAINER_NAME = "trial"
_STARTED_PHASES = ("Running", "Succeeded")
_MAX_REASON_LENGTH = 300
_UNREACHABLE = "failed calling webhook"
_POLICY_DENIAL = re.compile(r"denied (the )?request")
_TEMPORARY_DENIAL = re.compile(r"is being terminated|not yet ready to handle request|status unknown for quota")


class PodTrials:
    """Implements `ApiServer.advance_trial` and `ApiServer.delete_trial`."""

    def __init__(self, api: KubernetesApi, *, host: str) -> None:
        self._api = api
        self._host = host
        self._denials: dict[tuple[str, str], str] = {}
        self._avoided_webhooks: dict[str, str] = {}

    def advance(
        self, name: str, server: KubernetesObject | None, *, stranded: Collection[str] = (), deadline: float
    ) -> PodTrial:
        """`server` is the pod of this API server, if the kubelet has registered it."""
        if stranded and not self._has_service_account(name, deadline):  # Only the controller would see the error.
            self._denials[name, name] = "a webhook may block the service account"
        for namespace in (name, *_FALLBACK_NAMESPACES):
            if (name, namespace) in self._denials:
                continue
            try:
                trial = self._advance_in(namespace, name, server, deadline)
            except KubernetesError as error:
                if avoided := [webhook for webhook in stranded if f'{_UNREACHABLE} "{webhook}"' in error.message]:
                    self._avoided_webhooks[name] = avoided[0]
                elif not _is_denial(error):
                    raise
                self._denials[name, namespace] = error.message
            else:
                return replace(trial, avoided_webhook=self._avoided_webhooks.get(name, ""))
        return PodTrial("", rejection=self._denials[name, _FALLBACK_NAMESPACES[-1]])

    def delete(self, name: str, *, deadline: float) -> str:
        paths = [f"{_NAMESPACES}/{name}"]
        for pods in (f"{_NAMESPACES}/{namespace}/pods" for namespace in _FALLBACK_NAMESPACES):
            listing = self._api.get(pods, labelSelector=f"{_LABEL}={name}", seconds=deadline)
            paths += (f"{pods}/{pod['metadata']['name']}" for pod in listing.get("items") or ())
        denials = []
        for path in paths:
            try:
                self._api.delete(path, seconds=deadline)
            except KubernetesError as error:
                if _is_denial(error) or _UNREACHABLE in error.message:
                    denials.append(error.message)
                elif not isinstance(error, ResourceMissing | ResourceConflict):
                    raise
        return "; ".join(denials)

    def _has_service_account(self, namespace: str, deadline: float) -> bool:
        return bool(self._api.get_if_exists(f"{_NAMESPACES}/{namespace}/serviceaccounts/default", seconds=deadline))

    def _advance_in(self, namespace: str, name: str, server: KubernetesObject | None, deadline: float) -> PodTrial:
        if not self._has_service_account(namespace, deadline):
            if namespace == name:
                self._create_if_missing(_NAMESPACES, {"metadata": {"name": name}}, deadline)
            return PodTrial(
                "waiting for kube-controller-manager to create the default service account in the test namespace"
            )
        if namespace != name:  # Its service account is old, but the recovery has released the restored lease.
            lease = self._api.get_if_exists(_CONTROLLER_LEASE, seconds=deadline)
            if lease and not lease["spec"].get("holderIdentity"):
                return PodTrial("waiting for kube-controller-manager to acquire its lease")
        if server is None:
            return PodTrial(f"waiting for the kubelet to register the kube-apiserver pod for {self._host}")

        pods = f"{_NAMESPACES}/{namespace}/pods"
        test_pod = _build_test_pod(name, server)
        if existing := self._api.get_if_exists(f"{pods}/{test_pod['metadata']['name']}", seconds=deadline):
            return self._test_pod_progress(existing, namespace, deadline)
        self._create_if_missing(pods, test_pod, deadline)
        return PodTrial("waiting for kube-scheduler to schedule the test pod")

    def _test_pod_progress(self, pod: KubernetesObject, namespace: str, deadline: float) -> PodTrial:
        node = str(pod["spec"].get("nodeName") or "")
        status = pod.get("status") or {}
        # Also check the container state. A finished pod's phase changes only after the kubelet removes its sandbox.
        states = [
            container.get("state") or {}
            for container in status.get("containerStatuses") or ()
            if container["name"] == _TEST_CONTAINER_NAME
        ]
        if status.get("phase") in _STARTED_PHASES or any(
            state.get("terminated", {}).get("exitCode") == 0 for state in states
        ):
            return PodTrial("", node=node)
        if status.get("phase") == "Failed":  # Kubernetes never restarts such a pod, even after its node has recovered.
            with suppress(ResourceMissing, ResourceConflict):
                path = f"/api/v1/namespaces/{namespace}/pods/{pod['metadata']['name']}"
                self._api.delete(path, uid=pod["metadata"]["uid"], seconds=deadline)
            return PodTrial("waiting for a new test pod", node=node, failure=_failure_reason(status, states))
        if not node:
            conditions = [
                condition for condition in status.get("conditions") or () if condition["type"] == "PodScheduled"
            ]
            messages = [str(condition.get("message") or "") for condition in conditions]
            return PodTrial(_append_last_reason("waiting for kube-scheduler to schedule the test pod", messages))
        selector = f"involvedObject.uid={pod['metadata']['uid']}"
        events = (
            self._api.get(f"{_NAMESPACES}/{namespace}/events", fieldSelector=selector, seconds=deadline).get("items")
            or ()
        )
        warnings = [str(event.get("message") or "") for event in events if event.get("type") == "Warning"]
        return PodTrial(
            _append_last_reason(f"waiting for the kubelet on {node} to start the test pod", warnings), node=node
        )

    def _create_if_missing(self, path: str, body: KubernetesObject, deadline: float) -> None:
        try:
            self._api.create(path, body, seconds=deadline)
        except ResourceConflict as error:
            if _is_denial(error):
                raise


def _is_denial(error: KubernetesError) -> bool:
    """Return whether admission control has rejected a write. A webhook or a policy can choose any status code."""
    if str(error.context.get("call")).startswith("GET ") or _TEMPORARY_DENIAL.search(error.message):
        return False
    if _UNREACHABLE in error.message:  # Gatekeeper and Rancher fail closed for namespaces, but admit pods.
        return error.context.get("call") == f"POST {_NAMESPACES}"
    return error.context.get("status") in (400, 403, 422) or _POLICY_DENIAL.search(error.message) is not None


def _append_last_reason(message: str, reasons: list[str]) -> str:
    return (
        f"{message} ({collapse_whitespace(reasons[-1])[:_MAX_REASON_LENGTH]})" if reasons and reasons[-1] else message
    )


def _failure_reason(status: KubernetesObject, container_states: Sequence[KubernetesObject]) -> str:
    exits = [state["terminated"] for state in container_states if "terminated" in state]
    reasons = [
        status.get("message"),
        *(terminated.get("message") or f"exit status {terminated['exitCode']}" for terminated in exits),
    ]
    return collapse_whitespace(str(next(filter(None, reasons), "no reason was reported")))[:_MAX_REASON_LENGTH]


def _build_test_pod(trial: str, server: KubernetesObject) -> KubernetesObject:
    """Return a test pod for the node of this kube-apiserver pod.

    The pod's name depends on the node, so that a pod that is stuck on a lost node does not block the test.
    """
    container = server["spec"]["containers"][0]
    program = next(iter(container.get("command") or ()), "kube-apiserver")
    node = str(server["spec"]["nodeName"])
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]
    return {
        "metadata": {"name": f"{trial}-{hashlib.sha256(node.encode()).hexdigest()[:10]}", "labels": {_LABEL: trial}},
        "spec": {
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": False,
            "tolerations": [{"operator": "Exists"}],
            "affinity": {
                "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}
            },
            "securityContext": {
                "runAsNonRoot": True,
                "runAsUser": 65534,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [
                {
                    "name": _TEST_CONTAINER_NAME,
                    "image": container["image"],
                    "command": [program, "--version"],
                    "terminationMessagePolicy": "FallbackToLogsOnError",
                    "securityContext": {
                        "allowPrivilegeEscalation": False,
                        # The program in the official image has this file capability, and cannot be executed without
                        # it (kubernetes/kubernetes#100914).
                        "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
                    },
                }
            ],
        },
    }
