"""The time that a database of a real API server tells by its newest Lease or Event."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.workflows.external_backups.import_file import newest_time_in
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver


@pytest.mark.parametrize("kind", ["Lease", "Event"])
def test_a_real_database_tells_when_it_was_written(
    kube_apiserver: KubeApiserver, kube_namespace: str, stock_tools: StockTools, tmp_path: Path, kind: str
) -> None:
    """In the protobuf that the API server itself writes; a time just ahead tells ours from its own."""
    at = (datetime.now(UTC) + timedelta(minutes=2)).replace(microsecond=0)
    base, text = f"namespaces/{kube_namespace}", f"{at:%Y-%m-%dT%H:%M:%S}"
    if kind == "Lease":
        spec = {"holderIdentity": "cp1", "renewTime": f"{text}.000000Z"}
        path = f"/apis/coordination.k8s.io/v1/{base}/leases"
        body = {"apiVersion": "coordination.k8s.io/v1", "kind": kind, "metadata": {"name": "cp1"}, "spec": spec}
    else:
        about = {"kind": "Pod", "name": "web", "namespace": kube_namespace}
        path, metadata = f"/api/v1/{base}/events", {"name": "web.1"}
        body = {"kind": kind, "metadata": metadata, "involvedObject": about, "lastTimestamp": f"{text}Z"}
    open_api(kubeconfig=kube_apiserver.admin_kubeconfig).create(path, body)

    saved = stock_tools.save_snapshot(kube_apiserver.etcd, tmp_path / "saved.db")

    assert newest_time_in(saved, now=datetime.now(UTC)) == at
