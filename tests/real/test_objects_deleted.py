"""Restores deleted Kubernetes objects on real API servers with controllers."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from uuid import uuid4

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.adapters.kubernetes.objects import KubernetesObjects
from etcd_dr.cli.invocation import Invocation
from etcd_dr.domain.objects.blockers import diagnose_stuck_deletion
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.selector import ObjectSelector, parse_names
from etcd_dr.errors import ApiDenied, ResourceMissing
from etcd_dr.hints import hint_commands
from etcd_dr.ports.kubernetes import KubernetesObject
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from etcd_dr.workflows.objects.restore import ObjectRestorePorts, restore_objects
from fakes.context import fake_context
from fakes.objects import document, etcd_entry, parse_stored_object
from real.lost_objects import (
    ENTIRE_OBJECT,
    Objects,
    diff_objects,
    kube_command_line,
    open_admin_api,
    outcomes,
    run_restore,
)
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import is_ready_for_pods
from real.peers.kube_webhook import admission_webhook
from real.shop import add_node, delete_shop, fill_shop, settle, shop_objects, wait_while
from real.shop_manifests import NEW_IMAGE, definition_manifest

pytestmark = pytest.mark.suite("kubernetes")

NOT_RESTORED = {
    "jobs.batch migrate",  # A finished Job would run again.
    "jobs.batch report-now",
    "leases.coordination.k8s.io web-leader",  # The next leader recreates the Lease.
    "pods of migrate",
    "pods of report-now",
}


def replica_set_names(objects: Objects) -> set[str]:
    return {name for kind, name in objects if kind == "replicasets.apps"}


@pytest.fixture
def older_kube_cluster(fresh_kube_cluster: Callable[..., KubeApiserver], older_kube_programs: Path) -> KubeApiserver:
    """Kubernetes 1.20, which creates token Secrets for service accounts and uses older API versions."""
    return fresh_kube_cluster(older_kube_programs)


@pytest.fixture(params=["kube_cluster", pytest.param("older_kube_cluster", marks=pytest.mark.suite("kubernetes"))])
def server(request: pytest.FixtureRequest) -> KubeApiserver:
    return request.getfixturevalue(request.param)


@pytest.mark.suite("integration")
def test_one_command_restores_a_deleted_namespace(
    server: KubeApiserver, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    """The rollout history, addresses, PVCs, owners and field managers are kept, and nothing is garbage collected."""
    namespace = "shop-undone"
    kubectl = stock_program("kubectl")
    restore = partial(kube_command_line(server, tmp_path), "objects", "restore", "-n", namespace, "--before-deletion")
    fill_shop(server, namespace)
    before = shop_objects(server, namespace)
    assert len(before) >= 50
    assert len({kind for kind, _ in before}) >= 25
    delete_shop(server, namespace)

    result = restore("--cluster", "prod", "-o", "json", stdin="test\n")

    assert "written to prod (test in the kubeconfig).\nType the cluster name (prod)" in result.err
    # The finished Job is omitted because it would run again.
    assert result.status == 1, result.err
    assert [item["name"] for item in result.document["left_out"]] == ["migrate"]
    assert {item["outcome"] for item in result.document["results"]} <= {"created", "exists"}
    assert [item for item in result.document["results"] if item["way_on"]] == []
    assert f"token Secret ({namespace}/web-api)" in result.err
    [created_count] = re.findall(r"(\d+) objects created in ", result.err)
    assert int(created_count) >= 30
    settle(server, namespace)
    after = shop_objects(server, namespace)
    differences = diff_objects(before, after)
    accounts = ("default", "web") if server.release < (1, 24) else ()
    assert {name for name, fields in differences.items() if ENTIRE_OBJECT in fields} == NOT_RESTORED
    assert {name: set(fields) for name, fields in differences.items() if name not in NOT_RESTORED} == {
        **{f"endpoints {name}": {".subsets"} for name in ("store", "web", "web-public")},
        **{f"serviceaccounts {name}": {".secrets"} for name in accounts},
        "secrets web-api": {".data.token"},
    }
    again = restore("--dry-run", "-o", "json").document["plan"]
    assert {item["name"]: item["action"] for item in again if item["action"] not in ("equal", "skip")} == {
        "migrate": "ask"
    }

    undo = [kubectl, f"--kubeconfig={server.admin_kubeconfig}", "-n", namespace, "rollout", "undo", "deployment/web"]
    subprocess.run(undo, check=True, timeout=60, capture_output=True)
    settle(server, namespace)
    undone = shop_objects(server, namespace)
    assert NEW_IMAGE in str(after["deployments.apps", "web"]["spec"])
    assert NEW_IMAGE not in str(undone["deployments.apps", "web"]["spec"])
    assert replica_set_names(undone) == replica_set_names(before)


def test_restores_a_snapshot_of_an_older_release_into_a_newer_cluster(
    fresh_kube_cluster: Callable[..., KubeApiserver],
    older_kube_programs: Path,
    tmp_path: Path,
) -> None:
    """The snapshot contains API versions that the newer cluster no longer serves."""
    older = fresh_kube_cluster(older_kube_programs)
    newer = fresh_kube_cluster()
    fill_shop(older)
    before = shop_objects(older)
    file = tmp_path / "older.db"
    assert kube_command_line(older, tmp_path)("snapshot", "save", file).status == 0
    add_node(newer)
    cluster_scoped = ("pv/shop-media", "pv/shop-data-store-0", "priorityclass/shop", "storageclass/shop")

    results = run_restore(newer, ObjectSelector(names=parse_names(["namespace/shop", *cluster_scoped])), file=file)

    assert set(outcomes(results).values()) <= {ObjectOutcome.CREATED, ObjectOutcome.EXISTS}, results
    settle(newer)
    after = shop_objects(newer)
    assert replica_set_names(after) == replica_set_names(before)
    ingress = ("ingresses.networking.k8s.io", "web")
    database = ("databases.shop.example", "orders")
    assert after[ingress]["spec"] == before[ingress]["spec"]
    assert after[database]["status"] == before[database]["status"]


@pytest.fixture
def api(kube_cluster: KubeApiserver) -> Iterator[KubernetesApi]:
    with open_admin_api(kube_cluster) as api:
        yield api


@pytest.mark.parametrize("has_store", [True, False])
def test_confirmation_uses_the_name_in_the_store_or_the_release_if_the_objects_come_from_etcd(
    kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_store: bool
) -> None:
    cli = kube_command_line(kube_cluster, tmp_path)
    namespace = kube_cluster.make_namespace("named-by-store" if has_store else "named-by-release")
    store = ["--store", cli.store] if has_store else []
    if has_store:
        assert cli("snapshot", "save", *store, "--cluster", "prod", "--no-encryption").status == 0
    else:
        monkeypatch.setattr(Invocation, "installed_cluster_name", lambda _: "prod")
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    api.create(path, {"metadata": {"name": "one"}})
    api.delete(f"{path}/one")

    result = cli("objects", "restore", "-n", namespace, "--before-deletion", *store, stdin="prod\n")

    assert "Type the cluster name (prod)" in result.err
    assert result.status == 0, result.err


def test_restores_a_deleted_crd_with_its_custom_resources(
    kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path
) -> None:
    """Selecting the CRD by name includes its resources and their status. Selecting it by label only prints a hint."""
    cli = kube_command_line(kube_cluster, tmp_path)
    namespace = kube_cluster.make_namespace("defined")
    group = "a.example"
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    name = f"databases.{group}"
    databases = f"/apis/{group}/v1/namespaces/{namespace}/databases"
    orders = document("Database/orders", apiVersion=f"{group}/v1", namespace=namespace, spec={"sizeGiB": 20})
    api.create(definitions, {**definition_manifest(group), "metadata": {"name": name, "labels": {"group": group}}})
    wait_while(lambda: api.create(databases, orders) and None)
    api.merge(f"{databases}/orders/status", {"status": {"phase": "Succeeded"}})
    # Listing waits for the watch cache. If the cache is not ready, the CRD's deletion can stall for minutes.
    assert len(api.get(databases)["items"]) == 1
    api.delete(f"{definitions}/{name}")
    wait_while(lambda: "the CRD still exists" if name in str(api.get(definitions)) else None)

    by_label = cli("objects", "restore", "-l", f"group={group}", "--before-deletion", "--dry-run", "-o", "json")
    [omitted] = by_label.document["left_out"]
    by_name = cli(*omitted["command"].split()[1:], "--dry-run", "-o", "json")
    allowed = cli(*omitted["command"].split()[1:], "--dry-run", "--allow", "run-again", "-o", "json")
    assert by_label.status == 0
    assert by_name.status == 0
    assert allowed.status == 0
    assert omitted["kind"] == "Database"
    assert omitted["name"] == "orders"
    assert [item["needs"] for item in by_name.document["left_out"]] == ["run-again"]
    assert allowed.document["left_out"] == []

    selector = ObjectSelector(names=parse_names([f"crd/{name}"]))
    options = ObjectRestoreOptions(allowed=frozenset({RestoreApproval.RUN_AGAIN}))
    unprivileged = kube_cluster.service_account_kubeconfig(namespace, "default")
    # Without permission to create the CRD, the restore does not wait for its resources.
    assert run_restore(kube_cluster, selector, options=options, kubeconfig=unprivileged) == ()
    created = outcomes(run_restore(kube_cluster, selector, options=options))
    assert created == dict.fromkeys((f"customresourcedefinition/{name}", "database/orders"), ObjectOutcome.CREATED)
    live = api.get(f"{databases}/orders")
    assert live["spec"] == {"sizeGiB": 20, "replicas": 1}
    assert live["status"] == {"phase": "Succeeded"}


def webhook_configuration(client_config: KubernetesObject) -> KubernetesObject:
    """Return a webhook configuration that rejects labeled ConfigMaps while the webhook is unreachable."""
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}
    webhook = {"name": "guard.shop.example", "clientConfig": client_config, "rules": [rule], "failurePolicy": "Fail"}
    webhook |= {"objectSelector": {"matchLabels": {"guarded": "yes"}}}
    webhook |= {"sideEffects": "None", "admissionReviewVersions": ["v1"]}
    return {"metadata": {"name": "guard"}, "webhooks": [webhook]}


def test_restores_a_terminating_namespace_that_contains_its_own_webhook(
    kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path
) -> None:
    """The restore waits for the deletion to finish, and then for the webhook's Service."""
    namespace = kube_cluster.make_namespace("guarded")
    messages = list[str]()
    namespace_path = f"/api/v1/namespaces/{namespace}"
    hooks = "/apis/admissionregistration.k8s.io/v1"

    def remove_finalizer(_: float) -> None:
        with suppress(ResourceMissing):
            api.merge(namespace_path, {"metadata": {"finalizers": None}})

    with admission_webhook(tmp_path, namespace=namespace, service="guard") as (client_config, reviewed_names):
        api.merge(namespace_path, {"metadata": {"finalizers": ["shop.example/audit"]}})
        webhook_service = {
            "type": "ExternalName",
            "externalName": "localhost",
            "ports": [{"port": client_config["service"]["port"]}],
        }
        api.create(f"{namespace_path}/services", {"metadata": {"name": "guard"}, "spec": webhook_service})
        public = {"metadata": {"name": "web"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}}
        addresses = api.create(f"{namespace_path}/services", public)["spec"]
        prices = {"metadata": {"name": "prices", "labels": {"guarded": "yes"}}, "data": {"currency": "EUR"}}
        api.create(f"{namespace_path}/configmaps", prices)
        api.create(f"{hooks}/validatingwebhookconfigurations", webhook_configuration(client_config))
        api.delete(namespace_path)

        results = run_restore(
            kube_cluster, ObjectSelector(namespaces=(namespace,)), pause=remove_finalizer, report=messages.append
        )

        api.delete(f"{hooks}/validatingwebhookconfigurations/guard")
    assert api.get(f"{namespace_path}/configmaps/prices")["data"] == {"currency": "EUR"}
    assert api.get(f"{namespace_path}/services/web")["spec"] == addresses
    assert outcomes(results)["configmap/prices"] == ObjectOutcome.CREATED
    assert "prices" in reviewed_names
    assert {ObjectOutcome.CREATED, ObjectOutcome.EXISTS} >= set(outcomes(results).values())
    assert "still terminating" in messages[0]
    assert any("failed calling webhook" in message for message in messages)


