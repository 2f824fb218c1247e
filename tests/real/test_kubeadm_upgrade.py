"""kubeadm upgrades the etcd of a real node, as the check foretold, and the way back is there."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from real.kubeadm.protected import ProtectedCluster
from real.peers.local_cluster import EtcdBinaries
from real.upgrade_rig import etcd
from tools.container_image import pack_programs
from tools.node_disk import REGISTRY

pytestmark = [pytest.mark.matrix, pytest.mark.timeout(1800)]


def test_kubeadm_upgrades_etcd_as_the_check_foretold(
    protected_cluster: Callable[..., ProtectedCluster], kube_etcd: EtcdBinaries
) -> None:
    """Everything that a start of the next release goes by is seen on the node; then `kubeadm upgrade apply` brings that release."""
    new = etcd("3.6")
    protected = protected_cluster(1, cron="@yearly")
    cluster = protected.cluster

    before = answer(protected, "check", "--to", "3.6", "--keep")

    assert before["not_looked_at"] == []
    # A single node has no fault tolerance, and etcd's upgrade guide requires 3.5.32 or later before 3.6.
    expected = ["upgrade.cluster_unwell"] + (["upgrade.patch"] if kube_etcd.release < (3, 5, 32) else [])
    assert [each["code"] for each in before["findings"]] == expected
    assert before["members"][0]["program"].startswith(f"{REGISTRY}/etcd:3.5")

    upgrade_etcd(protected, new)
    cluster.wait_until_it_works()
    after, back = answer(protected, "status"), answer(protected, "back")

    assert after["members"] == [
        {"member": "cp1", "version": str(new.version), "cluster_version": "3.6", "storage_version": "3.6"}
    ]
    assert after["kept_snapshot"]["id"] == before["way_back"]["snapshot"]
    assert [way["name"] for way in back["ways"] if way["is_open"]] == ["downgrade", "snapshot"]
    assert before["members"][0]["program"] in json.dumps(back["ways"]), "the image to go back to is named"


def answer(protected: ProtectedCluster, *words: str) -> dict[str, Any]:
    done = protected.run("upgrade", *words, "-o", "json")
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def upgrade_etcd(protected: ProtectedCluster, new: EtcdBinaries) -> None:
    """Let kubeadm bring the etcd that its configuration names, as the check advises for a patch that Kubernetes skips."""
    cluster = protected.cluster
    programs = [path for path in (new.etcd, new.etcdctl, new.etcdutl) if path is not None]
    archive = cluster.network.directory / "new.tar"
    cluster.import_image("cp1", pack_programs(archive, name=f"{REGISTRY}/etcd:{new.version}", programs=programs))
    settings = cluster.ask("configmap", "kubeadm-config", "-n", "kube-system")
    text: str = settings["data"]["ClusterConfiguration"]
    settings["data"]["ClusterConfiguration"] = re.sub(r"imageTag: 3\.5\.\S+", f"imageTag: {new.version}", text)
    cluster.kubectl("replace", "-f", "-", said=json.dumps(settings))
    [kubernetes] = re.findall(r"^kubernetesVersion: (\S+)$", text, re.MULTILINE)
    same_release = ("--force", "--ignore-preflight-errors=all", "--skip-phases=addon")
    cluster.machines["cp1"].run("kubeadm", "upgrade", "apply", kubernetes, "--yes", *same_release, seconds=900)
