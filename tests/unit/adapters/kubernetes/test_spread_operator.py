"""Choosing the operator replicas to reschedule after machines have joined."""

from __future__ import annotations

from typing import Any
from unittest.mock import create_autospec

import pytest

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.cluster_objects import KubeClusterObjects
from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL


def node(name: str, *, role: str = CONTROL_PLANE_LABEL, taint: str = CONTROL_PLANE_LABEL) -> dict[str, Any]:
    metadata = {"name": name, "uid": name, "labels": {role: ""}}
    return {"metadata": metadata, "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]}}


def pod(number: int, *, on: str = "cp1", phase: str = "Running", **changes: Any) -> dict[str, Any]:
    metadata = {
        "namespace": "kube-system",
        "name": f"pod{number}",
        "uid": f"pod{number}",
        "creationTimestamp": f"2026-01-0{number}T00:00:00Z",
        "labels": {"app.kubernetes.io/name": "etcd-dr"},
        "ownerReferences": [{"uid": "replica-set"}],
    }
    return {"metadata": metadata | changes, "spec": {"nodeName": on}, "status": {"phase": phase}}


@pytest.mark.parametrize(
    ("other_node", "pods", "deleted"),
    [
        pytest.param(node("cp2"), [pod(2), pod(1)], ["pod2"], id="the newer replica"),
        pytest.param(node("cp2"), [pod(1), pod(2), pod(3)], ["pod2"], id="one for each unused node"),
        pytest.param(node("cp2"), [pod(1), pod(2, on="cp2")], [], id="already spread"),
        pytest.param(node("worker", role="worker"), [pod(1), pod(2)], [], id="one control-plane node"),
        pytest.param(node("cp2", taint="node.kubernetes.io/not-ready"), [pod(1), pod(2)], [], id="not ready"),
        pytest.param(node("cp2"), [pod(1, phase="Failed"), pod(2)], [], id="evicted"),
        pytest.param(node("cp2"), [pod(1, deletionTimestamp="now"), pod(2)], [], id="terminating"),
        pytest.param(node("cp2"), [pod(1), pod(2, ownerReferences=[{"uid": "other"}])], [], id="two releases"),
        pytest.param(node("cp2"), [pod(1, labels={}), pod(2, labels={})], [], id="another operator"),
    ],
)
def test_deletes_only_replicas_that_can_move(other_node: dict, pods: list[dict], deleted: list[str]) -> None:
    api = create_autospec(KubernetesApi, instance=True)
    nodes = {"apiVersion": "v1", "kind": "NodeList", "items": [node("cp1"), other_node]}
    api.get.side_effect = lambda path, **_: {"items": pods} if path.endswith("/pods") else nodes

    KubeClusterObjects(api).spread_operator(deadline=1)

    assert [call.kwargs["uid"] for call in api.delete.call_args_list] == deleted
