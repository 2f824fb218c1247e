"""Which uses of the old API endpoint are updated, and which are only reported."""

from __future__ import annotations

import pytest

from builders.webhook_cluster import manifest
from etcd_dr.domain.kubeadm.endpoint_references import EndpointChange
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.stored import StoredObject

NEW_HOST = EndpointChange("10.0.0.1:6443", "api.example:8443")
HOST = "KUBERNETES_SERVICE_HOST"
PORT = "KUBERNETES_SERVICE_PORT"


def config_map(data: dict[str, str], path: str = "network/settings") -> StoredObject:
    return StoredObject("v1", "ConfigMap", "configmaps", ObjectBody(manifest("v1", "ConfigMap", path, data=data)))


@pytest.mark.parametrize(
    ("change", "before", "after"),
    [
        (NEW_HOST, {HOST: "10.0.0.1", PORT: "6443"}, {HOST: "api.example", PORT: "8443"}),
        (NEW_HOST, {"config": "  server: https://10.0.0.1:6443\n"}, {"config": "  server: https://api.example:8443\n"}),
        (EndpointChange("[fd00::1]:6443", "[fd00::7]:6443"), {HOST: "fd00::1"}, {HOST: "fd00::7"}),
        (EndpointChange("api:6443", "api:443"), {HOST: "api", PORT: "6443"}, {HOST: "api", PORT: "443"}),
    ],
)
def test_updates_known_settings(change: EndpointChange, before: dict[str, str], after: dict[str, str]) -> None:
    [reference] = change.find_references([config_map(before)])

    assert (reference.has_known_settings, reference.has_other_mentions) == (True, False)
    assert change.apply(reference.stored) == config_map(after)


@pytest.mark.parametrize(
    "data", [{"issuer": "https://10.0.0.1:6443"}, {"nfs": "10.0.0.1"}, {HOST: "10.0.0.1", PORT: "7443"}]
)
def test_only_reports_an_address_that_could_mean_something_else(data: dict[str, str]) -> None:
    [reference] = NEW_HOST.find_references([config_map(data)])

    assert (reference.has_known_settings, reference.has_other_mentions) == (False, True)


@pytest.mark.parametrize(
    ("change", "stored"),
    [
        (NEW_HOST, config_map({HOST: "10.0.0.10", "peer": "110.0.0.1"})),
        (NEW_HOST, config_map({"ClusterConfiguration": "certSANs: [10.0.0.1]"}, "kube-system/kubeadm-config")),
        (EndpointChange("127.0.0.1:6443", "api:6443"), config_map({HOST: "127.0.0.1"})),
    ],
)
def test_ignores_other_hosts_kubeadm_and_local_proxies(change: EndpointChange, stored: StoredObject) -> None:
    assert list(change.find_references([stored])) == []