def test_interrupted_restore_is_completed_by_running_it_again(
    kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path
) -> None:
    """Ctrl-C stops the restore between two objects. The second run creates only the missing object."""
    namespace = kube_cluster.make_namespace("stopped")
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    arguments = ["objects", "restore", "--before-deletion", "--yes"]
    for name, finalizers in (("held", ["shop.example/audit"]), ("one", []), ("other", [])):
        api.create(path, {"metadata": {"name": name, "finalizers": finalizers}})
        api.delete(f"{path}/{name}")
    environment = {**os.environ, **kube_command_line(kube_cluster, tmp_path).environment, "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-m", "etcd_dr.cli", *arguments, "-n", namespace]

    with subprocess.Popen(command, env=environment, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as restore:
        waiting_line = next(line for line in restore.stderr if "waiting" in line)
        restore.send_signal(signal.SIGINT)
        stderr = restore.stderr.read()
    created = [api.get(f"{path}/{name}") for name in ("one", "other")]
    api.merge(f"{path}/held", {"metadata": {"finalizers": None}})
    again = run_restore(kube_cluster, ObjectSelector(namespaces=(namespace,)))

    assert restore.returncode == 130, stderr
    assert "shop.example/audit" in waiting_line
    assert outcomes(again) == {"configmap/held": ObjectOutcome.CREATED}
    assert [api.get(f"{path}/{name}") for name in ("one", "other")] == created


def test_recognizes_rejected_addresses_and_a_missing_priority_class(
    kube_cluster: KubeApiserver, api: KubernetesApi
) -> None:
    """For an existing Service, the server reports the address conflict before the name conflict."""
    namespace = kube_cluster.make_namespace("refused")
    services = f"/api/v1/namespaces/{namespace}/services"
    wait_while(lambda: None if is_ready_for_pods(api.get, namespace, release=kube_cluster.release) else "no token yet")

    def create(reference: str, spec: KubernetesObject, *, allows_new_addresses: bool = False) -> ObjectRestoreResult:
        manifest = document(reference, namespace=namespace, uid=str(uuid4()), spec=spec)
        stored = parse_stored_object(etcd_entry(reference, namespace=namespace)[0], json.dumps(manifest).encode())
        planned = PlannedObject(stored, ObjectAction.CREATE, allows_new_addresses=allows_new_addresses)
        ports = ObjectRestorePorts(KubernetesObjects(api), lambda _: None, fake_context(clock=SystemClock()))
        return restore_objects([planned], ports=ports)[0]

    local = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]}
    first = api.create(services, {"metadata": {"name": "first"}, "spec": local})
    for name, spec in {
        "another-range": {"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"], "ports": [{"port": 80}]},
        "health-port-taken": {**local, "healthCheckNodePort": first["spec"]["healthCheckNodePort"]},
        "health-port-out-of-range": {**local, "healthCheckNodePort": 20000},
        "node-port-out-of-range": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 20000}]},
    }.items():
        rejected = create(f"Service/{name}", spec)
        assert rejected.outcome == "failed"
        assert rejected.required_approval == RestoreApproval.NEW_ADDRESSES
        assert name not in str(api.get(services))
        assert create(f"Service/{name}", spec, allows_new_addresses=True).outcome is ObjectOutcome.CREATED

    same_address = {"clusterIP": first["spec"]["clusterIP"], "ports": [{"port": 80}]}
    existing = create("Service/first", same_address, allows_new_addresses=True)
    pod = create("Pod", {"containers": [{"name": "web", "image": "web"}], "priorityClassName": "nowhere"})
    assert existing.outcome == ObjectOutcome.EXISTS
    assert existing.uid == first["metadata"]["uid"]
    assert pod.outcome == ObjectOutcome.FAILED
    assert "no PriorityClass with name nowhere was found" in pod.detail


