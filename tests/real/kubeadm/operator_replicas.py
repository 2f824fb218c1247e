"""Checks where the operator's replicas run."""

from __future__ import annotations

from real.kubeadm.machines import wait_for
from real.kubeadm.production import ProductionSite


def assert_replicas_are_spread(site: ProductionSite) -> None:
    """Wait until the operator's two replicas run on different nodes."""

    def is_spread() -> bool:
        selectors = ("--selector=app.kubernetes.io/component=operator", "--field-selector=status.phase=Running")
        pods = site.get_json("-n", "kube-system", "pods", *selectors).get("items", ())
        return len({pod["spec"]["nodeName"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}) == 2

    wait_for("operator replicas on two nodes", is_spread, seconds=300, every=2)
