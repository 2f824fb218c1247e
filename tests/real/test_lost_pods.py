"""The release of a lost machine's pods, with real controllers. The tests act as the scheduler and the kubelets."""

from __future__ import annotations

import uuid
from datetime import UTC, datetime

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.kubernetes.workloads import KubeWorkloadApi
from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL, UNREACHABLE_TAINT, MachineName
from etcd_dr.domain.recovery.reporting.pod_release import LostNode
from etcd_dr.workflows.recovery.applications.check import Waiting
from etcd_dr.workflows.recovery.applications.lost_pods import LostPods, Timer
from fakes.polling import eventually
from real.lost_objects import open_admin_api

pytestmark = pytest.mark.suite("kubernetes")

LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
ATTACHMENTS = "/apis/storage.k8s.io/v1/volumeattachments"


class Site:
    """A control-plane Node with a Deployment's pod, a StatefulSet's pod with an attached volume, and a bare pod."""

    def __init__(self, api):
        self.api = api
        self.node = self.namespace = f"lost-{uuid.uuid4().hex[:8]}"
        self.pods = f"/api/v1/namespaces/{self.namespace}/pods"
        self.on_pause = lambda: None
        api.create("/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        metadata = {
            "name": self.node,
            "labels": {CONTROL_PLANE_LABEL: "", "example.com/rack": "7"},
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"},
        }
        api.create("/api/v1/nodes", {"metadata": metadata})
        self.set_node_status(conditions=[{"type": "Ready", "status": "True"}])
        api.create(LEASES, {"metadata": {"name": self.node}})
        self._create_volume()
        container = {"containers": [{"name": "app", "image": "app"}]}
        self._create_workload("deployments", "web", container)
        claim = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
        mounts = {
            "containers": [{"name": "app", "image": "app", "volumeMounts": [{"name": "data", "mountPath": "/d"}]}]
        }
        self._create_workload("statefulsets", "db", claim | mounts, serviceName="db")
        for pod in eventually(self.list_pods, lambda pods: len(pods) == 2):
            self.schedule(pod["metadata"]["name"])
        api.create(self.pods, {"metadata": {"name": "bare"}, "spec": container | {"nodeName": self.node}})
        [attachment] = eventually(self.attachments, bool)
        api.merge(f"{ATTACHMENTS}/{attachment['metadata']['name']}/status", {"status": {"attached": True}})
        status = eventually(lambda: self.read_node()["status"], lambda status: "volumesAttached" in status)
        self.set_node_status(volumesInUse=[volume["name"] for volume in status["volumesAttached"]])

    def _create_volume(self):
        size = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        volume = {"capacity": {"storage": "1Gi"}, "csi": {"driver": "disks.example.com", "volumeHandle": self.node}}
        self.api.create("/api/v1/persistentvolumes", {"metadata": {"name": self.node}, "spec": size | volume})
        claims = f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims"
        request = {"resources": {"requests": {"storage": "1Gi"}}, "volumeName": self.node}
        self.api.create(claims, {"metadata": {"name": "data"}, "spec": size | request})
        eventually(lambda: self.api.get(f"{claims}/data")["status"]["phase"], lambda phase: phase == "Bound")

    def _create_workload(self, resource, name, pod, **fields):
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        spec = {"selector": {"matchLabels": {"app": name}}, "template": template, **fields}
        self.api.create(
            f"/apis/apps/v1/namespaces/{self.namespace}/{resource}", {"metadata": {"name": name}, "spec": spec}
        )

    def schedule(self, pod):
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod}, "target": {"name": self.node}}
        self.api.create(f"{self.pods}/{pod}/binding", binding)

    def read_node(self):
        return self.api.get(f"/api/v1/nodes/{self.node}")

    def set_node_status(self, **status):
        self.api.merge(f"/api/v1/nodes/{self.node}/status", {"status": status})

    def mark_unreachable(self):
        taints = [{"key": UNREACHABLE_TAINT, "effect": "NoSchedule"}]
        self.api.merge(f"/api/v1/nodes/{self.node}", {"spec": {"taints": taints}})
        self.set_node_status(conditions=[{"type": "Ready", "status": "Unknown"}])

    def renew_lease(self):
        self.api.merge(f"{LEASES}/{self.node}", {"spec": {"renewTime": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%f}Z"}})

    def list_pods(self):
        return self.api.get(self.pods)["items"]

    def apps(self, *, is_on_node):
        """Return the applications that have a pod on the Node, or that have a new pod that waits for another Node."""
        pods = (pod for pod in self.list_pods() if ("nodeName" in pod["spec"]) is is_on_node)
        return {pod["metadata"].get("labels", {}).get("app", "bare") for pod in pods}

    def attachments(self):
        return [item for item in self.api.get(ATTACHMENTS)["items"] if item["spec"]["nodeName"] == self.node]

    def release(self, *, is_powered_off):
        environment = FakeEnvironment()

        def pause(seconds):
            environment.clock.advance(seconds)
            self.on_pause()

        pods = LostPods(KubeWorkloadApi(self.api), Timer(Waiting(environment.context, pause), 120))
        return pods.release([MachineName(name=self.node, addresses=())], powered_off=[self.node] * is_powered_off)


@pytest.fixture
def site(kube_cluster):
    with open_admin_api(kube_cluster) as api:
        yield Site(api)


def test_pods_and_volumes_of_a_machine_that_is_powered_off_move_and_its_node_stays_usable(site):
    site.mark_unreachable()
    before = site.read_node()

    release = site.release(is_powered_off=True)

    assert release.nodes == (LostNode(name=site.node, released_pods=2),)
    eventually(lambda: site.apps(is_on_node=False), lambda apps: apps == {"web", "db"})
    eventually(site.attachments, lambda attachments: not attachments)  # Otherwise, this takes six minutes.
    assert site.apps(is_on_node=True) == {"bare"}
    after = site.read_node()
    assert (after["spec"], after["metadata"]["labels"]) == (before["spec"], before["metadata"]["labels"])


def test_pod_with_a_volume_stays_without_the_confirmation(site):
    site.mark_unreachable()

    release = site.release(is_powered_off=False)

    assert release.nodes == (LostNode(name=site.node, released_pods=1, held_pods=1),)
    eventually(lambda: site.apps(is_on_node=False), lambda apps: apps == {"web"})
    assert "deletionTimestamp" not in site.api.get(f"{site.pods}/db-0")["metadata"]
    assert site.read_node()["status"]["volumesInUse"]


def test_nothing_is_released_if_the_kubelet_reports(site):
    site.on_pause = site.renew_lease

    release = site.release(is_powered_off=True)

    assert release.nodes == (LostNode(name=site.node, is_reporting=True),)
    assert not any("deletionTimestamp" in pod["metadata"] for pod in site.list_pods())
    assert site.read_node()["status"]["volumesInUse"]
