"""One kube-apiserver: is it ready, who leads, does a new pod run, and which nodes wait for what.

- A pod needs an account first: without it the API refuses the pod as forbidden, in the words of a missing right.
- The trial's pod runs the `--version` of kube-apiserver: that image lies on every node of the control plane, so nothing is
  pulled. It asks for nothing, so it fits on a full node, and it is fit for the strictest of the pod security standards.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_server
from etcd_dr.adapters.kubernetes.requests import parse_time
from etcd_dr.domain.left_behind import WEBHOOK_KINDS, ClosedWebhook
from etcd_dr.domain.members.observation import KubernetesStatus, NodeReadiness, SigningRequest
from etcd_dr.domain.text import one_line
from etcd_dr.errors import ApiDenied, ResourceConflict, ResourceInvalid, ResourceMissing
from etcd_dr.ports.kubernetes import ApiAccess, Document, Lead, PodTrial

_REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
_LONGEST = 300
_WEBHOOKS = "/apis/admissionregistration.k8s.io/v1"
_LEASES = "/apis/coordination.k8s.io/v1/namespaces/{}/leases"
_POD = "trial"
_NOT_SHOWN = "the kube-apiserver pods are not registered yet"
_RAN = ("Running", "Succeeded")


class KubeApiServer:
    """Implements ports.kubernetes.ApiServer."""

    def __init__(self, api: KubernetesApi, *, host: str = "") -> None:
        self._api = api
        self._host = host

    def unready(self, *, deadline: float) -> tuple[str, ...]:
        is_ready, told = self._api.check("/readyz", seconds=deadline)
        failed = tuple(line[3:].partition(" ")[0] for line in told.splitlines() if line.startswith("[-]"))
        return () if is_ready else failed or ("readyz",)

    def lead(self, component: str, *, deadline: float) -> Lead | None:
        try:
            lease = self._api.get(f"{_LEASES.format('kube-system')}/{component}", seconds=deadline)
        except ResourceMissing:
            return None
        holder = str(lease.get("spec", {}).get("holderIdentity") or "")
        return Lead(component, holder, _revision(lease)) if holder else None

    def end_lead(self, lead: Lead, *, deadline: float) -> bool:
        # What a leader writes that gives up its lease (client-go, leaderelection, release).
        released = {
            "metadata": {"resourceVersion": str(lead.revision)},
            "spec": {"holderIdentity": "", "leaseDurationSeconds": 1},
        }
        try:
            self._api.merge(f"{_LEASES.format('kube-system')}/{lead.component}", released, seconds=deadline)
        except ResourceConflict:
            return False
        return True

    def lacking(self, *, since: int, deadline: float) -> tuple[str, ...]:
        servers = self._servers(deadline)
        if not servers:
            return (_NOT_SHOWN,)
        silent = self.silent_nodes(since=since, deadline=deadline)
        service = self._api.get("/api/v1/namespaces/default/endpoints/kubernetes", seconds=deadline)
        led_to = {each["ip"] for subset in service.get("subsets") or () for each in subset.get("addresses") or ()}
        found = []
        for server in servers:
            node = str(server["spec"].get("nodeName") or "")
            address = (server.get("status") or {}).get("hostIP")
            if node in silent or not self._is_ready(node, deadline):
                found.append(f"node {node} is not ready")
            elif address not in led_to:
                found.append(f"node {node} is not an endpoint of the kubernetes Service")
        return tuple(found)

    def silent_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        listed = self._api.get(_LEASES.format("kube-node-lease"), seconds=deadline)
        return tuple(str(each["metadata"]["name"]) for each in listed.get("items") or () if _revision(each) <= since)

    def closed_webhooks(self, *, deadline: float) -> tuple[ClosedWebhook, ...]:
        found = []
        for kind in WEBHOOK_KINDS:
            listed = self._api.get(f"{_WEBHOOKS}/{kind.lower()}s", seconds=deadline)
            for configuration in listed.get("items") or ():
                for place, webhook in enumerate(configuration.get("webhooks") or ()):
                    called = (webhook.get("clientConfig") or {}).get("service")
                    if webhook.get("failurePolicy") != "Fail" or not called:
                        continue
                    is_there, leads = self._leads(called, deadline)
                    if not leads:
                        name = configuration["metadata"]["name"]
                        service = f"{called['namespace']}/{called['name']}"
                        where = {"kind": kind, "configuration": name, "place": place, "service": service}
                        found.append(ClosedWebhook(**where, is_missing=not is_there))
        return tuple(found)

    def _leads(self, called: Document, deadline: float) -> tuple[bool, bool]:
        """Return whether a Service is there, and whether it leads somewhere."""
        core = f"/api/v1/namespaces/{called['namespace']}"
        try:
            service = self._api.get(f"{core}/services/{called['name']}", seconds=deadline)
        except ResourceMissing:
            return False, False
        if service["spec"].get("type") == "ExternalName":
            return True, True
        try:
            found = self._api.get(f"{core}/endpoints/{called['name']}", seconds=deadline)
        except ResourceMissing:
            return True, False
        return True, any(subset.get("addresses") for subset in found.get("subsets") or ())

    def try_out(self, name: str, *, deadline: float) -> PodTrial:
        pods = f"/api/v1/namespaces/{name}/pods"
        try:
            pod = self._api.get(f"{pods}/{_POD}", seconds=deadline)
        except ResourceMissing:
            try:
                self._api.get(f"/api/v1/namespaces/{name}/serviceaccounts/default", seconds=deadline)
            except ResourceMissing:
                self._ensure("/api/v1/namespaces", {"metadata": {"name": name}}, deadline)
                return PodTrial(
                    "waiting for kube-controller-manager to create the default service account in the test namespace"
                )
            servers = self._servers(deadline)
            if not servers:
                return PodTrial(_NOT_SHOWN)
            try:
                beside = [server for server in servers if (server.get("status") or {}).get("hostIP") == self._host]
                self._ensure(pods, _pod(beside or servers), deadline)
            except (ApiDenied, ResourceInvalid) as error:
                if "is being terminated" in error.message:
                    return PodTrial("the namespace of a previous test pod is still terminating")
                return PodTrial("", refused=error.message)
            return PodTrial("waiting for kube-scheduler to schedule the test pod")
        return self._how_far(pod, name, deadline)

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        nodes = self._api.get("/api/v1/nodes", seconds=deadline)
        requests = self._api.get(_REQUESTS, seconds=deadline)
        return KubernetesStatus(
            nodes=tuple(map(_readiness, nodes.get("items") or ())),
            requests=_waiting(requests.get("items") or ()),
        )

    def end_trial(self, name: str, *, deadline: float) -> None:
        try:
            self._api.delete(f"/api/v1/namespaces/{name}", seconds=deadline)
        except (ResourceMissing, ResourceConflict):
            return

    def close(self) -> None:
        self._api.close()

    def _how_far(self, pod: Document, namespace: str, deadline: float) -> PodTrial:
        node = str(pod["spec"].get("nodeName") or "")
        status = pod.get("status") or {}
        # The phase of a pod that has ended follows only once the kubelet has taken its sandbox down.
        states = [each.get("state") or {} for each in status.get("containerStatuses") or () if each["name"] == _POD]
        if status.get("phase") in _RAN or any(state.get("terminated", {}).get("exitCode") == 0 for state in states):
            return PodTrial("", node=node)
        if not node:
            conditions = [each for each in status.get("conditions") or () if each["type"] == "PodScheduled"]
            told = [str(each.get("message") or "") for each in conditions]
            return PodTrial(_with("waiting for kube-scheduler to schedule the test pod", told))
        events = self._api.get(f"/api/v1/namespaces/{namespace}/events", seconds=deadline).get("items") or ()
        warnings = [str(event.get("message") or "") for event in events if event.get("type") == "Warning"]
        return PodTrial(_with(f"waiting for the kubelet on {node} to start the test pod", warnings), node=node)

    def _servers(self, deadline: float) -> list[Document]:
        selector = "component=kube-apiserver,tier=control-plane"
        listed = self._api.get("/api/v1/namespaces/kube-system/pods", labelSelector=selector, seconds=deadline)
        return list(listed.get("items") or ())

    def _is_ready(self, node: str, deadline: float) -> bool:
        try:
            found = self._api.get(f"/api/v1/nodes/{node}", seconds=deadline)
        except ResourceMissing:
            return False
        return _readiness(found).is_ready

    def _ensure(self, path: str, body: Mapping[str, Any], deadline: float) -> None:
        try:
            self._api.create(path, body, seconds=deadline)
        except ResourceConflict:
            return


def open_api_server(access: ApiAccess) -> KubeApiServer:
    """Return a connection; nothing is sent yet. Raises ConfigError for a kubeconfig that is none."""
    return KubeApiServer(open_server(access.url, access.kubeconfig), host=urlsplit(access.url).hostname or "")


def _with(told: str, more: list[str]) -> str:
    """Return a text with the last of the reasons that Kubernetes gives, if there is one."""
    return f"{told} ({one_line(more[-1])[:300]})" if more and more[-1] else told


def _readiness(node: Document) -> NodeReadiness:
    conditions = (node.get("status") or {}).get("conditions") or ()
    ready: Document = next((each for each in conditions if each["type"] == "Ready"), {})
    reason = one_line(
        str(ready.get("message") or ready.get("reason") or "the kubelet has not posted the node status yet")
    )
    since = parse_time(ready.get("lastTransitionTime"))
    return NodeReadiness(str(node["metadata"]["name"]), ready.get("status") == "True", reason[:_LONGEST], since)


def _waiting(requests: Sequence[Document]) -> tuple[SigningRequest, ...]:
    """Return those without an answer. A node that got a newer one answered has what it asked for."""
    told = sorted(requests, key=lambda each: str(each["metadata"].get("creationTimestamp") or ""))
    waiting: dict[str, SigningRequest] = {}
    for each in told:
        name = str(each["metadata"]["name"])
        signer = str(each["spec"].get("signerName") or "")
        requester = str(each["spec"].get("username") or "")
        if not (each.get("status") or {}).get("conditions"):
            since = parse_time(each["metadata"].get("creationTimestamp"))
            waiting[name] = SigningRequest(name=name, signer=signer, requester=requester, since=since)
        elif requester.startswith("system:node:"):
            same = [old for old, it in waiting.items() if (it.signer, it.requester) == (signer, requester)]
            for old in same:
                del waiting[old]
    return tuple(waiting.values())


def _revision(document: Document) -> int:
    return int(document["metadata"]["resourceVersion"])


def _pod(servers: list[Document]) -> Document:
    container = servers[0]["spec"]["containers"][0]
    program = next(iter(container.get("command") or ()), "kube-apiserver")
    nodes = sorted({str(server["spec"]["nodeName"]) for server in servers if server["spec"].get("nodeName")})
    # Terms are alternatives, and a field takes one value (NodeSelectorTerm).
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]} for node in nodes]
    return {
        "metadata": {"name": _POD},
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
                    "name": _POD,
                    "image": container["image"],
                    "command": [program, "--version"],
                    "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
                }
            ],
        },
    }
