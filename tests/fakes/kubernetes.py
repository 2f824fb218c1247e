"""An in-memory Kubernetes API of a recovered control plane.

It can simulate unready API servers, unresponsive nodes and stale leader leases. Each write gets a new revision after
`restored_revision`. The initial leader leases are part of the restored data, and have revision 1.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from etcd_dr.domain.members.observation import KubernetesStatus, NodeReadiness, SigningRequest
from etcd_dr.domain.stale_state import BlockingWebhook
from etcd_dr.errors import ApiUnreachable, KubernetesError
from etcd_dr.ports.kubernetes import ApiAccess, LeaderLease, PodTrial


@dataclass
class FakeTrial:
    """The state of a test namespace, with its service account and its pod."""

    has_account: bool = False
    has_pod: bool = False
    node: str = ""
    ran: bool = False


@dataclass
class FakeKubernetes:
    """The state that all API servers of a cluster share."""

    nodes: dict[str, bool]
    """Readiness by node name."""
    restored_revision: int = 1_000_000_000
    runs_pods: bool = True
    """Whether test pods start automatically. If False, call `create_service_account`, `bind_pod` and `run_pod`."""
    pod_rejection: str = ""
    """If set, an admission policy rejects the test pod with this message."""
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
    create_rejection: str = ""
    """If set, creating any object fails with this message."""

    def __post_init__(self) -> None:
        self.revision = self.restored_revision
        for component in ("kube-controller-manager", "kube-scheduler"):
            self.leader_leases.setdefault(component, LeaderLease(component, f"{component}-previous", 1))
        for node in self.nodes:
            self.heartbeat_revisions.setdefault(node, self.write())

    def write(self) -> int:
        self.revision += 1
        return self.revision

    def open(self, access: ApiAccess) -> FakeApiServer:
        """Return a client for one API server. Pass this method as `RecoveryPorts.kubernetes`."""
        return FakeApiServer(self, access.url)

    # Actions of the other Kubernetes components.

    def request_certificate(self, node: str) -> None:
        self.requests.append(SigningRequest("csr-1", "kubernetes.io/kubelet-serving", f"system:node:{node}"))

    def approve(self) -> None:
        self.requests.clear()

    def create_service_account(self, name: str) -> None:
        self.trials[name].has_account = True

    def bind_pod(self, name: str, node: str) -> None:
        self.trials[name].node = node

    def run_pod(self, name: str) -> None:
        self.trials[name].ran = True


class FakeApiServer:
    """Implements ports.kubernetes.ApiServer."""

    def __init__(self, cluster: FakeKubernetes, url: str) -> None:
        self._cluster = cluster
        self._url = url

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

    def control_plane_problems(self, *, since: int, deadline: float) -> tuple[str, ...]:
        self._require_ready("control_plane_problems")
        unresponsive = self._nodes_without_heartbeat(since)
        nodes = self._cluster.nodes
        return tuple(f"node {node} is not ready" for node in nodes if not nodes[node] or node in unresponsive)

    def unresponsive_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        self._require_ready("unresponsive_nodes")
        return self._nodes_without_heartbeat(since)

    def unavailable_webhooks(self, *, deadline: float) -> tuple[BlockingWebhook, ...]:
        self._require_ready("unavailable_webhooks")
        return self._cluster.unavailable_webhooks

    def advance_trial(self, name: str, *, deadline: float) -> PodTrial:
        self._require_ready("advance_trial")
        return self._next_trial_state(name)

    def delete_trial(self, name: str, *, deadline: float) -> None:
        self._require_ready("delete_trial")
        if self._cluster.trials.pop(name, None) is not None:
            self._cluster.deleted_trials.append(name)

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        self._require_ready("nodes_and_requests")
        nodes = tuple(NodeReadiness(node, is_ready) for node, is_ready in self._cluster.nodes.items())
        return KubernetesStatus(nodes, tuple(self._cluster.requests))

    def close(self) -> None:
        pass

    def _nodes_without_heartbeat(self, since: int) -> tuple[str, ...]:
        return tuple(node for node, revision in self._cluster.heartbeat_revisions.items() if revision <= since)

    def _next_trial_state(self, name: str) -> PodTrial:
        if self._cluster.create_rejection:
            raise KubernetesError(self._cluster.create_rejection, subject=self._url)
        trial = self._cluster.trials.setdefault(name, FakeTrial())
        if not trial.has_pod:
            if not trial.has_account:
                trial.has_account = self._cluster.runs_pods
                return PodTrial(
                    "waiting for kube-controller-manager to create the default service account in the test namespace"
                )
            if self._cluster.pod_rejection:
                return PodTrial("", rejection=self._cluster.pod_rejection)
            trial.has_pod = True
        if self._cluster.runs_pods and not trial.ran:
            trial.node = trial.node or next(iter(self._cluster.nodes))
            trial.ran = True
            return PodTrial("waiting for kube-scheduler to schedule the test pod")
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
