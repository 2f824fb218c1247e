"""The Kubernetes API of a recovered control plane in memory, to be bent: not ready yet, silent, led by the dead.

- What the controllers, the scheduler and a kubelet do is done by `make_account`, `bind` and `run`; with `works`
  each of them acts as soon as it is asked for.
- Every write has a revision of its own, after `since`; the leads came with the data, at its first revision.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TypeVar

from etcd_dr.domain.members.observation import KubernetesStatus, NodeReadiness, SigningRequest
from etcd_dr.domain.stale_state import BlockingWebhook
from etcd_dr.errors import ApiUnreachable, KubernetesError
from etcd_dr.ports.kubernetes import ApiAccess, LeaderLease, PodTrial

T = TypeVar("T")


@dataclass
class FakeTrial:
    """A namespace with its account and its pod."""

    has_account: bool = False
    has_pod: bool = False
    node: str = ""
    ran: bool = False


@dataclass
class FakeKubernetes:
    """What all API servers of a cluster see. `nodes`: whether each is ready."""

    nodes: dict[str, bool]
    since: int = 1_000_000_000
    works: bool = True
    policy: str = ""
    leads: dict[str, LeaderLease] = field(default_factory=dict)
    heard: dict[str, int] = field(default_factory=dict)
    trials: dict[str, FakeTrial] = field(default_factory=dict)
    requests: list[SigningRequest] = field(default_factory=list)
    deleted: list[str] = field(default_factory=list)
    failing: dict[str, list[tuple[str, ...] | KubernetesError]] = field(default_factory=dict)
    """By URL: what an API server answers first, one for each question: the checks that fail, or an error."""
    asked: list[str] = field(default_factory=list)
    closed_webhooks: tuple[BlockingWebhook, ...] = ()
    refuses: str = ""
    """What every new object is answered; empty: they are taken."""

    def __post_init__(self) -> None:
        self.revision = self.since
        for component in ("kube-controller-manager", "kube-scheduler"):
            self.leads.setdefault(component, LeaderLease(component, f"{component}-of-before", 1))
        for node in self.nodes:
            self.heard.setdefault(node, self.write())

    def write(self) -> int:
        self.revision += 1
        return self.revision

    def open(self, access: ApiAccess) -> FakeApiServer:
        """What RecoveryPorts.kubernetes takes."""
        return FakeApiServer(self, access.url)

    # What the other components do

    def ask_for_certificate(self, node: str) -> None:
        self.requests.append(SigningRequest("csr-1", "kubernetes.io/kubelet-serving", f"system:node:{node}"))

    def approve(self) -> None:
        self.requests.clear()

    def make_account(self, name: str) -> None:
        self.trials[name].has_account = True

    def bind(self, name: str, node: str) -> None:
        self.trials[name].node = node

    def run(self, name: str) -> None:
        self.trials[name].ran = True


class FakeApiServer:
    """Implements ports.kubernetes.ApiServer."""

    def __init__(self, cluster: FakeKubernetes, url: str) -> None:
        self._cluster = cluster
        self._url = url

    def failing_ready_checks(self, *, deadline: float) -> tuple[str, ...]:
        return self._do("unready", lambda: ())

    def leader_lease(self, component: str, *, deadline: float) -> LeaderLease | None:
        return self._do("lead", lambda: lead if (lead := self._cluster.leads.get(component)) and lead.holder else None)

    def release_leader_lease(self, lead: LeaderLease, *, deadline: float) -> bool:
        def end() -> bool:
            now = self._cluster.leads.get(lead.component)
            if now is None or now.revision != lead.revision:
                return False
            self._cluster.leads[lead.component] = replace(lead, holder="", revision=self._cluster.write())
            return True

        return self._do("end_lead", end)

    def control_plane_problems(self, *, since: int, deadline: float) -> tuple[str, ...]:
        def look() -> tuple[str, ...]:
            silent, nodes = self._silent(since), self._cluster.nodes
            return tuple(f"node {node} is not ready" for node in nodes if not nodes[node] or node in silent)

        return self._do("lacking", look)

    def unresponsive_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        return self._do("silent_nodes", lambda: self._silent(since))

    def unavailable_webhooks(self, *, deadline: float) -> tuple[BlockingWebhook, ...]:
        return self._do("closed_webhooks", lambda: self._cluster.closed_webhooks)

    def advance_trial(self, name: str, *, deadline: float) -> PodTrial:
        return self._do("try_out", lambda: self._try_out(name))

    def delete_trial(self, name: str, *, deadline: float) -> None:
        def end() -> None:
            if self._cluster.trials.pop(name, None) is not None:
                self._cluster.deleted.append(name)

        self._do("end_trial", end)

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        def look() -> KubernetesStatus:
            nodes = tuple(NodeReadiness(node, is_ready) for node, is_ready in self._cluster.nodes.items())
            return KubernetesStatus(nodes, tuple(self._cluster.requests))

        return self._do("sight", look)

    def close(self) -> None:
        pass

    def _silent(self, since: int) -> tuple[str, ...]:
        return tuple(node for node, revision in self._cluster.heard.items() if revision <= since)

    def _try_out(self, name: str) -> PodTrial:
        if self._cluster.refuses:
            raise KubernetesError(self._cluster.refuses, subject=self._url)
        trial, works = self._cluster.trials.setdefault(name, FakeTrial()), self._cluster.works
        if not trial.has_pod:
            if not trial.has_account:
                trial.has_account = works
                return PodTrial(
                    "waiting for kube-controller-manager to create the default service account in the test namespace"
                )
            if self._cluster.policy:
                return PodTrial("", rejection=self._cluster.policy)
            trial.has_pod = True
        if works and not trial.ran:
            trial.node, trial.ran = trial.node or next(iter(self._cluster.nodes)), True
            return PodTrial("waiting for kube-scheduler to schedule the test pod")
        if trial.ran:
            return PodTrial("", node=trial.node)
        return PodTrial(
            f"waiting for the kubelet on {trial.node} to start the test pod"
            if trial.node
            else "waiting for kube-scheduler to schedule the test pod",
            node=trial.node,
        )

    def _do(self, call: str, work: Callable[[], T]) -> T:
        self._cluster.asked.append(f"{self._url} {call}")
        answers = self._cluster.failing.get(self._url)
        if answers:
            first = answers.pop(0)
            if isinstance(first, KubernetesError):
                raise first
            if call == "unready":
                return first  # type: ignore[return-value]  # the checks that fail
            raise ApiUnreachable(f"{call}: not ready", subject=self._url)
        return work()
