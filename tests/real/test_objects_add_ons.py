"""Restores the APIServices, load balancers and webhooks of add-ons on a real API server."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from builders.command_line import CommandResult
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.errors import ApiUnreachable
from real.lost_objects import compact_history, kube_command_line, open_admin_api, outcomes, run_restore
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_webhook import admission_webhook
from real.shop import delete_shop, wait_while

pytestmark = pytest.mark.suite("kubernetes")

API_SERVICES = "/apis/apiregistration.k8s.io/v1/apiservices"
RunCommand = Callable[..., CommandResult]


@pytest.fixture
def api(kube_apiserver: KubeApiserver) -> Iterator[KubernetesApi]:
    with open_admin_api(kube_apiserver) as api:
        yield api


@pytest.fixture
def restore(kube_apiserver: KubeApiserver, tmp_path: Path) -> RunCommand:
    return partial(kube_command_line(kube_apiserver, tmp_path), "objects", "restore", "--before-deletion", "--yes")


def test_restores_an_api_service_unless_the_api_server_manages_it(api: KubernetesApi, restore: RunCommand) -> None:
    name = "v1beta1.metrics.k8s.io"
    spec = {"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 1, "versionPriority": 1}
    spec |= {"insecureSkipTLSVerify": True, "service": {"name": "absent", "namespace": "kube-system", "port": 443}}
    api.create(API_SERVICES, {"metadata": {"name": name}, "spec": spec}, query={"fieldManager": "kubectl"})
    api.delete(f"{API_SERVICES}/{name}")

    result = restore(f"apiservice/{name}")
    repeated = restore(f"apiservice/{name}")
    built_in = restore("apiservice/v1.apps", "--from", "now")

    assert result.status == 0, result.out + result.err
    assert api.get(f"{API_SERVICES}/{name}")["spec"] == spec
    assert "All objects already exist" in repeated.out
    assert "Skipped apiservice/v1.apps: managed by the API server" in built_in.out


def test_does_not_claim_that_a_skipped_object_exists(api: KubernetesApi, restore: RunCommand) -> None:
    api.create("/api/v1/nodes", {"metadata": {"name": "w1"}})
    api.delete("/api/v1/nodes/w1")

    result = restore("node/w1")

    assert "already exist" not in result.out
    assert "Skipped node/w1: the kubelet" in result.out


def test_restores_leases_and_endpoint_slices_that_no_program_recreates(
    kube_apiserver: KubeApiserver, api: KubernetesApi, kube_namespace: str
) -> None:
    leases = f"/apis/coordination.k8s.io/v1/namespaces/{kube_namespace}/leases"
    slices = f"/apis/discovery.k8s.io/v1/namespaces/{kube_namespace}/endpointslices"
    api.create(leases, {"metadata": {"name": "leader"}})
    api.create(leases, {"metadata": {"name": "installed", "annotations": {"meta.helm.sh/release-name": "mesh"}}})
    api.create(slices, {"metadata": {"name": "database"}, "addressType": "IPv4", "endpoints": []})
    for path in (f"{leases}/leader", f"{leases}/installed", f"{slices}/database"):
        api.delete(path)

    results = run_restore(kube_apiserver, ObjectSelector(namespaces=(kube_namespace,)))

    assert outcomes(results) == {"lease/installed": "created", "endpointslice/database": "created"}


def test_names_the_old_address_of_a_load_balancer_unless_the_service_requests_it(
    api: KubernetesApi, restore: RunCommand, kube_namespace: str
) -> None:
    services = f"/api/v1/namespaces/{kube_namespace}/services"
    for name, requested, ingress in (
        ("dynamic", "", [{"ip": "192.0.2.1"}, {"hostname": "lb.example"}]),
        ("static", "192.0.2.2", [{"ip": "192.0.2.2"}]),
    ):
        spec = {"type": "LoadBalancer", "ports": [{"port": 80}], "loadBalancerIP": requested}
        api.create(services, {"metadata": {"name": name}, "spec": spec}, query={"fieldManager": "kubectl"})
        api.merge(f"{services}/{name}/status", {"status": {"loadBalancer": {"ingress": ingress}}})
        api.delete(f"{services}/{name}")

    # If a Service exists for only milliseconds, the API server's repair loop can allocate its cluster IP again.
    result = restore("-n", kube_namespace, "--allow", "new-addresses")

    assert result.status == 0
    assert "192.0.2.1, lb.example" in result.out
    assert "192.0.2.1, lb.example" in result.err
    assert "192.0.2.2" not in result.out + result.err


def test_advice_restores_a_namespace_that_its_own_webhooks_block(
    fresh_kube_cluster: Callable[..., KubeApiserver],
    stock_program: Callable[[str], Path],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Like Rancher, the add-on has a mutating and a validating webhook. etcd is compacted before the second attempt."""
    monkeypatch.chdir(tmp_path)
    Path("before.db").write_text("an earlier incident")
    server = fresh_kube_cluster()
    namespace = server.make_namespace("guard")
    cli = kube_command_line(server, tmp_path)
    restore = partial(cli, "objects", "restore", "-n", namespace, "--before-deletion", "--yes")
    paths = [
        f"/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations" for kind in ("mutating", "validating")
    ]

    def follow_advice(text: str) -> None:
        for line in map(str.strip, text.splitlines()):
            if line.startswith("etcd-dr "):
                assert cli(*shlex.split(line)[1:]).status == 0
            elif line.startswith("kubectl "):
                kubectl = [stock_program("kubectl"), f"--kubeconfig={server.admin_kubeconfig}"]
                subprocess.run([*kubectl, *shlex.split(line)[1:]], check=True, capture_output=True)

    def admission_error() -> str | None:
        try:
            api.create("/api/v1/namespaces", {"metadata": {"name": "probe"}}, query={"dryRun": "All"})
        except ApiUnreachable as error:
            return error.message
        return None

    with (
        open_admin_api(server) as api,
        admission_webhook(tmp_path, namespace=namespace, service="guard") as (client, _),
    ):
        service = {"metadata": {"name": "guard"}, "spec": {"type": "ExternalName", "externalName": "localhost"}}
        api.create(f"/api/v1/namespaces/{namespace}/services", service)
        rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["namespaces"], "operations": ["CREATE"]}
        webhook = {"name": "guard.shop.example", "clientConfig": client, "rules": [rule]}
        webhook |= {"sideEffects": "None", "admissionReviewVersions": ["v1"]}
        for path in paths:
            api.create(path, {"metadata": {"name": "guard"}, "webhooks": [webhook]})
        delete_shop(server, namespace)

        blocked = restore()
        follow_advice(blocked.out)
        wait_while(admission_error)
        compact_history(server)
        finished = restore("--from", "before-2.db")
        follow_advice(finished.err)

        assert blocked.status == 75
        assert "--from before-2.db" in blocked.out
        assert finished.status == 0, finished.out + finished.err
        assert [api.get(f"{path}/guard")["webhooks"][0]["failurePolicy"] for path in paths] == ["Fail", "Fail"]
        wait_while(admission_error)
