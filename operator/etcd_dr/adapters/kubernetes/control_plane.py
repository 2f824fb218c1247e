"""Checks the health of the control plane through one kube-apiserver.

The checks cover readiness, leader leases, node status and whether a test pod can run.

The test pod is created only after its service account exists, because the API server reports a missing service account
with an error that is indistinguishable from a missing permission.

The pod runs `kube-apiserver --version`, because the kube-apiserver image is already on every control-plane node. The
pod requests no resources, so it can be scheduled on a full node. It meets the restricted Pod Security Standard.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.cluster_objects import KubeClusterObjects
from etcd_dr.adapters.kubernetes.fields import parse_time
from etcd_dr.adapters.kubernetes.login import open_server
from etcd_dr.domain.members.observation import KubernetesStatus, NodeReadiness, SigningRequest
from etcd_dr.domain.nodes.api_servers import ApiServerPod, match_api_server_pods
from etcd_dr.domain.stale_state import WEBHOOK_KINDS, BlockingWebhook
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import ApiDenied, ResourceConflict, ResourceInvalid, ResourceMissing
from etcd_dr.ports.kubernetes import ApiAccess, KubernetesObject, LeaderLease, OperatorPod, PodTrial

_CSR_PATH = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
_MAX_REASON_LENGTH = 300
_WEBHOOKS_PATH = "/apis/admissionregistration.k8s.io/v1"
_LEASES_PATH = "/apis/coordination.k8s.io/v1/namespaces/{}/leases"
_TEST_CONTAINER_NAME = "trial"
_ADVERTISE_ADDRESS_FLAG = re.compile(r"--advertise-address[= ](\S+)")
_STARTED_PHASES = ("Running", "Succeeded")


class KubeApiServer:
    def __init__(self, api: KubernetesApi, *, host: str = "") -> None:
        self._api = api
        self._host = host
        self.objects = KubeClusterObjects(api)

    def failing_ready_checks(self, *, deadline: float) -> tuple[str, ...]:
        is_ready, output = self._api.check_health("/readyz", seconds=deadline)
        failed = tuple(line[3:].partition(" ")[0] for line in output.splitlines() if line.startswith("[-]"))
        if is_ready:
            return ()
        return failed or ("readyz",)

    def leader_lease(self, component: str, *, deadline: float) -> LeaderLease | None:
        try:
            lease = self._api.get(f"{_LEASES_PATH.format('kube-system')}/{component}", seconds=deadline)
        except ResourceMissing:
            return None
        holder = str(lease.get("spec", {}).get("holderIdentity") or "")
        return LeaderLease(component, holder, _revision(lease)) if holder else None

    def release_leader_lease(self, lead: LeaderLease, *, deadline: float) -> bool:
        # Write the same values as a leader that releases its lease (client-go, leaderelection, release).
        released = {
            "metadata": {"resourceVersion": str(lead.revision)},
            "spec": {"holderIdentity": "", "leaseDurationSeconds": 1},
        }
        try:
            self._api.merge(f"{_LEASES_PATH.format('kube-system')}/{lead.component}", released, seconds=deadline)
        except ResourceConflict:
            return False
        return True

    def api_server_pods(self, *, deadline: float) -> tuple[ApiServerPod, ...]:
        return tuple(self._read_api_server_pods(deadline))

    def unresponsive_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        listing = self._api.get(_LEASES_PATH.format("kube-node-lease"), seconds=deadline)
        return tuple(
            str(lease["metadata"]["name"]) for lease in listing.get("items") or () if _revision(lease) <= since
        )

    def operator_pods(self, *, since: int, deadline: float) -> tuple[OperatorPod, ...]:
        pods = []
        for pod in self.objects.operator_pods(deadline=deadline):
            problem = _pod_problem(pod)
            if node := pod["spec"].get("nodeName"):
                lease = self._get_if_exists(f"{_LEASES_PATH.format('kube-node-lease')}/{node}", deadline)
                if not lease or _revision(lease) <= since:
                    problem = f"node {node} has not reported its status"
            pods.append(OperatorPod(pod["metadata"]["namespace"], pod["metadata"]["name"], problem))
        return tuple(pods)

    def unavailable_webhooks(self, *, deadline: float) -> tuple[BlockingWebhook, ...]:
        webhooks = []
        for kind in WEBHOOK_KINDS:
            listing = self._api.get(f"{_WEBHOOKS_PATH}/{kind.lower()}s", seconds=deadline)
            for configuration in listing.get("items") or ():
                for index, webhook in enumerate(configuration.get("webhooks") or ()):
                    service_ref = (webhook.get("clientConfig") or {}).get("service")
                    if webhook.get("failurePolicy") != "Fail" or not service_ref:
                        continue
                    exists, has_backend = self._check_service(service_ref, deadline)
                    if not has_backend:
                        name = configuration["metadata"]["name"]
                        service = f"{service_ref['namespace']}/{service_ref['name']}"
                        fields = {"kind": kind, "configuration": name, "place": index, "service": service}
                        webhooks.append(BlockingWebhook(**fields, is_missing=not exists))
        return tuple(webhooks)

    def _check_service(self, service_ref: KubernetesObject, deadline: float) -> tuple[bool, bool]:
        """Return whether a Service exists and whether it has a backend."""
        namespace_path = f"/api/v1/namespaces/{service_ref['namespace']}"
        try:
            service = self._api.get(f"{namespace_path}/services/{service_ref['name']}", seconds=deadline)
        except ResourceMissing:
            return False, False
        if service["spec"].get("type") == "ExternalName":
            return True, True
        try:
            endpoints = self._api.get(f"{namespace_path}/endpoints/{service_ref['name']}", seconds=deadline)
        except ResourceMissing:
            return True, False
        return True, any(subset.get("addresses") for subset in endpoints.get("subsets") or ())

    def advance_trial(self, name: str, *, deadline: float) -> PodTrial:
        if not self._get_if_exists(f"/api/v1/namespaces/{name}/serviceaccounts/default", deadline):
            self._create_if_missing("/api/v1/namespaces", {"metadata": {"name": name}}, deadline)
            return PodTrial(
                "waiting for kube-controller-manager to create the default service account in the test namespace"
            )
        servers = self._read_api_server_pods(deadline)
        server = match_api_server_pods(servers, {self._host: self._host}).get(self._host)
        if server is None:
            return PodTrial(f"waiting for the kubelet to register the kube-apiserver pod for {self._host}")

        pods = f"/api/v1/namespaces/{name}/pods"
        test_pod = _build_test_pod(servers[server])
        if existing := self._get_if_exists(f"{pods}/{test_pod['metadata']['name']}", deadline):
            return self._test_pod_progress(existing, name, deadline)
        try:
            self._create_if_missing(pods, test_pod, deadline)
        except (ApiDenied, ResourceInvalid) as error:
            if "is being terminated" in error.message:
                return PodTrial("the namespace of a previous test pod is still terminating")
            return PodTrial("", rejection=error.message)
        return PodTrial("waiting for kube-scheduler to schedule the test pod")

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        nodes = self._api.get("/api/v1/nodes", seconds=deadline)
        requests = self._api.get(_CSR_PATH, seconds=deadline)
        return KubernetesStatus(
            nodes=tuple(map(_readiness, nodes.get("items") or ())),
            requests=_pending_signing_requests(requests.get("items") or ()),
        )

    def delete_trial(self, name: str, *, deadline: float) -> None:
        try:
            self._api.delete(f"/api/v1/namespaces/{name}", seconds=deadline)
        except (ResourceMissing, ResourceConflict):
            return

    def close(self) -> None:
        self._api.close()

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
        events = self._api.get(f"/api/v1/namespaces/{namespace}/events", seconds=deadline).get("items") or ()
        warnings = [str(event.get("message") or "") for event in events if event.get("type") == "Warning"]
        return PodTrial(
            _append_last_reason(f"waiting for the kubelet on {node} to start the test pod", warnings), node=node
        )

    def _read_api_server_pods(self, deadline: float) -> dict[ApiServerPod, KubernetesObject]:
        """Return the state of each kube-apiserver pod, mapped to the pod's object."""
        selector = "component=kube-apiserver,tier=control-plane"
        listing = self._api.get("/api/v1/namespaces/kube-system/pods", labelSelector=selector, seconds=deadline)
        endpoints = self._get_if_exists("/api/v1/namespaces/default/endpoints/kubernetes", deadline)
        endpoint_ips = {
            endpoint["ip"] for subset in endpoints.get("subsets") or () for endpoint in subset.get("addresses") or ()
        }
        pods = [pod for pod in listing.get("items") or () if pod["spec"].get("nodeName")]
        return {self._describe_api_server_pod(pod, endpoint_ips, deadline): pod for pod in pods}

    def _describe_api_server_pod(self, pod: KubernetesObject, endpoint_ips: set[str], deadline: float) -> ApiServerPod:
        name = str(pod["spec"]["nodeName"])
        node = self._get_if_exists(f"/api/v1/nodes/{name}", deadline)
        lease = self._get_if_exists(f"{_LEASES_PATH.format('kube-node-lease')}/{name}", deadline)
        advertised = _advertised_address(pod)
        addresses = {name, *(entry["address"] for entry in (node.get("status") or {}).get("addresses") or ())}
        return ApiServerPod(
            node=name,
            advertised_address=advertised,
            node_addresses=frozenset(addresses),
            is_node_ready=bool(node) and _readiness(node).is_ready,
            heartbeat_revision=_revision(lease) if lease else 0,
            is_endpoint=not endpoint_ips.isdisjoint({advertised} if advertised else addresses),
        )

    def _get_if_exists(self, path: str, deadline: float) -> KubernetesObject:
        """Return the object, or an empty dictionary if it does not exist."""
        try:
            return self._api.get(path, seconds=deadline)
        except ResourceMissing:
            return {}

    def _create_if_missing(self, path: str, body: Mapping[str, Any], deadline: float) -> None:
        try:
            self._api.create(path, body, seconds=deadline)
        except ResourceConflict:
            return


