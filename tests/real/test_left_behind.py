"""Finds stale API server addresses, nodes and webhooks in a real API server's data."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.adapters.kubernetes.control_plane import open_api_server
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.workflows.snapshots.expectations import find_expectations
from fakes.context import fake_context
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")

KIND = "ValidatingWebhookConfiguration"
STALE_ADDRESS_KEY = b"/registry/masterleases/10.0.0.9"


def test_snapshot_and_api_report_the_same_leftovers(
    fresh_kube_apiserver: Callable[[], KubeApiserver], tmp_path: Path
) -> None:
    """Only the first webhook both fails closed and has no endpoints."""
    server = fresh_kube_apiserver()
    labels = {"node-role.kubernetes.io/control-plane": ""}
    webhooks = [_webhook("a", "none"), _webhook("b", "up"), _webhook("c", "none", policy="Ignore")]
    with contextlib.closing(open_api(kubeconfig=server.admin_kubeconfig)) as api:
        api.create("/api/v1/nodes", {"metadata": {"name": "cp1", "labels": labels}})
        api.create("/api/v1/nodes", {"metadata": {"name": "worker"}})
        address = {"type": "InternalIP", "address": "10.0.0.1"}
        api.merge("/api/v1/nodes/cp1/status", {"status": {"addresses": [address]}})
        in_default = "/api/v1/namespaces/default"
        api.create(f"{in_default}/services", {"metadata": {"name": "up"}, "spec": {"ports": [{"port": 443}]}})
        subset = {"addresses": [{"ip": "10.1.0.1"}], "ports": [{"port": 443}]}
        api.create(f"{in_default}/endpoints", {"metadata": {"name": "up"}, "subsets": [subset]})
        path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
        api.create(path, {"metadata": {"name": "policy"}, "webhooks": webhooks})
    with server.etcd.gateway() as gateway:
        gateway.put_with_retries(STALE_ADDRESS_KEY, b"k8s\0")

    tools = StockTools(server.etcd.binaries)
    snapshot = tools.save_snapshot(server.etcd, tmp_path / "snapshot.db")
    leftovers = find_expectations(snapshot, cluster="prod", login=None, context=fake_context()).left
    access = ApiAccess(server.url, server.admin_kubeconfig.read_bytes())
    with contextlib.closing(open_api_server(access)) as client:
        by_api = client.unavailable_webhooks(deadline=20)

    assert leftovers is not None
    assert leftovers.addresses == (STALE_ADDRESS_KEY.decode(),)  # The server's own address has a lease.
    assert [(node.name, node.addresses) for node in leftovers.nodes] == [("cp1", ("10.0.0.1",))]
    assert [
        (webhook.kind, webhook.configuration, webhook.place, webhook.service) for webhook in leftovers.webhooks
    ] == [(KIND, "policy", 0, "default/none")]
    assert by_api == leftovers.webhooks


def _webhook(name: str, service: str, *, policy: str = "Fail") -> dict[str, object]:
    """Return a webhook that matches no existing resource."""
    rule = {"apiGroups": ["none.example"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["nothing"]}
    return {
        "name": f"{name}.example.com",
        "clientConfig": {"service": {"namespace": "default", "name": service}},
        "failurePolicy": policy,
        "rules": [rule],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
