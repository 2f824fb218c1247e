"""An in-memory Kubernetes API of a recovered control plane.

It can simulate unready API servers, unresponsive nodes, lost machines and stale leader leases. Each write gets a new
revision after `restored_revision`. The initial leader leases are part of the restored data, and have revision 1.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace

from etcd_dr.domain.members.observation import KubernetesStatus, NodeReadiness, SigningRequest
from etcd_dr.domain.nodes.api_servers import ApiServerPod, match_api_server_pods
from etcd_dr.domain.objects.relaxed_webhooks import RelaxedConfiguration
from etcd_dr.domain.stale_state import BlockingWebhook
from etcd_dr.errors import ApiUnreachable, KubernetesError
from etcd_dr.ports.kubernetes import ApiAccess, LeaderLease, OperatorPod, PodTrial, ServiceWebhook


@dataclass
class FakeTrial:
    """The state of a test namespace, with its service account and its pod."""

    has_account: bool = False
    target: str = ""
    """The node that the pod requires. Empty if there is no pod."""
    node: str = ""
    ran: bool = False
    failure: str = ""


@dataclass
class FakeKubernetes:
    """The state that all API servers of a cluster share."""

    nodes: dict[str, bool]
    """The readiness of the control-plane nodes, by Node name."""
    addresses: dict[str, str] = field(default_factory=dict)
    """The advertised address of each node's API server. Defaults to `NODE.example`."""
    missing_endpoints: set[str] = field(default_factory=set)
    """The addresses that the `kubernetes` Service does not list."""
    restored_revision: int = 1_000_000_000
    runs_pods: bool = True
    """Whether test pods start automatically. If False, call `create_service_account`, `bind_pod` and `run_pod`."""
    pod_rejection: str = ""
    """If set, an admission policy rejects the test pod with this message."""
    node_pressure: str = ""
    """If set, the kubelets reject the test pod with this message."""
    leader_leases: dict[str, LeaderLease] = field(default_factory=dict)
    heartbeat_revisions: dict[str, int] = field(default_factory=dict)
    """The revision of each node's last heartbeat."""
    trials: dict[str, FakeTrial] = field(default_factory=dict)
    requests: list[SigningRequest] = field(default_factory=list)
    deleted_trials: list[str] = field(default_factory=list)
    failures: dict[str, list[tuple[str, ...] | KubernetesError]] = field(default_factory=dict)
    """The next failures of each API server, by URL. Each call consumes a tuple of failing checks or an error."""
    calls: list[tuple[str, str]] = field(default_factory=list)
    """The URL and the method name of each call."""
    unavailable_webhooks: tuple[BlockingWebhook, ...] = ()
    webhook_exemptions: tuple = ()
    pod_webhook: ServiceWebhook | None = None
    """A webhook for the pods outside kube-system. It responds only if one of its nodes has sent a heartbeat."""
    fail_open_webhooks: tuple[RelaxedConfiguration, ...] = ()
    operators: dict[str, tuple[str, str]] = field(default_factory=dict)
    """The node and the waiting reason of each operator pod, by its name."""
    create_rejection: str = ""
    """If set, creating any object fails with this message."""

    def __post_init__(self) -> None:
        self.revision = self.restored_revision
        for component in ("kube-controller-manager", "kube-scheduler"):
            self.leader_leases.setdefault(component, LeaderLease(component, f"{component}-previous", 1))
        for node in self.nodes:
            self.heartbeat_revisions.setdefault(node, self.write())
            self.addresses.setdefault(node, f"{node}.example")

    def write(self) -> int:
        self.revision += 1
        return self.revision

    def open(self, access: ApiAccess) -> FakeApiServer:
        """Return a client for one API server. Pass this method as `RecoveryPorts.kubernetes`."""
        return FakeApiServer(self, access)

    # Actions of the other Kubernetes components.

    def register_node(self, node: str, address: str) -> None:
        """Register a ready control-plane node and its kube-apiserver pod, and send a heartbeat."""
        self.nodes[node] = True
        self.addresses[node] = address
        self.heartbeat_revisions[node] = self.write()

    def add_lost_node(self, node: str, address: str) -> None:
        """Add a control-plane node that exists only in the restored data, where it is still ready."""
        self.register_node(node, address)
        self.heartbeat_revisions[node] = 1

    def delete_node(self, node: str) -> None:
        """Delete a node, its lease and its kube-apiserver pod."""
        del self.nodes[node], self.addresses[node], self.heartbeat_revisions[node]

    def run_operator(self, name: str, node: str, *, waiting_reason: str = "") -> None:
        self.operators[name] = node, waiting_reason

    def request_certificate(self, node: str) -> None:
        self.requests.append(SigningRequest("csr-1", "kubernetes.io/kubelet-serving", f"system:node:{node}"))

    def approve(self) -> None:
        self.requests.clear()

    def create_service_account(self, name: str) -> None:
        self.trials[name].has_account = True

    def bind_pod(self, name: str, node: str) -> None:
        assert self.trials[name].target == node, f"no test pod can be scheduled on {node}"
        self.trials[name].node = node

    def run_pod(self, name: str) -> None:
        self.trials[name].ran = True

    def evict_pod(self, name: str, message: str) -> None:
        self.trials[name].failure = message

    def crash_pod(self, name: str, output: str) -> None:
        self.trials[name].failure = output


