"""What is left of a world that is gone, in the etcd of a real kube-apiserver and by its API."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

from etcd_dr.adapters.kubernetes.control_plane import open_api_server
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.workflows.snapshots.expectations import find_expectations
from fakes.context import fake_context
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver

KIND = "ValidatingWebhookConfiguration"
LEFT = b"/registry/masterleases/10.0.0.9"


def test_database_and_api_tell_the_same(fresh_kube_apiserver: Callable[[], KubeApiserver], tmp_path: Path) -> None:
    """Stored as the API server stores it: the node with its address, and the one webhook of three that is closed."""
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
        gateway.put_through(LEFT, b"k8s\0")

    tools = StockTools(server.etcd.binaries)
    plain = tools.save_snapshot(server.etcd, tmp_path / "snapshot.db")
    left = find_expectations(plain, cluster="prod", login=None, context=fake_context()).left
    access = ApiAccess(server.url, server.admin_kubeconfig.read_bytes())
    with contextlib.closing(open_api_server(access)) as asked:
        by_api = asked.unavailable_webhooks(deadline=20)

    assert left is not None
    assert left.addresses == (LEFT.decode(),)  # the server's own has a lease
    assert [(node.name, node.addresses) for node in left.nodes] == [("cp1", ("10.0.0.1",))]
    assert [(each.kind, each.configuration, each.place, each.service) for each in left.webhooks] == [
        (KIND, "policy", 0, "default/none")
    ]
    assert by_api == left.webhooks


def _webhook(name: str, service: str, *, policy: str = "Fail") -> dict[str, object]:
    """Return one that is asked about nothing that exists."""
    rule = {"apiGroups": ["none.example"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["nothing"]}
    return {
        "name": f"{name}.example.com",
        "clientConfig": {"service": {"namespace": "default", "name": service}},
        "failurePolicy": policy,
        "rules": [rule],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
