"""Dates a snapshot by the newest Lease or Event that a real API server wrote to it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.workflows.snapshots.data_time import newest_time_in
from real.lost_objects import open_admin_api
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")


def time_of_new_snapshot(server: KubeApiserver, path: Path) -> datetime | None:
    snapshot = StockTools(server.etcd.binaries).save_snapshot(server.etcd, path)
    return newest_time_in(snapshot, now=datetime.now(UTC))


@pytest.fixture
def future_time(kube_apiserver: KubeApiserver, tmp_path: Path) -> datetime:
    """A time that is later than any that the shared server or another test has written."""
    soon = (datetime.now(UTC) + timedelta(minutes=2)).replace(microsecond=0)
    newest = time_of_new_snapshot(kube_apiserver, tmp_path / "before.db") or soon
    return max(soon, newest) + timedelta(seconds=1)


def test_snapshot_is_dated_by_its_newest_lease(
    kube_apiserver: KubeApiserver, kube_namespace: str, future_time: datetime, tmp_path: Path
) -> None:
    spec = {"holderIdentity": "cp1", "renewTime": f"{future_time:%Y-%m-%dT%H:%M:%S}.000000Z"}
    lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "cp1"}, "spec": spec}
    with open_admin_api(kube_apiserver) as api:
        api.create(f"/apis/coordination.k8s.io/v1/namespaces/{kube_namespace}/leases", lease)

    assert time_of_new_snapshot(kube_apiserver, tmp_path / "saved.db") == future_time


def test_snapshot_is_dated_by_its_newest_event(
    kube_apiserver: KubeApiserver, kube_namespace: str, future_time: datetime, tmp_path: Path
) -> None:
    event = {
        "kind": "Event",
        "metadata": {"name": "web.1"},
        "involvedObject": {"kind": "Pod", "name": "web", "namespace": kube_namespace},
        "lastTimestamp": f"{future_time:%Y-%m-%dT%H:%M:%S}Z",
    }
    with open_admin_api(kube_apiserver) as api:
        api.create(f"/api/v1/namespaces/{kube_namespace}/events", event)

    assert time_of_new_snapshot(kube_apiserver, tmp_path / "saved.db") == future_time
