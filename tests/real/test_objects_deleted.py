"""What a deletion takes along, brought back on real API servers with controllers, and what they refuse or hold."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import uuid4

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.objects import KubernetesObjects
from etcd_dr.domain.objects.blockers import diagnose_stuck_deletion
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.selector import ObjectSelector, parse_names
from etcd_dr.errors import ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from etcd_dr.workflows.objects.restore import ObjectRestorePorts, restore_objects
from fakes.context import fake_context
from fakes.objects import document, entry, read
from real.lost_objects import Objects, administrator, bring_back, command_for, outcomes, unlike
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import takes_pods
from real.peers.kube_webhook import admission_webhook
from real.shop import add_node, delete_shop, fill_shop, settle, shop_objects, wait_while
from real.shop_manifests import NEW_IMAGE, definition_manifest

NOT_BROUGHT_BACK = {
    "jobs.batch migrate",  # it had finished, and would run again
    "jobs.batch report-now",
    "leases.coordination.k8s.io web-leader",  # whoever leads takes it again
    "pods of migrate",
    "pods of report-now",
}


def history(objects: Objects) -> set[str]:
    return {name for kind, name in objects if kind == "replicasets.apps"}


@pytest.mark.parametrize("is_current", [False, pytest.param(True, marks=pytest.mark.matrix)])
def test_a_deleted_namespace_comes_back_whole(is_current: bool, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    """By one command, and nothing is collected again; history, addresses, claims, owners and managers are as before.

    On a current release accounts have no token Secrets, and kinds have other versions.
    """
    get, namespace = request.getfixturevalue, "shop-undone"
    server = get("fresh_kube_cluster")(get("newer_kube_programs")) if is_current else get("kube_cluster")
    kubectl = get("stock_program")("kubectl")
    restore = partial(command_for(server, tmp_path), "objects", "restore", "-n", namespace, "--before-deletion")
    fill_shop(server, namespace)
    before = shop_objects(server, namespace)
    assert (len(before) >= 50, len({kind for kind, _ in before}) >= 25) == (True, True)
    delete_shop(server, namespace)

    done = restore("--yes", "-o", "json")

    # The one Job that had finished would run again.
    assert (done.status, [each["name"] for each in done.document["left_out"]]) == (1, ["migrate"]), done.err
    assert {each["outcome"] for each in done.document["results"]} <= {"created", "exists"}
    assert [int(made) >= 30 for made in re.findall(r"(\d+) objects created in [\d.]+s", done.err)] == [True]
    settle(server, namespace)
    after = shop_objects(server, namespace)
    different, accounts = unlike(before, after), ("default", "web") if server.release < (1, 24) else ()
    assert {name for name, fields in different.items() if "" in fields} == NOT_BROUGHT_BACK
    assert {name: set(fields) for name, fields in different.items() if name not in NOT_BROUGHT_BACK} == {
        **{f"endpoints {name}": {".subsets"} for name in ("store", "web", "web-public")},
        **{f"serviceaccounts {name}": {".secrets"} for name in accounts},
        "secrets web-api": {".data.token"},
    }
    again = restore("--dry-run", "-o", "json").document["plan"]
    assert {each["name"]: each["action"] for each in again if each["action"] not in ("equal", "skip")} == {
        "migrate": "ask"
    }

    undo = [kubectl, f"--kubeconfig={server.admin_kubeconfig}", "-n", namespace, "rollout", "undo", "deployment/web"]
    subprocess.run(undo, check=True, timeout=60, capture_output=True)
    settle(server, namespace)
    undone = shop_objects(server, namespace)
    assert [NEW_IMAGE in str(each["deployments.apps", "web"]["spec"]) for each in (after, undone)] == [True, False]
    assert history(undone) == history(before)


@pytest.mark.matrix
def test_a_snapshot_of_an_older_release_fills_a_newer_cluster(
    fresh_kube_cluster: Callable[..., KubeApiserver],
    older_kube_programs: Path,
    newer_kube_programs: Path,
    tmp_path: Path,
) -> None:
    """Versions that are served no more are no obstacle. What the namespace needs outside itself is named beside it."""
    older, newer = fresh_kube_cluster(older_kube_programs), fresh_kube_cluster(newer_kube_programs)
    fill_shop(older)
    before, file = shop_objects(older), tmp_path / "older.db"
    assert command_for(older, tmp_path)("snapshot", "save", file).status == 0
    add_node(newer)
    outside = ("pv/shop-media", "pv/shop-data-store-0", "priorityclass/shop", "storageclass/shop")

    results = bring_back(newer, ObjectSelector(names=parse_names(["namespace/shop", *outside])), file=file)

    assert set(outcomes(results).values()) <= {ObjectOutcome.CREATED, ObjectOutcome.EXISTS}, results
    settle(newer)
    after = shop_objects(newer)
    assert history(after) == history(before)
    ingress, database = ("ingresses.networking.k8s.io", "web"), ("databases.shop.example", "orders")
    assert (after[ingress]["spec"], after[database]["status"]) == (before[ingress]["spec"], before[database]["status"])


@pytest.fixture
def api(kube_cluster: KubeApiserver) -> Iterator[KubernetesApi]:
    with administrator(kube_cluster) as api:
        yield api


def test_a_deleted_definition_comes_back_with_all_its_resources(
    kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path
) -> None:
    """By its name they follow, with their status. A label that they lack brings none, and tells how to get them."""
    cli, namespace, group = command_for(kube_cluster, tmp_path), kube_cluster.make_namespace("defined"), "a.example"
    definitions, name = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"databases.{group}"
    databases = f"/apis/{group}/v1/namespaces/{namespace}/databases"
    orders = document(f"{group}/v1 Database/orders", namespace=namespace, spec={"sizeGiB": 20})
    api.create(definitions, {**definition_manifest(group), "metadata": {"name": name, "labels": {"group": group}}})
    wait_while(lambda: api.create(databases, orders) and None)
    api.merge(f"{databases}/orders/status", {"status": {"phase": "Succeeded"}})
    api.delete(f"{definitions}/{name}")
    wait_while(lambda: "its definition is there" if name in str(api.get(definitions)) else None)

    by_label = cli("objects", "restore", "-l", f"group={group}", "--before-deletion", "--dry-run", "-o", "json")
    [left] = by_label.document["left_out"]
    whole = cli(*left["command"].split()[1:], "--dry-run", "-o", "json")
    allowed = cli(*left["command"].split()[1:], "--dry-run", "--allow", "run-again", "-o", "json")
    assert (by_label.status, whole.status, allowed.status, left["kind"], left["name"]) == (
        0,
        0,
        0,
        "Database",
        "orders",
    )
    assert ([each["needs"] for each in whole.document["left_out"]], allowed.document["left_out"]) == (["run-again"], [])

    wanted, terms = (
        ObjectSelector(names=parse_names([f"crd/{name}"])),
        ObjectRestoreOptions(allowed=frozenset({RestoreApproval.RUN_AGAIN})),
    )
    nobody = kube_cluster.service_account_kubeconfig(namespace, "default")
    assert bring_back(kube_cluster, wanted, terms=terms, kubeconfig=nobody) == ()  # so no resource is waited for
    made = outcomes(bring_back(kube_cluster, wanted, terms=terms))
    assert made == dict.fromkeys((f"customresourcedefinition/{name}", "database/orders"), ObjectOutcome.CREATED)
    live = api.get(f"{databases}/orders")
    assert (live["spec"], live["status"]) == ({"sizeGiB": 20, "replicas": 1}, {"phase": "Succeeded"})


def guard(client_config: KubernetesObject) -> KubernetesObject:
    """Return a webhook configuration for ConfigMaps with a label, which refuses them while nobody answers."""
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}
    webhook = {"name": "guard.shop.example", "clientConfig": client_config, "rules": [rule], "failurePolicy": "Fail"}
    webhook |= {"objectSelector": {"matchLabels": {"guarded": "yes"}}}
    webhook |= {"sideEffects": "None", "admissionReviewVersions": ["v1"]}
    return {"metadata": {"name": "guard"}, "webhooks": [webhook]}


def test_a_namespace_that_is_still_going_takes_its_webhook_along_and_both_come_back(
    kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path
) -> None:
    """The restore waits for the old namespace to go, and for the webhook's Service before what the webhook must see."""
    namespace, told = kube_cluster.make_namespace("guarded"), list[str]()
    inside, hooks = f"/api/v1/namespaces/{namespace}", "/apis/admissionregistration.k8s.io/v1"

    def let_go(_: float) -> None:
        with suppress(ResourceMissing):
            api.merge(inside, {"metadata": {"finalizers": None}})

    with admission_webhook(tmp_path, namespace=namespace, service="guard") as (client_config, asked):
        api.merge(inside, {"metadata": {"finalizers": ["shop.example/audit"]}})
        leads_here = {
            "type": "ExternalName",
            "externalName": "localhost",
            "ports": [{"port": client_config["service"]["port"]}],
        }
        api.create(f"{inside}/services", {"metadata": {"name": "guard"}, "spec": leads_here})
        public = {"metadata": {"name": "web"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}}
        addresses = api.create(f"{inside}/services", public)["spec"]
        prices = {"metadata": {"name": "prices", "labels": {"guarded": "yes"}}, "data": {"currency": "EUR"}}
        api.create(f"{inside}/configmaps", prices)
        api.create(f"{hooks}/validatingwebhookconfigurations", guard(client_config))
        api.delete(inside)

        results = bring_back(kube_cluster, ObjectSelector(namespaces=(namespace,)), pause=let_go, tell=told.append)

        api.delete(f"{hooks}/validatingwebhookconfigurations/guard")
    assert api.get(f"{inside}/configmaps/prices")["data"] == {"currency": "EUR"}
    assert api.get(f"{inside}/services/web")["spec"] == addresses
    assert (outcomes(results)["configmap/prices"], "prices" in asked) == (ObjectOutcome.CREATED, True)
    assert {ObjectOutcome.CREATED, ObjectOutcome.EXISTS} >= set(outcomes(results).values())
    assert "still terminating" in told[0]
    assert any("failed calling webhook" in each for each in told)


