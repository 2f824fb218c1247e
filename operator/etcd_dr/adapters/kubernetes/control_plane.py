"""Checks the health of the control plane through one kube-apiserver.

The checks cover readiness, leader leases, node status and whether a test pod can run.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterator, Sequence

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.cluster_objects import KubeClusterObjects
from etcd_dr.adapters.kubernetes.fields import parse_time
from etcd_dr.adapters.kubernetes.login import open_server
from etcd_dr.adapters.kubernetes.pod_trial import PodTrials
from etcd_dr.domain.members.observation import KubernetesStatus, NodeReadiness, SigningRequest
from etcd_dr.domain.nodes.api_servers import ApiServerPod, match_api_server_pods
from etcd_dr.domain.objects.relaxed_webhooks import (
    CONDITION_NAME,
    RelaxedConfiguration,
    WebhookExemption,
    find_relaxed_webhooks,
)
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.stale_state import WEBHOOK_KINDS, BlockingWebhook
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import ResourceConflict, ResourceMissing
from etcd_dr.ports.kubernetes import ApiAccess, KubernetesObject, LeaderLease, OperatorPod, PodTrial, ServiceWebhook

_CSR_PATH = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
_MAX_REASON_LENGTH = 300
_WEBHOOKS_PATH = "/apis/admissionregistration.k8s.io/v1"
_LEASES_PATH = "/apis/coordination.k8s.io/v1/namespaces/{}/leases"
_ADVERTISE_ADDRESS_FLAG = re.compile(r"--advertise-address[= ](\S+)")


class KubeApiServer:
    def __init__(self, api: KubernetesApi, *, host: str = "") -> None:
        self._api = api
        self._host = host
        self._trials = PodTrials(api, host=host)
        self.objects = KubeClusterObjects(api)

    def version(self, *, deadline: float) -> str:
        return str(self._api.get("/version", seconds=deadline).get("gitVersion", ""))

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
                lease = self._api.get_if_exists(f"{_LEASES_PATH.format('kube-node-lease')}/{node}", seconds=deadline)
                if not lease or _revision(lease) <= since:
                    problem = f"node {node} has not reported its status"
            pods.append(OperatorPod(pod["metadata"]["namespace"], pod["metadata"]["name"], problem, node or ""))
        return tuple(pods)

    def unavailable_webhooks(self, *, deadline: float) -> tuple[BlockingWebhook, ...]:
        webhooks = self._closed_webhooks(deadline)
        return tuple(location for _, location, service in webhooks if not self._has_backend(service, deadline))

    def service_webhooks(self, *, deadline: float) -> tuple[ServiceWebhook, ...]:
        return tuple(
            ServiceWebhook(name, location, self._find_pod_nodes(service, deadline))
            for name, location, service in self._closed_webhooks(deadline)
        )

    def relaxed_webhooks(self, *, deadline: float) -> tuple[RelaxedConfiguration, ...]:
        return tuple(find_relaxed_webhooks(self._webhook_configurations(deadline)))

    def _webhook_configurations(self, deadline: float) -> Iterator[StoredObject]:
        for kind in WEBHOOK_KINDS:
            yield from self.objects.list_objects(f"{_WEBHOOKS_PATH}/{kind.lower()}s", deadline=deadline)

    def _closed_webhooks(self, deadline: float) -> Iterator[tuple[str, BlockingWebhook, KubernetesObject]]:
        """Yield the name, the location and the Service of each fail-closed webhook. A missing Service is empty."""
        for configuration in self._webhook_configurations(deadline):
            for index, webhook in enumerate(configuration.body.content.get("webhooks") or ()):
                reference = (webhook.get("clientConfig") or {}).get("service")
                if webhook.get("failurePolicy") != "Fail" or not reference:
                    continue
                path = f"/api/v1/namespaces/{reference['namespace']}/services/{reference['name']}"
                service = self._api.get_if_exists(path, seconds=deadline)
                location = BlockingWebhook(
                    kind=configuration.kind,
                    configuration=configuration.name,
                    place=index,
                    service=f"{reference['namespace']}/{reference['name']}",
                    is_missing=not service,
                )
                yield webhook["name"], location, service

    def _has_backend(self, service: KubernetesObject, deadline: float) -> bool:
        if not service:
            return False
        if service["spec"].get("type") == "ExternalName":
            return True
        path = "/api/v1/namespaces/{namespace}/endpoints/{name}".format_map(service["metadata"])
        subsets = self._api.get_if_exists(path, seconds=deadline).get("subsets") or ()
        return any(subset.get("addresses") for subset in subsets)

    def _find_pod_nodes(self, service: KubernetesObject, deadline: float) -> frozenset[str] | None:
        if not service or not service["spec"].get("selector"):
            return None
        pods = self._api.get(
            f"/api/v1/namespaces/{service['metadata']['namespace']}/pods",
            labelSelector=",".join(f"{key}={value}" for key, value in service["spec"]["selector"].items()),
            fieldSelector="spec.nodeName!=,status.phase!=Failed,status.phase!=Succeeded",
            seconds=deadline,
        )
        return frozenset(pod["spec"]["nodeName"] for pod in pods.get("items") or ())

    def set_webhook_exemptions(self, exemptions: Sequence[WebhookExemption], *, deadline: float) -> None:
        wanted = {(entry.kind, entry.configuration, entry.webhook): [entry.match_condition] for entry in exemptions}
        for kind in WEBHOOK_KINDS:
            path = f"{_WEBHOOKS_PATH}/{kind.lower()}s"
            for configuration in self._api.get(path, seconds=deadline).get("items") or ():
                name = configuration["metadata"]["name"]
                is_changed = False
                for webhook in configuration.get("webhooks") or ():
                    current = webhook.get("matchConditions") or []
                    others = [condition for condition in current if condition["name"] != CONDITION_NAME]
                    webhook["matchConditions"] = others + wanted.get((kind, name, webhook["name"]), [])
                    is_changed |= webhook["matchConditions"] != current
                if is_changed:  # Webhooks are never called for their own configurations.
                    self._api.replace(f"{path}/{name}", configuration, seconds=deadline)

    def advance_trial(self, name: str, *, stranded: Collection[str] = (), deadline: float) -> PodTrial:
        servers = self._read_api_server_pods(deadline)
        server = match_api_server_pods(servers, {self._host: self._host}).get(self._host)
        pod = servers[server] if server is not None else None
        return self._trials.advance(name, pod, stranded=stranded, deadline=deadline)

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        nodes = self._api.get("/api/v1/nodes", seconds=deadline)
        requests = self._api.get(_CSR_PATH, seconds=deadline)
        return KubernetesStatus(
            nodes=tuple(map(_readiness, nodes.get("items") or ())),
            requests=_pending_signing_requests(requests.get("items") or ()),
        )

    def delete_trial(self, name: str, *, deadline: float) -> str:
        return self._trials.delete(name, deadline=deadline)

    def close(self) -> None:
        self._api.close()

    def _read_api_server_pods(self, deadline: float) -> dict[ApiServerPod, KubernetesObject]:
        """Return the state of each kube-apiserver pod, mapped to the pod's object."""
        selector = "component=kube-apiserver,tier=control-plane"
        listing = self._api.get("/api/v1/namespaces/kube-system/pods", labelSelector=selector, seconds=deadline)
        endpoints = self._api.get_if_exists("/api/v1/namespaces/default/endpoints/kubernetes", seconds=deadline)
        endpoint_ips = {
            endpoint["ip"] for subset in endpoints.get("subsets") or () for endpoint in subset.get("addresses") or ()
        }
        pods = [pod for pod in listing.get("items") or () if pod["spec"].get("nodeName")]
        return {self._describe_api_server_pod(pod, endpoint_ips, deadline): pod for pod in pods}

    def _describe_api_server_pod(self, pod: KubernetesObject, endpoint_ips: set[str], deadline: float) -> ApiServerPod:
        name = str(pod["spec"]["nodeName"])
        node = self._api.get_if_exists(f"/api/v1/nodes/{name}", seconds=deadline)
        lease = self._api.get_if_exists(f"{_LEASES_PATH.format('kube-node-lease')}/{name}", seconds=deadline)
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