class FakeApiServer:
    """Implements ports.kubernetes.ApiServer."""

    def __init__(self, cluster: FakeKubernetes, access: ApiAccess) -> None:
        self._cluster = cluster
        self._url = access.url
        self._host = access.host

    def version(self, *, deadline: float) -> str:
        self._require_ready("version")
        return "v1.34.3"

    def failing_ready_checks(self, *, deadline: float) -> tuple[str, ...]:
        return self._record_call("failing_ready_checks") or ()

    def leader_lease(self, component: str, *, deadline: float) -> LeaderLease | None:
        self._require_ready("leader_lease")
        lease = self._cluster.leader_leases.get(component)
        return lease if lease and lease.holder else None

    def release_leader_lease(self, lead: LeaderLease, *, deadline: float) -> bool:
        self._require_ready("release_leader_lease")
        current = self._cluster.leader_leases.get(lead.component)
        if current is None or current.revision != lead.revision:
            return False
        self._cluster.leader_leases[lead.component] = replace(lead, holder="", revision=self._cluster.write())
        return True

    def api_server_pods(self, *, deadline: float) -> tuple[ApiServerPod, ...]:
        self._require_ready("api_server_pods")
        return self._api_server_pods()

    def unresponsive_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        self._require_ready("unresponsive_nodes")
        return self._nodes_without_heartbeat(since)

    def operator_pods(self, *, since: int, deadline: float) -> tuple[OperatorPod, ...]:
        self._require_ready("operator_pods")
        heartbeats = self._cluster.heartbeat_revisions
        return tuple(
            OperatorPod(
                "kube-system",
                name,
                reason if heartbeats.get(node, 0) > since else f"node {node} has not reported its status",
                node,
            )
            for name, (node, reason) in sorted(self._cluster.operators.items())
        )

    def unavailable_webhooks(self, *, deadline: float) -> tuple[BlockingWebhook, ...]:
        self._require_ready("unavailable_webhooks")
        return self._cluster.unavailable_webhooks

    def service_webhooks(self, *, deadline: float) -> tuple[ServiceWebhook, ...]:
        self._require_ready("service_webhooks")
        return tuple(filter(None, [self._cluster.pod_webhook]))

    def relaxed_webhooks(self, *, deadline: float) -> tuple[RelaxedConfiguration, ...]:
        self._require_ready("relaxed_webhooks")
        return self._cluster.fail_open_webhooks

    def advance_trial(self, name: str, *, stranded: Collection[str] = (), deadline: float) -> PodTrial:
        self._require_ready("advance_trial")
        webhook = self._cluster.pod_webhook
        if webhook is None or webhook.nodes.difference(self._nodes_without_heartbeat(self._cluster.restored_revision)):
            return self._next_trial_state(name)
        if webhook.name not in stranded:
            raise KubernetesError(f'failed calling webhook "{webhook.name}"', subject=self._url)
        return replace(self._next_trial_state(name), avoided_webhook=webhook.name)

    def delete_trial(self, name: str, *, deadline: float) -> str:
        self._require_ready("delete_trial")
        if self._cluster.trials.pop(name, None) is not None:
            self._cluster.deleted_trials.append(name)
        return ""

    def set_webhook_exemptions(self, exemptions, *, deadline: float) -> None:
        self._require_ready("set_webhook_exemptions")
        self._cluster.webhook_exemptions = tuple(exemptions)

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        self._require_ready("nodes_and_requests")
        nodes = tuple(NodeReadiness(node, is_ready) for node, is_ready in self._cluster.nodes.items())
        return KubernetesStatus(nodes, tuple(self._cluster.requests))

    def close(self) -> None:
        pass

    def _api_server_pods(self) -> tuple[ApiServerPod, ...]:
        cluster = self._cluster
        return tuple(
            ApiServerPod(
                node=node,
                advertised_address=address,
                node_addresses=frozenset({node, address}),
                is_node_ready=cluster.nodes[node],
                heartbeat_revision=cluster.heartbeat_revisions[node],
                is_endpoint=address not in cluster.missing_endpoints,
            )
            for node, address in cluster.addresses.items()
        )

    def _nodes_without_heartbeat(self, since: int) -> tuple[str, ...]:
        return tuple(node for node, revision in self._cluster.heartbeat_revisions.items() if revision <= since)

    def _next_trial_state(self, name: str) -> PodTrial:
        if self._cluster.create_rejection:
            raise KubernetesError(self._cluster.create_rejection, subject=self._url)
        trial = self._cluster.trials.setdefault(name, FakeTrial())
        if not trial.has_account:
            trial.has_account = self._cluster.runs_pods
            return PodTrial(
                "waiting for kube-controller-manager to create the default service account in the test namespace"
            )
        server = match_api_server_pods(self._api_server_pods(), {self._host: self._host}).get(self._host)
        if server is None:
            return PodTrial(f"waiting for the kubelet to register the kube-apiserver pod for {self._host}")
        if trial.target != server.node:
            if self._cluster.pod_rejection:
                return PodTrial("", rejection=self._cluster.pod_rejection)
            self._cluster.trials[name] = trial = FakeTrial(has_account=True, target=server.node)
        if self._cluster.runs_pods and not trial.node:
            trial.node = trial.target
            trial.failure = self._cluster.node_pressure
            return PodTrial("waiting for kube-scheduler to schedule the test pod")
        if trial.failure:
            self._cluster.trials[name] = FakeTrial(has_account=True)
            return PodTrial("waiting for a new test pod", node=trial.node, failure=trial.failure)
        if self._cluster.runs_pods:
            trial.ran = server.heartbeat_revision > self._cluster.restored_revision
        if trial.ran:
            return PodTrial("", node=trial.node)
        return PodTrial(
            f"waiting for the kubelet on {trial.node} to start the test pod"
            if trial.node
            else "waiting for kube-scheduler to schedule the test pod",
            node=trial.node,
        )

    def _record_call(self, method: str) -> tuple[str, ...] | None:
        """Record a call and consume the next injected failure: raise its error, or return its failing checks."""
        self._cluster.calls.append((self._url, method))
        failures = self._cluster.failures.get(self._url)
        failure = failures.pop(0) if failures else None
        if isinstance(failure, KubernetesError):
            raise failure
        return failure

    def _require_ready(self, method: str) -> None:
        if self._record_call(method) is not None:
            raise ApiUnreachable(f"{method}: not ready", subject=self._url)
