"""Plans the steps that start and test a Kubernetes control plane in static pods.

The wait for the API servers runs in parallel with the snapshot of the new data, because they are independent.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.kubeadm.certificates import KUBELET_KUBECONFIG, RENEW_KUBELET_HINT
from etcd_dr.domain.kubeadm.steps import (
    AwaitApiServer,
    AwaitNodes,
    RestartKubelet,
    StartFirstApiServer,
    VerifyKubernetes,
)
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import MissingControlPlaneFiles
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.steps import ManualStep

KUBELET_BACKOFF_REASON = "after an outage, the kubelet waits up to 5 minutes before it restarts kube-apiserver"
_KUBELET_RECONNECT_REASON = (
    "the kubelet's cache predates the recovery. Without a restart, the kubelet retries the connection only every 30 s"
)
_FIRST_API_SERVER_TIMEOUT_SECONDS = 30.0
_API_SERVER_TIMEOUT_SECONDS = 240.0
_KUBERNETES_TIMEOUT_SECONDS = 300.0


def has_etcd_pods(assessment: Assessment) -> bool:
    """Return whether the kubelet runs etcd too. A kubeadm control plane can also use etcd in systemd units."""
    return assessment.platform.name == "static-pod"


def start_first_api_server(plan: StepList, nodes: Sequence[str]) -> None:
    if len(nodes) > 1:
        plan.add(StartFirstApiServer, node=nodes[0], deadline_seconds=_FIRST_API_SERVER_TIMEOUT_SECONDS)


def await_api_servers(plan: StepList, nodes: Sequence[str]) -> None:
    if nodes:
        plan.add_on_nodes(AwaitApiServer, nodes, deadline_seconds=_API_SERVER_TIMEOUT_SECONDS)


def restart_kubelets(plan: StepList, nodes: Sequence[str], *, why: str = _KUBELET_RECONNECT_REASON) -> None:
    """Add a phase that restarts the kubelets on the given nodes.

    Restarting a kubelet before the API servers start resets its backoff for crashed containers. Restarting it after
    they start resets its backoff for reconnecting to the API server.
    """
    if nodes:
        plan.add_on_nodes(RestartKubelet, nodes, why=why)


def verify_kubernetes(plan: StepList, nodes: Sequence[str], *, in_parallel: bool = False) -> None:
    if nodes:
        if not in_parallel:
            plan.start_phase()
        plan.add(VerifyKubernetes, in_parallel=True, nodes=nodes, deadline_seconds=_KUBERNETES_TIMEOUT_SECONDS)
    await_nodes(plan, nodes)


def await_nodes(plan: StepList, nodes: Sequence[str]) -> None:
    if nodes:
        plan.add(AwaitNodes, nodes=nodes, deadline_seconds=_KUBERNETES_TIMEOUT_SECONDS)


def renew_kubelet_certificates(plan: StepList, nodes: Sequence[str], files: MissingControlPlaneFiles) -> None:
    """Add a manual step for each node whose kubelet gets its kubeconfig from the snapshot."""
    for node in nodes:
        if KUBELET_KUBECONFIG in files.replaced.get(node, ()):
            plan.add(ManualStep, node=node, instruction=RENEW_KUBELET_HINT)
