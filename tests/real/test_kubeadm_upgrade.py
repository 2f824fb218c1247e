"""The `upgrade` commands before and after kubeadm upgrades etcd on a real node."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from real.kubeadm.protected import ProtectedCluster
from real.peers.local_cluster import EtcdBinaries
from real.upgrade_cluster import require_etcd
from tools.container_image import pack_programs
from tools.node_disk import REGISTRY

pytestmark = [pytest.mark.suite("kubeadm-versions"), pytest.mark.timeout(1800)]


def test_kubeadm_upgrade_matches_the_check_and_leaves_rollback_paths(
    protected_cluster: Callable[..., ProtectedCluster], kube_etcd: EtcdBinaries
) -> None:
    new = require_etcd("3.6")
    protected = protected_cluster(1, cron="@yearly")
    cluster = protected.cluster

    before = run_upgrade_command(protected, "check", "--to", "3.6", "--pin-snapshot")

    assert before["not_looked_at"] == []
    # A single node has no fault tolerance, and etcd's upgrade guide requires 3.5.32 or later before 3.6.
    expected = ["upgrade.cluster_unwell"] + (["upgrade.patch"] if kube_etcd.release < (3, 5, 32) else [])
    assert [finding["code"] for finding in before["findings"]] == expected
    assert before["members"][0]["program"].startswith(f"{REGISTRY}/etcd:3.5")

    upgrade_etcd(protected, new)
    cluster.wait_until_pods_run()
    after = run_upgrade_command(protected, "status")
    rollback = run_upgrade_command(protected, "back")

    assert after["members"] == [
        {"member": "cp1", "version": str(new.version), "cluster_version": "3.6", "storage_version": "3.6"}
    ]
    assert after["kept_snapshot"]["id"] == before["way_back"]["snapshot"]
    assert [path["name"] for path in rollback["ways"] if path["is_open"]] == ["downgrade", "snapshot"]
    assert before["members"][0]["program"] in json.dumps(rollback["ways"]), "the rollback must specify the old image"


def run_upgrade_command(protected: ProtectedCluster, *args: str) -> dict[str, Any]:
    result = protected.run("upgrade", *args, "-o", "json")
    assert result.stdout, result.stderr
    return json.loads(result.stdout)


def upgrade_etcd(protected: ProtectedCluster, new: EtcdBinaries) -> None:
    """Set etcd's image tag in kubeadm's configuration, and apply it.

    `upgrade check` recommends this for a patch release that Kubernetes skips.
    """
    cluster = protected.cluster
    programs = [path for path in (new.etcd, new.etcdctl, new.etcdutl) if path is not None]
    archive = cluster.network.directory / "new.tar"
    cluster.import_image("cp1", pack_programs(archive, name=f"{REGISTRY}/etcd:{new.version}", programs=programs))
    settings = cluster.get_json("configmap", "kubeadm-config", "-n", "kube-system")
    text: str = settings["data"]["ClusterConfiguration"]
    settings["data"]["ClusterConfiguration"] = re.sub(r"imageTag: 3\.5\.\S+", f"imageTag: {new.version}", text)
    cluster.kubectl("replace", "-f", "-", stdin=json.dumps(settings))
    [kubernetes] = re.findall(r"^kubernetesVersion: (\S+)$", text, re.MULTILINE)
    same_release = ("--force", "--ignore-preflight-errors=all", "--skip-phases=addon")
    cluster.machines["cp1"].run("kubeadm", "upgrade", "apply", kubernetes, "--yes", *same_release, seconds=900)