def open_api_server(access: ApiAccess) -> KubeApiServer:
    return KubeApiServer(open_server(access.url, access.kubeconfig), host=access.host)


def _pod_problem(pod: KubernetesObject) -> str:
    """Return the reason that `kubectl get pods` would show for a pod that is not ready, or an empty string."""
    status = pod.get("status") or {}
    conditions = {condition["type"]: condition for condition in status.get("conditions") or ()}
    if pod["metadata"].get("deletionTimestamp"):
        return "Terminating"
    if conditions.get("Ready", {}).get("status") == "True":
        return ""
    containers = [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]
    reasons = [((container.get("state") or {}).get("waiting") or {}).get("reason") for container in containers]
    reasons += [conditions.get("PodScheduled", {}).get("reason"), status.get("reason")]
    return str(next(filter(None, reasons), "not ready" if status.get("phase") == "Running" else "Pending"))


def _advertised_address(pod: KubernetesObject) -> str:
    container = pod["spec"]["containers"][0]
    command_line = " ".join([*(container.get("command") or ()), *(container.get("args") or ())])
    values = _ADVERTISE_ADDRESS_FLAG.findall(command_line)
    try:
        address = ipaddress.ip_address(values[-1] if values else "")
    except ValueError:
        return ""
    return "" if address.is_unspecified else str(address)


