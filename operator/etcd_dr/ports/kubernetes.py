"""Protocols for Kubernetes API servers.

Failed API calls raise KubernetesError or one of its subclasses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol
from urllib.parse import urlsplit

from etcd_dr.domain.members.observation import KubernetesStatus
from etcd_dr.domain.nodes.api_servers import ApiServerPod
from etcd_dr.domain.nodes.node_objects import NodeMarks, NodeObject
from etcd_dr.domain.objects.relaxed_webhooks import RelaxedConfiguration, WebhookExemption
from etcd_dr.domain.objects.resources import ApiResource, ApiResources
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.stale_state import BlockingWebhook

KubernetesObject = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ApiAccess:
    """The URL of one node's kube-apiserver, and a kubeconfig with the credentials and CA.

    The server URL in the kubeconfig is ignored, because it may be a load balancer that routes to other nodes.
    """

    url: str
    kubeconfig: bytes = field(repr=False)

    @property
    def host(self) -> str:
        return urlsplit(self.url).hostname or ""


@dataclass(frozen=True, slots=True)
class LeaderLease:
    """A component's leader election lease, with the revision at which it was last modified."""

    component: str
    holder: str
    revision: int


@dataclass(frozen=True, slots=True)
class PodTrial:
    """The status of a test pod that checks whether the control plane can run workloads.

    `missing` describes what the pod is waiting for, and is empty once the pod has run on `node`. If an admission policy
    rejects the pod, `rejection` contains the reason and the test cannot continue. If the pod has failed, `failure`
    contains the reason and the test continues with a new pod. `avoided_webhook` is a stranded webhook because of which
    the test has moved to another namespace.
    """

    missing: str
    node: str = ""
    rejection: str = ""
    failure: str = ""
    avoided_webhook: str = ""


@dataclass(frozen=True, slots=True)
class ServiceWebhook:
    """A fail-closed webhook that is called through a Service.

    `nodes` lists the nodes that run its pods. It is None if the Service has no selector.
    """

    name: str
    location: BlockingWebhook
    nodes: frozenset[str] | None


@dataclass(frozen=True, slots=True)
class OperatorPod:
    """A pod of the etcd-dr operator. `problem` is empty if the pod is ready."""

    namespace: str
    name: str
    problem: str
    node: str = ""


class ClusterObjects(Protocol):
    """The objects that change when control-plane machines are replaced. ConfigMaps are named `NAMESPACE/NAME`."""

    def config_map(self, name: str, *, deadline: float) -> Mapping[str, str]:
        """Return the data of a ConfigMap, which is empty if the ConfigMap does not exist."""

    def update_config_map(self, name: str, data: Mapping[str, str], *, deadline: float) -> None:
        """Set these keys of a ConfigMap, and keep its other keys."""

    def list_objects(self, path: str, *, deadline: float) -> list[StoredObject]:
        """Return the objects of the collection at an API path."""

    def replace_object(self, listed: StoredObject, *, deadline: float) -> None:
        """Write back a namespaced object from `list_objects`. Raises ResourceConflict on a concurrent update."""

    def nodes(self, *, deadline: float) -> tuple[NodeObject, ...]: ...

    def delete_node(self, name: str, *, uid: str | None = None, deadline: float) -> None:
        """Delete a Node, and delete its pods without waiting for the kubelet.

        If `uid` is given and another Node now has the name, nothing is deleted. A pod that cannot be deleted, for
        example because of a webhook, is left to Kubernetes' garbage collector.
        """

    def create_node(self, name: str, marks: NodeMarks, *, deadline: float) -> None:
        """Create a Node without a machine, unless a Node has this name."""

    def mark_node(self, name: str, marks: NodeMarks, *, deadline: float) -> None:
        """Add labels and taints to a Node. Raises ResourceMissing, or ResourceConflict on a concurrent update."""

    def restart_kube_proxy(self, *, deadline: float) -> None: ...

    def spread_operator(self, *, deadline: float) -> None:
        """Delete operator replicas that share a control-plane node, so that they are rescheduled on unused nodes.

        The oldest replica on each node keeps running.
        """