def test_a_stopped_restore_goes_on(kube_cluster: KubeApiserver, api: KubernetesApi, tmp_path: Path) -> None:
    """Ctrl-C ends it between two objects; the same command again makes what is missing, and touches nothing else."""
    namespace = kube_cluster.make_namespace("stopped")
    path, words = f"/api/v1/namespaces/{namespace}/configmaps", ["objects", "restore", "--before-deletion", "--yes"]
    for name, finalizers in (("held", ["shop.example/audit"]), ("one", []), ("other", [])):
        api.create(path, {"metadata": {"name": name, "finalizers": finalizers}})
        api.delete(f"{path}/{name}")
    environment = {**os.environ, **command_for(kube_cluster, tmp_path).environment, "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-m", "etcd_dr.cli", *words, "-n", namespace]

    with subprocess.Popen(command, env=environment, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as restore:
        waits = next(line for line in restore.stderr if "waiting" in line)
        restore.send_signal(signal.SIGINT)
        said = restore.stderr.read()
    made = [api.get(f"{path}/{name}") for name in ("one", "other")]
    api.merge(f"{path}/held", {"metadata": {"finalizers": None}})
    again = bring_back(kube_cluster, ObjectSelector(namespaces=(namespace,)))

    assert (restore.returncode, "shop.example/audit" in waits) == (130, True), said
    assert outcomes(again) == {"configmap/held": ObjectOutcome.CREATED}
    assert [api.get(f"{path}/{name}") for name in ("one", "other")] == made


def test_what_the_server_refuses_is_known_by_its_words(kube_cluster: KubeApiserver, api: KubernetesApi) -> None:
    """Addresses, of which it speaks before a name that is taken, and a class that its admission has not heard of."""
    namespace = kube_cluster.make_namespace("refused")
    services = f"/api/v1/namespaces/{namespace}/services"
    wait_while(lambda: None if takes_pods(api.get, namespace, release=kube_cluster.release) else "no token yet")

    def create(what: str, spec: KubernetesObject, *, takes_new_addresses: bool = False) -> ObjectRestoreResult:
        said = document(what, namespace=namespace, uid=str(uuid4()), spec=spec)
        found = read(entry(what, namespace=namespace)[0], json.dumps(said).encode())
        planned = PlannedObject(found, ObjectAction.CREATE, allows_new_addresses=takes_new_addresses)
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
        refused = create(f"Service/{name}", spec)
        assert (refused.outcome, refused.required_approval, name in str(api.get(services))) == (
            "failed",
            RestoreApproval.NEW_ADDRESSES,
            False,
        )
        assert create(f"Service/{name}", spec, takes_new_addresses=True).outcome is ObjectOutcome.CREATED

    own = {"clusterIP": first["spec"]["clusterIP"], "ports": [{"port": 80}]}
    there = create("Service/first", own, takes_new_addresses=True)
    pod = create("Pod", {"containers": [{"name": "web", "image": "web"}], "priorityClassName": "nowhere"})
    assert (there.outcome, there.uid) == (ObjectOutcome.EXISTS, first["metadata"]["uid"])
    assert (pod.outcome, "no PriorityClass with name nowhere was found" in pod.detail) == (ObjectOutcome.FAILED, True)


def test_namespace_names_the_dead_api_and_finalizer_that_hold_it(
    kube_cluster: KubeApiserver, api: KubernetesApi
) -> None:
    """By the conditions that the namespace controller writes."""
    name, namespaces = kube_cluster.make_namespace("held"), KubernetesObjects(api).resources().for_kind("", "Namespace")
    services, place = "/apis/apiregistration.k8s.io/v1/apiservices", f"/api/v1/namespaces/{name}"
    dead: KubernetesObject = {
        "group": "metrics.k8s.io",
        "version": "v1beta1",
        "groupPriorityMinimum": 1,
        "versionPriority": 1,
    }
    dead |= {"insecureSkipTLSVerify": True, "service": {"name": "gone", "namespace": "kube-system"}}
    api.create(services, {"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": dead})
    try:
        api.create(f"{place}/configmaps", {"metadata": {"name": "a", "finalizers": ["shop.example/audit"]}})
        api.delete(place)
        wait_while(
            lambda: (
                None if "shop.example/audit" in diagnose_stuck_deletion(api.get(place), namespaces).cause else "not yet"
            )
        )

        way_on = diagnose_stuck_deletion(api.get(place), namespaces).next_step
        assert "kubectl delete apiservice v1beta1.metrics.k8s.io" in way_on
        assert f"kubectl get configmaps -n {name}" in way_on
    finally:
        api.delete(f"{services}/v1beta1.metrics.k8s.io")
        api.merge(f"{place}/configmaps/a", {"metadata": {"finalizers": None}})
