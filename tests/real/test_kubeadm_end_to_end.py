"""End-to-end recoveries of a real kubeadm node that has the chart installed."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest

from real.kubeadm.disasters import lose_data
from real.kubeadm.protected import ProtectedCluster

pytestmark = [pytest.mark.suite("disasters"), pytest.mark.timeout(1800)]


_NAMESPACES = tuple(f"shop-{number}" for number in range(8))
_MIN_SNAPSHOT_AGE = timedelta(minutes=2)


def test_point_in_time_recovery_restores_deleted_namespaces(protected_cluster: Callable[..., ProtectedCluster]) -> None:
    """The namespaces are created after the last snapshot, so only the change log contains them."""
    protected = protected_cluster(1, cron="@yearly")
    cluster = protected.cluster
    # The operator takes another snapshot if the recording started after the first snapshot.
    protected.wait_until_recorded(datetime.now(UTC))
    snapshot = max(protected.snapshots(), key=lambda entry: entry["taken_at"])
    for namespace in _NAMESPACES:
        cluster.kubectl("create", "namespace", namespace)
        cluster.kubectl("create", "configmap", "settings", "-n", namespace, f"--from-literal=name={namespace}")
    # --at has a resolution of one second, so leave a few seconds between the creation and the deletion.
    earliest_deletion = datetime.fromisoformat(snapshot["taken_at"]) + _MIN_SNAPSHOT_AGE
    protected.wait_until_recorded(max(earliest_deletion, datetime.now(UTC) + timedelta(seconds=3)))
    deleted_at = datetime.now(UTC)
    cluster.kubectl("delete", "namespace", *_NAMESPACES[:4], seconds=300)
    cluster.kubectl("create", "configmap", "later", "-n", _NAMESPACES[7])

    output = protected.recover("--at", f"{deleted_at - timedelta(seconds=1):%Y-%m-%dT%H:%M:%SZ}", "--allow-data-loss")

    assert '"state": "finished"' in output
    chosen = protected.plan["chosen"]
    assert chosen["target"] == snapshot["id"]
    assert chosen["moment"]["changes"] > 2 * len(_NAMESPACES)
    for namespace in _NAMESPACES:
        assert cluster.get_json("configmap", "settings", "-n", namespace)["data"] == {"name": namespace}
    assert cluster.get_json("configmap", "later", "-n", _NAMESPACES[7]) == {}
    cluster.wait_until_pods_run()
    protected.wait_until_recorded(datetime.now(UTC))  # the recording resumes from a snapshot of the new cluster


def test_cluster_and_operator_work_after_a_lost_disk_is_restored(
    protected_cluster: Callable[[int], ProtectedCluster],
) -> None:
    """In addition to the restore in test_restore_on_nodes.py, this covers a reboot, `doctor` and a plan file."""
    protected = protected_cluster(1)
    cluster = protected.cluster
    machine = protected.cluster.machines["cp1"]
    cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    protected.wait_for_snapshot()
    assert protected.findings("critical") == []

    machine.power_off()
    lose_data(machine)
    machine.boot()
    # On kubeadm's first node, etcd bootstraps an empty cluster with the old IDs, and the API server writes to it.
    cluster.wait_for_api("cp1")
    protected.recover("--allow-data-loss")

    assert cluster.get_json("configmap", "kept")["data"] == {"word": "before"}
    protected.wait_until_healthy()