class ApiServer(Protocol):
    """Administrator access to one kube-apiserver, for checking the control plane after a recovery.

    - Calls are safe to repeat, and `deadline` is a timeout in seconds.
    - If the cause of ApiUnreachable is known, `context["reason"]` is `dropped` (no response, as with a firewall) or
      `certificate` (the server's certificate was rejected).
    - Revisions are etcd revisions, taken from resourceVersion. Restored objects have lower revisions than later writes.
    """

    @property
    def objects(self) -> ClusterObjects: ...

    def version(self, *, deadline: float) -> str:
        """Return the server's version, such as `v1.34.3`."""

    def failing_ready_checks(self, *, deadline: float) -> tuple[str, ...]: ...

    def leader_lease(self, component: str, *, deadline: float) -> LeaderLease | None:
        """Return the lease of a kube-system component, or None if the component has no leader."""

    def release_leader_lease(self, lead: LeaderLease, *, deadline: float) -> bool:
        """Release the lease of a stopped leader, so that its successor does not have to wait for it to expire.

        Returns False if the lease changed after it was read, which means that its holder is alive.
        """

    def api_server_pods(self, *, deadline: float) -> tuple[ApiServerPod, ...]:
        """Return all kube-apiserver pods in the cluster's data, including those of machines that no longer exist."""

    def unresponsive_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        """Return the nodes with no kubelet heartbeat after revision `since`."""

    def operator_pods(self, *, since: int, deadline: float) -> tuple[OperatorPod, ...]:
        """Return the operator's pods in all namespaces.

        The restored status of a pod is not trusted unless its node has sent a heartbeat after revision `since`.
        """

    def unavailable_webhooks(self, *, deadline: float) -> tuple[BlockingWebhook, ...]:
        """Return the fail-closed webhooks whose Service is missing or has no endpoints."""

    def service_webhooks(self, *, deadline: float) -> tuple[ServiceWebhook, ...]: ...

    def relaxed_webhooks(self, *, deadline: float) -> tuple[RelaxedConfiguration, ...]: ...

    def set_webhook_exemptions(self, exemptions: Sequence[WebhookExemption], *, deadline: float) -> None:
        """Apply these exemptions, and remove all others that etcd-dr has added. Raises ResourceConflict."""

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        """Return the readiness of the nodes and the pending certificate signing requests."""

    def advance_trial(self, name: str, *, stranded: Collection[str] = (), deadline: float) -> PodTrial:
        """Perform the next step of a test that runs a pod in a new namespace, and return the test's status.

        The test exercises kube-controller-manager (which creates the service account), kube-scheduler and a kubelet.
        The pod runs only on this API server's node (`match_api_server_pods`), because other nodes may be lost or still
        reconnecting. If the data shows a different Node for this API server later, the test continues on that Node. The
        pod uses an image that the node already has.

        If a policy denies the namespace or the pod, the test continues in `default`, and then in `kube-system`. An
        unreachable webhook counts as a denial if it blocks the namespace, or if its name is in `stranded`.
        """

    def delete_trial(self, name: str, *, deadline: float) -> str:
        """Request deletion of the test's objects. Return the reason if a policy denies that, or an empty string."""

    def close(self) -> None: ...


class WorkloadApi(Protocol):
    """Reads workloads, pods, Nodes, Namespaces, Leases and Events. `resource` is a plural name, such as `pods`."""

    def get(self, resource: str, namespace: str, name: str) -> StoredObject | None: ...

    def list(
        self, resource: str, namespace: str = "", *, labels: str = "", fields: str = "", only_metadata: bool = False
    ) -> Iterator[StoredObject]:
        """Yield the objects that match a label selector and a field selector, one page at a time."""

    def list_at(self, revision: int, resource: str, namespace: str, *, labels: str) -> Sequence[StoredObject]:
        """Return the objects as they were at an etcd revision. Raises HistoryExpired if it has been compacted."""

    def delete(self, stored: StoredObject, *, is_forced: bool = False) -> None:
        """Delete an object, unless it no longer exists. A forced deletion of a pod does not wait for its kubelet."""

    def clear_mounted_volumes(self, node: StoredObject) -> None:
        """Report that a Node has no mounted volumes, unless it has changed since it was read.

        The volumes that no pod on the Node needs are then detached. A kubelet corrects the list with its next status.
        """

    def close(self) -> None: ...


class ObjectServer(Protocol):
    """Reads and restores Kubernetes objects with the user's credentials.

    - The client is thread-safe and has enough connections for 16 threads.
    - Request bodies are sent in the encoding in which etcd stored them. Responses are returned as parsed JSON.
    - A dry run goes through admission control and needs the same permissions as a real request, but persists nothing.
    - An ApiSlow error affects only one object. If a write raises ApiSlow, read the object to check whether the write
      was applied.
    - An ApiUnreachable error without `context["status"]` means that the server is down.
    - A request is retried if the connection breaks, or if a busy server specifies a retry delay. If an earlier attempt
      of a write was already applied, the retry raises ResourceConflict with `context["attempts"]` set.
    """

    @property
    def cluster(self) -> str:
        """The name of the cluster in the user's kubeconfig."""

    def resources(self, *, refresh: bool = False) -> ApiResources:
        """Return the server's resource types. The result is cached for all threads unless `refresh` is true."""

    def get(self, resource: ApiResource, namespace: str, name: str) -> KubernetesObject | None:
        """Return the current object, or None if it does not exist."""

    def create(
        self, resource: ApiResource, namespace: str, body: bytes, *, dry_run: bool = False, manager: str = ""
    ) -> KubernetesObject:
        """Create an object and return it, or raise ResourceConflict if the name is taken.

        `manager` becomes the field manager of all fields, regardless of the body. It defaults to etcd-dr.
        """

    def replace(
        self,
        resource: ApiResource,
        namespace: str,
        name: str,
        body: bytes,
        *,
        dry_run: bool = False,
        status: bool = False,
    ) -> KubernetesObject:
        """Replace an object or its status, and return the result. Raises ResourceConflict on a concurrent update."""

    def merge(
        self, resource: ApiResource, namespace: str, name: str, change: Mapping[str, Any]
    ) -> KubernetesObject: ...

    def delete(self, resource: ApiResource, namespace: str, name: str, *, uid: str) -> None:
        """Delete an object. Raises ResourceMissing if it does not exist, or ResourceConflict if its UID differs."""

    def list(
        self, resource: ApiResource, namespace: str = "", *, only_metadata: bool = False
    ) -> Iterator[KubernetesObject]:
        """Yield the objects in a namespace, or in all namespaces if `namespace` is empty.

        The listing is paginated and may not be consistent across pages. Each object is yielded once, however long the
        iteration takes. Raises ResourceMissing if the resource type does not exist.
        """

    def close(self) -> None: ...
