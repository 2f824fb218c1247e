"""The advice of `etcd-dr status` for StatefulSets and deleted objects clears its findings on a real API server.

No kubelet runs the pods. test_pods.py follows the advice that needs running members.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from builders.command_line import CommandLine
from fakes.polling import eventually
from real.lost_objects import kube_command_line
from real.peers.kube_apiserver import KubeApiserver
from real.programs import run_checked
from real.status_advice import StatusReader

pytestmark = pytest.mark.suite("kubernetes")

STORAGE = {"storage": "1Gi"}


class Namespace:
    """A new namespace, and a command line whose shell has kubectl."""

    def __init__(self, server: KubeApiserver, kubectl: Path, directory: Path) -> None:
        self.name = server.make_namespace(f"advice-{uuid4().hex[:8]}")
        self._kubectl = (str(kubectl), f"--kubeconfig={server.admin_kubeconfig}", "-n", self.name)
        environment = {"KUBECONFIG": str(server.admin_kubeconfig), "PATH": f"{kubectl.parent}:{os.environ['PATH']}"}
        self.cli = CommandLine(directory, environment | {"HOME": str(directory)})

    def kubectl(self, *arguments: str, stdin: str | None = None) -> str:
        return run_checked(*self._kubectl, *arguments, input=stdin, timeout=120)

    def create(self, *documents: dict[str, Any]) -> None:
        self.kubectl("create", "--validate=false", "-f", "-", stdin="\n".join(map(json.dumps, documents)))

    def uids(self, kinds: str) -> list[str]:
        return self.kubectl("get", kinds, "-o", "jsonpath={.items[*].metadata.uid}").split()


@pytest.fixture
def namespace(kube_cluster: KubeApiserver, stock_program: Callable[[str], Path], tmp_path: Path) -> Namespace:
    return Namespace(kube_cluster, stock_program("kubectl"), tmp_path)


def install_etcd(namespace: Namespace, container: dict[str, Any], **settings: object) -> StatusReader:
    """Create a StatefulSet, and wait until its first pod exists and has a volume with the reclaim policy Delete."""
    labels = {"app": "etcd"}
    storage = {"accessModes": ["ReadWriteOnce"], "storageClassName": namespace.name}
    volume = {
        "capacity": STORAGE,
        "hostPath": {"path": "/volumes/etcd"},
        "persistentVolumeReclaimPolicy": "Delete",
        "claimRef": {"namespace": namespace.name, "name": "data-etcd-0"},
    }
    etcd = {
        "name": "etcd",
        "image": "etcd:3.5.30",
        "command": ["etcd", "--data-dir=/data", "--advertise-client-urls=http://127.0.0.1:1"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    claim = {"metadata": {"name": "data"}, "spec": storage | {"resources": {"requests": STORAGE}}}
    spec = {
        "serviceName": "etcd",
        "replicas": 3,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [etcd | container]}},
        "volumeClaimTemplates": [claim],
    }
    namespace.create(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": namespace.name},
            "spec": storage | volume,
        },
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "etcd"}, "spec": spec | settings},
    )
    eventually(lambda: namespace.uids("pods") and "Bound" in namespace.kubectl("get", "pvc"))
    cli = namespace.cli
    flags = ("--statefulset", f"{namespace.name}/etcd", "--pods-kubeconfig", cli.environment["KUBECONFIG"])
    return StatusReader(cli, *flags, "--store", cli.store)


def test_unsafe_volume_settings_are_fixed_without_replacing_a_pod(namespace: Namespace) -> None:
    user = install_etcd(namespace, {}, persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"})
    before = namespace.uids("pods,pvc")

    user.resolve("statefulset.reclaim_delete")
    user.resolve("statefulset.deletes_claims")

    assert namespace.uids("pods,pvc") == before


def test_recreated_statefulset_keeps_its_pvcs_and_creates_the_missing_pods(namespace: Namespace) -> None:
    probe = {"readinessProbe": {"httpGet": {"path": "/readyz", "port": 8080}}}
    user = install_etcd(namespace, probe, persistentVolumeClaimRetentionPolicy={"whenDeleted": "Delete"})
    before = namespace.uids("pods,pvc")
    user.paste(*user.commands("pod.missing"))
    user.paste(*user.commands("pod.pending"))

    user.resolve("statefulset.ordered_probe")

    user.assert_cleared("pod.missing", "statefulset.missing", "statefulset.claim_deleted")
    assert set(before) < set(namespace.uids("pods,pvc"))


def test_bitnami_disaster_recovery_is_disabled(namespace: Namespace) -> None:
    user = install_etcd(namespace, {"env": [{"name": "ETCD_DISASTER_RECOVERY", "value": "yes"}]})

    for command in user.commands("statefulset.disaster_recovery"):
        user.paste(command)
        user.assert_cleared("statefulset.disaster_recovery")


def test_blocked_pods_are_unblocked(namespace: Namespace) -> None:
    user = install_etcd(namespace, {})
    blocked = user.cli("recover", "block-pods", *user.flags)
    assert blocked.status == 0, blocked.err
    namespace.kubectl("delete", "pod", "etcd-0")
    assert user.commands("pod.gated")

    _, unblock = user.commands("statefulset.held")
    user.paste(f"{unblock} --yes")

    user.assert_cleared("statefulset.held", "pod.gated")


def test_missing_permissions_are_granted(namespace: Namespace, kube_cluster: KubeApiserver) -> None:
    flags = install_etcd(namespace, {}).flags
    kubeconfig = kube_cluster.service_account_kubeconfig(namespace.name, "default")
    user = StatusReader(namespace.cli, *flags, "--pods-kubeconfig", kubeconfig)
    account = f"--serviceaccount={namespace.name}:default"

    assert user.paste(*user.commands("access.local_fault"))
    namespace.kubectl("create", "rolebinding", "view", "--clusterrole=view", account)
    assert "data-etcd-0" in user.paste(*user.commands("statefulset.unread"))
    namespace.kubectl("create", "clusterrole", namespace.name, "--verb=list", "--resource=persistentvolumes")
    namespace.kubectl("create", "clusterrolebinding", namespace.name, f"--clusterrole={namespace.name}", account)

    user.assert_cleared("statefulset.unread")


def test_pod_on_a_powered_off_node_is_replaced(namespace: Namespace) -> None:
    user = install_etcd(namespace, {})
    pod = f"/api/v1/namespaces/{namespace.name}/pods/etcd-0"
    namespace.create(
        {"apiVersion": "v1", "kind": "Node", "metadata": {"name": namespace.name}},
        {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "etcd-0"}, "target": {"name": namespace.name}},
    )
    conditions = [{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]
    silent = json.loads(namespace.kubectl("get", "--raw", pod))
    silent["status"]["conditions"] = conditions
    namespace.kubectl("replace", "--raw", f"{pod}/status", "-f", "-", stdin=json.dumps(silent))

    assert "etcd-0" in user.paste(*user.commands("pod.node_silent"))
    namespace.kubectl("delete", "pod/etcd-0", f"node/{namespace.name}", "--force")

    user.assert_cleared("pod.node_silent")


def test_deleted_objects_are_restored(
    fresh_kube_cluster: Callable[..., KubeApiserver], stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    server = fresh_kube_cluster()
    namespace = Namespace(server, stock_program("kubectl"), tmp_path)
    cli = kube_command_line(server, tmp_path)
    key = tmp_path / "etcd-dr.key"
    recipient = cli("config", "keygen", "--to", key).out.strip()
    save = ("snapshot", "save", "--store", cli.store, "--recipient", recipient)
    user = StatusReader(cli, "--store", cli.store, "--identity", key)
    namespace.create(*({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"s{n}"}} for n in range(600)))
    cli(*save)
    namespace.kubectl("delete", "--raw", f"/api/v1/namespaces/{namespace.name}/secrets")
    cli(*save)

    pin, list_deleted, save_again = user.commands("data.mass_deletion")
    user.paste(pin)
    listing = user.paste(list_deleted).replace("\\\n", "")
    [restore] = re.findall(r"etcd-dr objects restore .*", listing)
    user.paste(f"{restore.replace('--dry-run', '')} --yes")
    user.paste(save_again.replace("PUBLIC-KEY", recipient))

    user.assert_cleared("data.mass_deletion")
    assert len(namespace.uids("secrets")) == 600
