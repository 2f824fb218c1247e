"""The README's path on a production cluster with three control-plane nodes and a worker.

The steps form one test, because each depends on the state that the previous step has left.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from real.forgery import forge_snapshot
from real.kubeadm.applications import Applications
from real.kubeadm.disasters import ALL_CERTIFICATES, expire_files
from real.kubeadm.machines import wait_for
from real.kubeadm.operator_replicas import assert_replicas_are_spread
from real.kubeadm.production import WORKER, ProductionSite
from real.kubeadm.reprovisioning import last_report, recovery_files
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.user import User
from real.peers.local_cluster import EtcdBinaries
from real.readme_sandbox import REPLACE_MACHINES, RESTORE, TEST_RECOVERY

pytestmark = [pytest.mark.suite("cluster"), pytest.mark.timeout(2700)]

ETCD_MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"


def test_backs_up_restores_and_reprovisions_the_cluster(
    make_site: Callable[..., ProductionSite], stock_program: Callable[[str], Path], kube_etcd: EtcdBinaries
) -> None:
    site = make_site(ProductionSite, 3)
    user = site.install_with_frequent_backups(stock_program("helm"))
    check_status_on_a_node(site)
    rehearse_the_recovery(user)

    applications = Applications(site, WORKER, stock_program("busybox"))
    snapshot = applications.save_snapshot_at_a_bad_time(user)
    applications.move_on()
    site.add_worker("worker2", 6)
    revision = site.kubectl("label", "node/worker2", "pool=new", "-o", "jsonpath={.metadata.resourceVersion}")
    site.wait_for_scheduled_snapshot(user, min_revision=int(revision))

    spoil_a_node(site)
    site.destroy_etcd_data()
    restore_in_place(site, user, snapshot)
    assert site.get_json("node/worker2")["metadata"]["labels"]["pool"] == "new"
    applications.wait_for_database(16)
    applications.assert_unharmed()

    # Reprovisioning must select a snapshot from after the restore.
    revision = site.kubectl("create", "configmap", "after-the-restore", "-o", "jsonpath={.metadata.resourceVersion}")
    site.wait_for_scheduled_snapshot(user, min_revision=int(revision))

    site.replace_machines(["cp1", "cp2", "cp3"], {"new1": 7, "new2": 8, "new3": 9})
    # No operator runs now, so the forgery stays the newest snapshot. It lacks the ConfigMap.
    assert_rejected(user, forge_snapshot(site.network, site.store.endpoint, kube_etcd))
    reprovision_on_blank_machines(site, user)

    assert site.get_json("configmap", "after-the-restore")
    applications.assert_unharmed()
    assert_replicas_are_spread(site)
    site.wait_for_scheduled_snapshot(user)


def check_status_on_a_node(site: ProductionSite) -> None:
    """Root has no configuration, store or credentials, so all settings come from the release."""
    root = site.user(site.machines[0], "root")

    def has_current_backups() -> bool:
        result = root.run("etcd-dr status -o json")
        assert "using the settings of the release kube-system/etcd-dr" in result.stderr, result.stdout + result.stderr
        [cluster] = json.loads(result.stdout)["clusters"]
        assert cluster["cluster"] == "prod"
        assert not {"schedule.none", "signature.unchecked"} & {r["code"] for r in cluster["readiness"]["reasons"]}
        return cluster["backups"] == "current"  # A busy machine can delay a snapshot.

    wait_for("current backups", has_current_backups, seconds=180, every=5)


def rehearse_the_recovery(user: User) -> None:
    result = user.run_in_terminal(TEST_RECOVERY)

    assert result.status == 0, result.output
    assert "recoverable now: yes\n" in result.output
    assert result.output.count("survives the loss of all machines: yes") == 3  # the drill, the dry run and readiness


def spoil_a_node(site: ProductionSite) -> None:
    """Leave a node with expired certificates, a stopped kubelet and a second etcd manifest, as a failed repair does."""
    node = site.cluster.machines["cp2"]
    node.run("systemctl", "stop", "kubelet")
    node.run("cp", ETCD_MANIFEST, f"{ETCD_MANIFEST}.bak")
    expire_files(node, *ALL_CERTIFICATES)


def restore_in_place(site: ProductionSite, user: User, snapshot: str) -> None:
    result = user.run_in_terminal(f"{RESTORE.rstrip()} {snapshot}")

    assert result.status == 0, result.output
    assert last_report(user)["way"] == "restore"
    assert "etcd.yaml.bak" not in site.cluster.machines["cp2"].run("ls", "/etc/kubernetes/manifests")
    site.assert_same_cluster({"cp1": "cp1", "cp2": "cp2", "cp3": "cp3"})


def assert_rejected(user: User, snapshot: str) -> None:
    options = f"{STORE_FLAG} --identity etcd-dr.key --to forged.db -o json"
    result = user.run(f"{CREDENTIALS}\netcd-dr snapshot download {snapshot} {options}")

    assert "snapshot.not_vouched" in result.stdout + result.stderr
    assert not (user.home / "forged.db").exists()


def reprovision_on_blank_machines(site: ProductionSite, user: User) -> None:
    result = user.run_in_terminal(f"{CREDENTIALS}\n{REPLACE_MACHINES.replace('--new-node cp', '--new-node new')}")

    assert result.status == 0, result.output
    assert result.prompts == ["addresses", "lost", "condition", "condition", "plan"]
    assert "has no trusted signature" in " ".join(result.output.split())
    assert "pods.policy.example.com (pods in pod-network)" in " ".join(result.output.split())
    # The limit allows for the tasks about pods that are still starting, the change log and the forged snapshot.
    assert sum(not line.startswith("still waiting") for line in result.output.splitlines()) <= 81, result.output
    assert last_report(user)["kubernetes"]["pod_ran_on"] == "new1"
    site.assert_same_cluster({"new1": "cp1", "new2": "cp2", "new3": "cp3"})
    key = (site.machines[0].disk / "etc/kubernetes/pki/ca.key").read_bytes().splitlines()[1]
    for text in (result.output.encode(), *(path.read_bytes() for path in recovery_files(user))):
        assert key not in text
        assert b"PRIVATE KEY" not in text
