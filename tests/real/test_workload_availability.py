"""The check of the workloads after a recovery, on a real API server. The tests write the statuses themselves."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial

import pexpect
import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.kubernetes.workloads import KubeWorkloadApi
from etcd_dr.domain.operator.recovery_requests import summarize_report
from etcd_dr.domain.recovery.reporting.report import RecoveryReport
from etcd_dr.domain.workloads.expected import ExpectedWorkload
from etcd_dr.domain.workloads.uptime import MAX_UPTIME_WAIT_SECONDS, MIN_UPTIME_SECONDS
from etcd_dr.wiring.platform import PlatformWiring
from etcd_dr.workflows.recovery.applications import observer as observer_module
from etcd_dr.workflows.recovery.applications.observer import WorkloadObserver
from etcd_dr.workflows.recovery.applications.stranded_pods import StrandedPods
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from real.local_nodes import LocalNodes
from real.lost_objects import open_admin_api
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")

LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
FUTURE = datetime(2999, 1, 1, tzinfo=UTC)
LONG_AGO = datetime(2001, 1, 1, tzinfo=UTC)
UNREACHABLE = "node.kubernetes.io/unreachable"


class Cluster:
    """The objects of one namespace, and Nodes that are deleted with it."""

    def __init__(self, api, namespace):
        self.api = api
        self.namespace = namespace
        self.context = FakeEnvironment().context
        self.listed_pods = 0
        self.revision = 0

    def add_node(self, name, *, ready="True"):
        conditions = [{"type": "Ready", "status": ready}]
        self.api.create("/api/v1/nodes", {"metadata": {"name": name}, "status": {"conditions": conditions}})
        self.api.create(LEASES, {"metadata": {"name": name}})

    def report(self, *nodes, at=None):
        renewed_at = at or datetime.now(UTC)
        for name in nodes:
            self.api.merge(f"{LEASES}/{name}", {"spec": {"renewTime": f"{renewed_at:%Y-%m-%dT%H:%M:%S.%f}Z"}})

    def add_workload(self, name, *nodes, resource="deployments"):
        """Create a workload with a ready pod on each Node."""
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
        spec = {"selector": {"matchExpressions": [{"key": "app", "operator": "In", "values": [name]}]}}
        count = len(nodes)
        status = {"replicas": count, "readyReplicas": count}
        if resource == "daemonsets":
            status = dict.fromkeys(("desiredNumberScheduled", "currentNumberScheduled", "numberReady"), count)
        else:
            spec["replicas"] = count
        path = f"/apis/apps/v1/namespaces/{self.namespace}/{resource}"
        self.api.create(path, {"metadata": {"name": name}, "spec": spec | {"template": template}})
        self.api.merge(f"{path}/{name}/status", {"status": status})
        kind = {"deployments": "ReplicaSet", "daemonsets": "DaemonSet", "statefulsets": "StatefulSet"}[resource]
        owner_name = f"{name}-1" if resource == "deployments" else name
        owner = {"apiVersion": "apps/v1", "kind": kind, "name": owner_name, "uid": name, "controller": True}
        for node in nodes:
            metadata = {"name": f"{name}-{node}", "labels": labels, "ownerReferences": [owner]}
            self.api.create(self.pods, {"metadata": metadata, "spec": template["spec"] | {"nodeName": node}})
            self.set_pod(f"{name}-{node}")

    @property
    def pods(self):
        return f"/api/v1/namespaces/{self.namespace}/pods"

    def set_pod(self, name, *, waiting=None, started_at=LONG_AGO, restarts=0):
        ready = {"type": "Ready", "status": str(waiting is None), "message": str(datetime.now(UTC))}
        state = {"waiting": waiting} if waiting else {"running": {"startedAt": f"{started_at:%Y-%m-%dT%H:%M:%SZ}"}}
        container = {"name": "app", "state": state, "restartCount": restarts}
        if restarts:
            container["lastState"] = {"terminated": {"exitCode": 3}}
        self.api.merge(
            f"{self.pods}/{name}/status", {"status": {"conditions": [ready], "containerStatuses": [container]}}
        )

    def mark_restore(self):
        self.revision = int(self.api.get("/api/v1/nodes")["metadata"]["resourceVersion"])

    def observe(self, *names, resource="deployments", is_synced=False, **fields):
        cluster = self

        class CountingApi(KubeWorkloadApi):
            def list(self, resource, *args, **options):
                for stored in super().list(resource, *args, **options):
                    cluster.listed_pods += resource == "pods"
                    yield stored

        synced_at = self.context.clock.now() if is_synced else FUTURE
        observer = WorkloadObserver(
            CountingApi(self.api), self.context, self.revision, FUTURE, synced_at, has_restarted_kubelets=False
        )
        workload = partial(ExpectedWorkload, resource=resource, namespace=self.namespace, **fields)
        return observer.observe([workload(name=name) for name in names])


@pytest.fixture
def cluster(kube_apiserver, kube_namespace):
    with open_admin_api(kube_apiserver) as api:
        cluster = Cluster(api, kube_namespace)
        cluster.add_node("w1")
        cluster.add_node("w2")
        yield cluster
        api.delete(cluster.pods, grace_seconds=0)
        api.delete("/api/v1/nodes")
        api.delete(LEASES)


def test_restored_status_counts_only_after_the_node_has_reported(cluster):
    cluster.add_workload("web", "w1", "w2")
    cluster.mark_restore()
    cluster.report("w1")

    [before] = cluster.observe("web", is_unchanged=True)
    cluster.report("w2")
    [after] = cluster.observe("web", is_unchanged=True)

    assert (before.state, before.ready, before.required) == ("unknown", 1, 2)
    assert "w2" in before.reason
    assert after.state == "available"


def test_replaced_pod_counts_after_its_kubelet_has_written_it_or_has_had_time(cluster):
    for name in ("confirmed", "unconfirmed"):
        cluster.add_workload(name, "w1")
    cluster.mark_restore()
    cluster.report("w1", "w2")
    cluster.set_pod("confirmed-w1")

    assert [status.state for status in cluster.observe("confirmed", "unconfirmed")] == ["available", "unknown"]
    assert cluster.observe("unconfirmed", is_synced=True)[0].state == "available"


def test_reason_comes_from_the_pod_or_from_a_warning_since_the_restore(cluster):
    def warn(name, message):
        subject = {"kind": "Pod", "name": "db-w1", "namespace": cluster.namespace}
        event = {"involvedObject": subject, "type": "Warning", "reason": "FailedAttachVolume", "message": message}
        cluster.api.create(f"/api/v1/namespaces/{cluster.namespace}/events", {"metadata": {"name": name}, **event})

    for name in ("web", "db"):
        cluster.add_workload(name, "w1")
    warn("z", "restored")
    cluster.mark_restore()
    cluster.report("w1", "w2")
    cluster.set_pod("web-w1", waiting={"reason": "ImagePullBackOff", "message": "not found"})
    cluster.set_pod("db-w1", waiting={"reason": "ContainerCreating"})
    [vague] = cluster.observe("db")
    warn("a", "disk in use")

    web, database, deleted = cluster.observe("web", "db", "deleted")

    assert (web.state, web.reason) == ("unavailable", "ImagePullBackOff: not found")
    assert "describe pods/web-w1" in web.next_step
    assert (vague.reason, database.reason) == ("ContainerCreating", "FailedAttachVolume: disk in use")
    assert (deleted.state, deleted.reason) == ("unavailable", "it no longer exists")


@pytest.mark.parametrize("node_year", [2002, 2500])
def test_container_counts_after_it_has_stayed_up_whatever_the_time_on_its_node(cluster, node_year):
    node_time = datetime(node_year, 1, 1, tzinfo=UTC)
    for name in ("old", "new", "restarted", "crashing"):
        cluster.add_workload(name, "w1")
    cluster.mark_restore()
    cluster.report("w1", "w2", at=node_time)
    cluster.set_pod("old-w1", started_at=node_time - timedelta(seconds=MIN_UPTIME_SECONDS), restarts=7)
    cluster.set_pod("new-w1", started_at=node_time)
    cluster.set_pod("restarted-w1", started_at=node_time, restarts=1)
    cluster.set_pod("crashing-w1", started_at=node_time)
    observer = WorkloadObserver(
        KubeWorkloadApi(cluster.api), cluster.context, cluster.revision, FUTURE, FUTURE, has_restarted_kubelets=False
    )

    def observe():
        return {status.name: status for status in observer.observe(None) if status.namespace == cluster.namespace}

    first = observe()
    cluster.context.clock.advance(MAX_UPTIME_WAIT_SECONDS)
    cluster.set_pod("crashing-w1", started_at=node_time + timedelta(seconds=25), restarts=1)
    second = observe()

    assert {name: (first[name].state, second[name].state) for name in first} == {
        "old": ("available", "available"),
        "new": ("unknown", "available"),
        "restarted": ("unavailable", "available"),
        "crashing": ("unknown", "unavailable"),
    }
    assert "restart 1, after exit code 3" in second["crashing"].reason
    assert "describe pods/crashing-w1" in second["crashing"].next_step


@pytest.mark.parametrize(("name", "is_awaited"), [("broken", False), ("web", True)])
def test_pod_that_was_unready_before_the_recovery_is_not_awaited(cluster, name, is_awaited):
    failure = {"reason": "ImagePullBackOff", "message": "not found"}
    cluster.add_workload("broken", "w1")
    cluster.add_workload("web", "w1")
    cluster.set_pod("broken-w1", waiting=failure)
    cluster.mark_restore()
    cluster.report("w1", "w2")
    cluster.set_pod(f"{name}-w1", waiting=failure)
    api, revision = KubeWorkloadApi(cluster.api), cluster.revision
    observer = WorkloadObserver(
        api, cluster.context, revision, FUTURE, FUTURE, has_restarted_kubelets=False, earlier_revisions=[revision]
    )

    [status] = observer.observe([ExpectedWorkload(resource="deployments", namespace=cluster.namespace, name=name)])

    assert (status.state, observer.is_settled) == ("unavailable", not is_awaited)


def test_workload_that_was_scaled_to_zero_is_not_available(cluster):
    cluster.add_workload("web")

    assert cluster.observe("web")[0].state == "unavailable"


@pytest.mark.parametrize(
    ("resource", "unready_pods", "state"),
    [("daemonsets", 0, "available"), ("statefulsets", 0, "unavailable"), ("statefulsets", 1, "available")],
)
def test_pod_on_a_node_that_is_down_does_not_count_although_it_says_ready(cluster, resource, unready_pods, state):
    cluster.add_node("dead", ready="Unknown")
    cluster.add_workload("app", "w1", "dead", resource=resource)
    cluster.mark_restore()
    cluster.report("w1", "w2")

    [status] = cluster.observe("app", resource=resource, is_unchanged=True, unready_pods=unready_pods)

    assert (status.state, status.ready) == (state, 1)
    assert ("delete node dead" in status.next_step) is (state == "unavailable")


@pytest.mark.parametrize(("silent_count", "unknown_count"), [(1, 1), (3, 9)])
def test_large_cluster_has_only_its_doubtful_pods_listed(cluster, monkeypatch, silent_count, unknown_count):
    monkeypatch.setattr(observer_module, "_MAX_POD_LISTS", 2)
    names = [f"app{number}" for number in range(10)]
    for number in range(silent_count):
        cluster.add_node(f"silent{number}")
    for name in names:
        cluster.add_workload(name, "w1", "silent0" if name == "app1" else "w2")
    cluster.mark_restore()
    cluster.report("w1", "w2")

    states = [status.state for status in cluster.observe(*names, is_unchanged=True)]

    assert (states[1], states.count("unknown")) == ("unknown", unknown_count)
    assert cluster.listed_pods <= 4


@pytest.mark.parametrize(("effect", "evicted"), [("NoSchedule", []), ("NoExecute", ["web-w1"])])
def test_only_deployment_pods_that_kubernetes_would_evict_are_evicted(cluster, effect, evicted):
    cluster.add_workload("web", "w1", "w2")
    cluster.add_workload("tolerant", "w1")
    cluster.add_workload("db", "w1", resource="statefulsets")
    tolerations = cluster.api.get(f"{cluster.pods}/tolerant-w1")["spec"]["tolerations"]
    cluster.api.merge(
        f"{cluster.pods}/tolerant-w1",
        {
            "spec": {
                "tolerations": [*tolerations, {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3600}]
            }
        },
    )
    for node in ("w1", "w2"):
        cluster.api.merge(f"/api/v1/nodes/{node}", {"spec": {"taints": [{"key": UNREACHABLE, "effect": effect}]}})

    StrandedPods(KubeWorkloadApi(cluster.api), ["w1", "deleted"], cluster.context).evict()

    pods = [pod["metadata"] for pod in cluster.api.get(cluster.pods)["items"]]
    assert [pod["name"] for pod in pods if "deletionTimestamp" in pod] == evicted
    assert len(pods) == 4


def test_restore_reports_the_workloads_and_a_later_command_checks_again(
    fresh_kube_apiserver, kube_apiserver, tmp_path, monkeypatch
):
    """The steps form one test, because they share an API server that must be private."""
    server = fresh_kube_apiserver()
    site = LocalNodes(server.etcd, tmp_path)
    recipient = site.cli("config", "keygen", "--to", tmp_path / "key").out.strip()
    site.document["encryption"] = {"recipients": [recipient], "identity_files": [str(tmp_path / "key")]}
    site.write()
    monkeypatch.setenv("KUBECONFIG", str(server.admin_kubeconfig))
    with open_admin_api(server) as api:
        cluster = Cluster(api, "default")
        cluster.add_node("w1")
        cluster.add_workload("payroll", "w1")
        snapshot = re.search(r"\d{8}T\d{6}Z-[0-9a-f]+", site.cli("snapshot", "save").out)[0]

        # Ctrl-C skips only the wait.
        with site.spawn("restore", snapshot, "--allow-data-loss", "--yes") as terminal:
            terminal.expect("Waiting for the workloads")
            terminal.sendintr()
            terminal.expect(pexpect.EOF)
            screen = " ".join(terminal.before.split())
        assert terminal.exitstatus == 0
        assert "skipped" in screen
        assert "Encrypted copies" in screen

        # The wait is bounded, and the result is everywhere except in the store.
        monkeypatch.setattr(
            PlatformWiring, "recovery_limits", lambda *_: replace(RecoveryLimits(), workloads_deadline=0)
        )
        site.cli.environment["KUBECONFIG"] = str(server.admin_kubeconfig)
        result = site.cli("restore", snapshot, "--allow-data-loss", "--yes", "-o", "json")
        assert result.status == 0, result.err
        recovery_id = result.document["recovery_id"]
        report = RecoveryReport.model_validate_json(json.dumps(result.document["report"]))
        assert (report.availability.available, report.availability.expected) == (0, 1)
        assert "deployments/payroll" in summarize_report(report, (), is_finished=True).unavailable_workloads[0]
        [local], [stored] = ((tmp_path / root).rglob(f"{recovery_id}/**/report.md") for root in ("state", "store"))
        assert "| deployments/payroll | default | unknown |" in local.read_text()
        assert "0 of 1 is available" in stored.read_text()
        records = (path for path in (tmp_path / "store").rglob("*") if path.suffix in (".json", ".md"))
        assert not any("payroll" in path.read_text() for path in records)

        server.kill()  # As a recovery does on a platform that knows the API server.
        server.start()
        cluster.report("w1")
        cluster.set_pod("payroll-w1")
        status = site.cli("recover", "status", recovery_id)
        assert status.status == 0
        assert re.search(r"workloads +1 of 1 is available", status.out)

    del site.document["encryption"]["identity_files"]  # Without the key, the expected workloads are unknown.
    site.write()
    elsewhere = site.cli("recover", "status", recovery_id, "--state-dir", tmp_path / "other", "-o", "json").document
    assert (elsewhere["availability"]["available"], bool(elsewhere["availability"]["notes"])) == (1, True)
    assert list(differences(examples()["restore"]["report"]["availability"], elsewhere["availability"])) == []

    site.cli.environment["KUBECONFIG"] = str(kube_apiserver.admin_kubeconfig)
    assert "not checked: no kubeconfig of the restored cluster" in site.cli("recover", "status", recovery_id).out


def test_start_reports_the_workloads_if_the_kubeconfig_leads_to_its_etcd(
    fresh_kube_apiserver, kube_apiserver, tmp_path, monkeypatch
):
    server = fresh_kube_apiserver()
    site = LocalNodes(server.etcd, tmp_path)
    site.cli.environment["KUBECONFIG"] = str(server.admin_kubeconfig)
    monkeypatch.setattr(PlatformWiring, "recovery_limits", lambda *_: replace(RecoveryLimits(), workloads_deadline=0))
    with open_admin_api(server) as api:
        cluster = Cluster(api, "default")
        for node, workload in (("w1", "payroll"), ("dead", "web")):
            cluster.add_node(node)
            cluster.add_workload(workload, node)
        assert site.cli("snapshot", "save").status == 0
        server.kill()
        for member in server.etcd.members:
            member.stop()

        result = site.cli("restore", "--yes", "-o", "json")

        assert (result.status, result.document["report"]["way"]) == (0, "start"), result.err
        assert "cannot use the Kubernetes API" in result.document["report"]["availability"]["problem"]
        recovery_id = result.document["recovery_id"]
        server.start()
        cluster.report("w1")
        cluster.set_pod("payroll-w1")

    availability = site.cli("recover", "status", recovery_id, "-o", "json").document["availability"]
    states = {workload["name"]: workload["state"] for workload in availability["workloads"]}
    assert states == {"payroll": "available", "web": "unknown"}
    assert re.search(r"workloads +1 of 2 are available", site.cli("recover", "status", recovery_id).out)

    site.cli.environment["KUBECONFIG"] = str(kube_apiserver.admin_kubeconfig)
    assert "not checked: no kubeconfig of the restored cluster" in site.cli("recover", "status", recovery_id).out
