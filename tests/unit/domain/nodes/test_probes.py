"""How long a liveness probe lets etcd's database be blocked."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_dr.domain.nodes.probes import liveness_seconds
from etcd_dr.domain.pods.probes import member_liveness_seconds
from etcd_dr.domain.pods.statefulset import StatefulSet, StatefulSetReport

LIVEZ = {"httpGet": {"path": "/livez", "port": 8080}}


@pytest.mark.parametrize(
    ("probe", "seconds"),
    [
        (LIVEZ, 30),
        ({**LIVEZ, "failureThreshold": 8, "periodSeconds": 5}, 40),
        ({"exec": {"command": ["etcdctl", "endpoint", "health"]}, "periodSeconds": 30}, 90),
        ({"tcpSocket": {"port": 2379}}, None),
        ({"httpGet": {"path": "/version", "port": 2379}}, None),
        (None, None),
    ],
)
def test_only_a_probe_that_reads_the_database_sets_a_limit(probe: dict[str, Any] | None, seconds: int | None) -> None:
    assert liveness_seconds({"livenessProbe": probe}) == seconds


def pod(failure_threshold: int) -> dict[str, Any]:
    container = {"name": "etcd", "livenessProbe": {**LIVEZ, "failureThreshold": failure_threshold}}
    return {"spec": {"containers": [{"name": "sidecar"}, container]}}


@pytest.mark.parametrize(("member_name", "seconds"), [("etcd-0", 30), ("etcd-1", 600), ("another-name", 30)])
def test_uses_the_probe_of_the_running_pod_during_a_rollout(member_name: str, seconds: int) -> None:
    statefulset = StatefulSet({"spec": {"template": pod(60)}})
    report = StatefulSetReport("db", "etcd", statefulset, pods={"etcd-0": pod(3), "etcd-1": pod(60)})

    assert member_liveness_seconds(report, member_name) == seconds