def test_diagnoses_the_api_service_and_finalizer_that_block_a_deletion(
    kube_cluster: KubeApiserver, api: KubernetesApi
) -> None:
    """The diagnosis uses the conditions that the namespace controller writes."""
    name = kube_cluster.make_namespace("held")
    namespaces = KubernetesObjects(api).resources().for_kind("", "Namespace")
    services = "/apis/apiregistration.k8s.io/v1/apiservices"
    namespace_path = f"/api/v1/namespaces/{name}"
    dead: KubernetesObject = {
        "group": "metrics.k8s.io",
        "version": "v1beta1",
        "groupPriorityMinimum": 1,
        "versionPriority": 1,
    }
    dead |= {"insecureSkipTLSVerify": True, "service": {"name": "gone", "namespace": "kube-system"}}
    api.create(services, {"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": dead})
    try:
        api.create(f"{namespace_path}/configmaps", {"metadata": {"name": "a", "finalizers": ["shop.example/audit"]}})
        api.delete(namespace_path)
        wait_while(
            lambda: (
                None
                if "shop.example/audit" in diagnose_stuck_deletion(api.get(namespace_path), namespaces).cause
                else "not yet"
            )
        )

        hint = diagnose_stuck_deletion(api.get(namespace_path), namespaces).next_step
        assert "kubectl delete apiservice v1beta1.metrics.k8s.io" in hint
        assert f"kubectl get configmaps -n {name}" in hint
    finally:
        api.delete(f"{services}/v1beta1.metrics.k8s.io")
        api.merge(f"{namespace_path}/configmaps/a", {"metadata": {"finalizers": None}})


