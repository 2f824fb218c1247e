"""A Helm release with a configuration that the operator rejects, on a real kubeadm node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from real.helm_chart import CHART
from real.kubeadm.machines import CommandFailed, wait_for
from real.kubeadm.protected import ProtectedCluster

pytestmark = [pytest.mark.suite("installation"), pytest.mark.timeout(3600)]

INVALID = "--set=config.clusters[0].schedule.time_zone=Europe/Berlni"
ERROR = "config.clusters[0].schedule.time_zone: unknown time zone 'Europe/Berlni'"
ONE_POD_ON_THE_HOST_NETWORK = ("--set=replicas=1", "--set=hostNetwork=true")


def test_rejected_values_are_reported_and_do_not_stop_backups(
    protected_cluster: Callable[..., ProtectedCluster],
) -> None:
    """The cases share one node, because starting it takes most of the time."""
    protected = protected_cluster(1)

    check_rejected_installation(protected)
    check_rejected_upgrade_without_hooks(protected)
    check_rejected_upgrade_of_the_only_pod(protected)


def check_rejected_installation(protected: ProtectedCluster) -> None:
    values = ("--values", protected.values, "--set=replicas=1", INVALID)

    with pytest.raises(CommandFailed, match="Deployment"):
        protected.helm("install", "rejected", CHART, *values, "--wait", "--timeout=20s")

    wait_for("the error in the pod's description", lambda: ERROR in describe_pods(protected, "rejected"), seconds=300)
    assert ERROR in helm_error(protected, "test", "rejected")
    protected.helm("uninstall", "rejected")


def check_rejected_upgrade_without_hooks(protected: ProtectedCluster) -> None:
    """The second upgrade must also keep the ConfigMap of the working pods."""
    restarted, deleted = ready_pods(protected)

    upgrade(protected, "--no-hooks", INVALID)
    upgrade(protected, "--no-hooks", INVALID, "--set=config.log.level=debug")
    wait_for("the error in the pod's description", lambda: ERROR in describe_pods(protected, "etcd-dr"), seconds=300)
    kubectl(protected, "delete", "pod", deleted)
    kubectl(protected, "exec", restarted, "--", "python3", "-c", "import os, signal; os.kill(1, signal.SIGTERM)")

    def has_recovered() -> bool:
        pods = ready_pods(protected)
        return len(pods) == 2 and restarted in pods and pods[restarted]["restartCount"] > 0

    wait_for("a restarted pod and a replaced pod that are ready", has_recovered, seconds=600, every=2)
    protected.wait_for_snapshot()
    protected.helm("rollback", "etcd-dr", "1", "--wait")


def check_rejected_upgrade_of_the_only_pod(protected: ProtectedCluster) -> None:
    """With the host network, the Deployment would stop the pod before it starts another one."""
    upgrade(protected, *ONE_POD_ON_THE_HOST_NETWORK, "--wait")
    before = release_objects(protected)
    [pod] = ready_pods(protected)

    error = helm_error(
        protected,
        "upgrade",
        "etcd-dr",
        str(CHART),
        f"--values={protected.values}",
        *ONE_POD_ON_THE_HOST_NETWORK,
        INVALID,
    )

    assert ERROR in error
    assert before["Deployment/etcd-dr"]["strategy"] == {"type": "Recreate"}
    assert release_objects(protected) == before
    protected.wait_for_snapshot()
    assert list(ready_pods(protected)) == [pod]
    protected.helm("uninstall", "etcd-dr")
    assert release_objects(protected) == {}


def upgrade(protected: ProtectedCluster, *flags: str) -> None:
    protected.helm("upgrade", "etcd-dr", CHART, "--values", protected.values, "--timeout=10m", *flags)


def helm_error(protected: ProtectedCluster, *arguments: str) -> str:
    with pytest.raises(CommandFailed) as failure:
        protected.helm(*arguments)
    return str(failure.value)


def kubectl(protected: ProtectedCluster, *arguments: str) -> str:
    return protected.cluster.kubectl("--namespace=kube-system", *arguments)


def describe_pods(protected: ProtectedCluster, release: str) -> str:
    selector = f"app.kubernetes.io/instance={release},app.kubernetes.io/component=operator"
    return kubectl(protected, "describe", "pods", "--selector", selector)


def ready_pods(protected: ProtectedCluster) -> dict[str, Any]:
    """Return the container status of each ready operator pod that is not being deleted, by pod name."""
    selector = "app.kubernetes.io/instance=etcd-dr,app.kubernetes.io/component=operator"
    pods = protected.cluster.get_json("pods", "--namespace=kube-system", "--selector", selector).get("items", [])
    return {
        pod["metadata"]["name"]: status
        for pod in pods
        for status in pod["status"].get("containerStatuses", [])
        if status["ready"] and "deletionTimestamp" not in pod["metadata"]
    }


def release_objects(protected: ProtectedCluster) -> dict[str, Any]:
    """Return the contents of the release's Deployment and ConfigMaps, excluding the hook's, by kind and name."""
    selector = "app.kubernetes.io/instance=etcd-dr,app.kubernetes.io/component!=check"
    listing = protected.cluster.get_json("deployments,configmaps", "--namespace=kube-system", "--selector", selector)
    return {f"{item['kind']}/{item['metadata']['name']}": item.get("spec") or item["data"] for item in listing["items"]}
