"""Adapts the operator's hints to the situation in which they are read."""

from __future__ import annotations

from etcd_dr.domain.health.explanations import OUTAGE_CODES
from etcd_dr.domain.platforms import get_platform
from etcd_dr.errors import ForeignCluster
from etcd_dr.hints import hint
from etcd_dr.operator.status import ClusterState
from etcd_dr.ports.operator import HintPresenter, LeadershipMode

_KUBERNETES_FAILURE_CODES = OUTAGE_CODES | {"cluster.unexpected_id", "data.older_than_snapshot"}


def is_pod_reachable(state: ClusterState, mode: LeadershipMode) -> bool:
    """Return whether `kubectl exec` can be expected to reach the operator.

    The pod keeps running if Kubernetes is down or has lost the operator's Deployment.
    """
    if mode is LeadershipMode.SURVIVAL:
        return False
    if get_platform(state.terms.platform).advice.runs_inside_kubernetes:
        return True  # Kubernetes does not depend on an etcd that it runs.
    recovery = state.recovery.value
    is_recovering = recovery is not None and not recovery.state.is_over
    has_other_data = state.last_failure is not None and state.last_failure.code == ForeignCluster.code
    codes = {finding.code for finding in state.report.findings} if state.report is not None else set()
    return not (is_recovering or has_other_data or codes & _KUBERNETES_FAILURE_CODES)


def standalone_hint(text: str, cluster: str, hints: HintPresenter) -> str:
    """Complete the commands in a hint. If any was changed, also explain where to run them."""
    completed = hints.complete(text, cluster)
    return completed if completed == text else hint(completed, hints.instructions(cluster))