def _append_last_reason(message: str, reasons: list[str]) -> str:
    return f"{message} ({collapse_whitespace(reasons[-1])[:300]})" if reasons and reasons[-1] else message


def _failure_reason(status: KubernetesObject, container_states: Sequence[KubernetesObject]) -> str:
    exits = [state["terminated"] for state in container_states if "terminated" in state]
    reasons = [
        status.get("message"),
        *(terminated.get("message") or f"exit status {terminated['exitCode']}" for terminated in exits),
    ]
    return collapse_whitespace(str(next(filter(None, reasons), "no reason was reported")))[:_MAX_REASON_LENGTH]


def _readiness(node: KubernetesObject) -> NodeReadiness:
    conditions = (node.get("status") or {}).get("conditions") or ()
    ready: KubernetesObject = next((condition for condition in conditions if condition["type"] == "Ready"), {})
    reason = collapse_whitespace(
        str(ready.get("message") or ready.get("reason") or "the kubelet has not posted the node status yet")
    )
    since = parse_time(ready.get("lastTransitionTime"))
    return NodeReadiness(
        str(node["metadata"]["name"]), ready.get("status") == "True", reason[:_MAX_REASON_LENGTH], since
    )


def _pending_signing_requests(requests: Sequence[KubernetesObject]) -> tuple[SigningRequest, ...]:
    """Return the pending certificate signing requests.

    A request is skipped if a newer request from the same node to the same signer has been approved or denied.
    """
    oldest_first = sorted(requests, key=lambda request: str(request["metadata"].get("creationTimestamp") or ""))
    pending: dict[str, SigningRequest] = {}
    for request in oldest_first:
        name = str(request["metadata"]["name"])
        signer = str(request["spec"].get("signerName") or "")
        requester = str(request["spec"].get("username") or "")
        if not (request.get("status") or {}).get("conditions"):
            since = parse_time(request["metadata"].get("creationTimestamp"))
            pending[name] = SigningRequest(name=name, signer=signer, requester=requester, since=since)
        elif requester.startswith("system:node:"):
            superseded = [
                old_name
                for old_name, old_request in pending.items()
                if (old_request.signer, old_request.requester) == (signer, requester)
            ]
            for old_name in superseded:
                del pending[old_name]
    return tuple(pending.values())


def _revision(document: KubernetesObject) -> int:
    return int(document["metadata"]["resourceVersion"])


def _build_test_pod(server: KubernetesObject) -> KubernetesObject:
    """Return a test pod for the node of this kube-apiserver pod.

    The pod's name depends on the node, so that a pod that is stuck on a lost node does not block the test.
    """
    container = server["spec"]["containers"][0]
    program = next(iter(container.get("command") or ()), "kube-apiserver")
    node = str(server["spec"]["nodeName"])
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]
    return {
        "metadata": {"name": f"trial-{hashlib.sha256(node.encode()).hexdigest()[:10]}"},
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