def test_reports_an_unbound_pvc_and_the_tokens_of_a_recreated_service_account(
    kube_cluster: KubeApiserver, api: KubernetesApi, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    """The user administers the namespace and can read volumes, but cannot bind them."""
    namespace = kube_cluster.make_namespace("unbound")
    claims = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims"

    def run(command: str) -> None:
        kubectl = [stock_program("kubectl"), f"--kubeconfig={kube_cluster.admin_kubeconfig}", "-n", namespace]
        subprocess.run([*kubectl, *shlex.split(command)[1:]], check=True, timeout=120, capture_output=True)

    def wait_until_bound() -> None:
        wait_while(lambda: None if api.get(f"{claims}/data")["status"]["phase"] == "Bound" else "the PVC is unbound")

    size = {"storage": "1Gi"}
    access = {"accessModes": ["ReadWriteOnce"], "storageClassName": "unbound"}
    volume = {**access, "capacity": size, "hostPath": {"path": "/unused"}}
    api.create("/api/v1/persistentvolumes", {"metadata": {"name": "unbound"}, "spec": volume})
    api.create(claims, {"metadata": {"name": "data"}, "spec": {**access, "resources": {"requests": size}}})
    for account in ("ci", "owner"):
        run(f"kubectl create serviceaccount {account}")
    run(f"kubectl create rolebinding owner --clusterrole=cluster-admin --serviceaccount={namespace}:owner")
    run("kubectl create clusterrole unbound --verb=get --resource=persistentvolumes")
    run(f"kubectl create clusterrolebinding unbound --clusterrole=unbound --serviceaccount={namespace}:owner")
    old_token = kube_cluster.service_account_kubeconfig(namespace, "ci")
    wait_until_bound()
    run("kubectl delete pvc/data serviceaccount/ci")
    cli = kube_command_line(
        kube_cluster, tmp_path, kubeconfig=kube_cluster.service_account_kubeconfig(namespace, "owner")
    )
    restore = partial(cli, "objects", "restore", "-n", namespace, "--before-deletion", "--yes", "-q", "-o", "json")

    result = restore()

    assert result.status == 1, result.err
    assert api.get(f"{claims}/data")["status"]["phase"] == "Pending"
    assert restore().status == 1
    [warning] = result.document["warnings"]
    assert f"{namespace}/ci" in result.err
    with closing(open_api(kubeconfig=old_token)) as client, pytest.raises(ApiDenied, match="Unauthorized"):
        client.get("/api")

    [next_step] = [item["way_on"] for item in result.document["results"] if item["way_on"]]
    for command in (*hint_commands(next_step), *hint_commands(warning)):
        run(command)
    wait_until_bound()
    repeated = restore()
    assert repeated.status == 0
    assert repeated.document["warnings"] == []
