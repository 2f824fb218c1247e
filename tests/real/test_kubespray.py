"""Backups and recoveries on real nodes with Kubespray's layout."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from real.kubeadm.kubespray import CERTIFICATES, ETCD_CERTIFICATES, SCHEDULER_CONFIG, SECRETS_ENCRYPTION, KubespraySite
from real.kubeadm.reprovisioning import run_as_admin, succeed, task_commands
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.user import User

pytestmark = [pytest.mark.suite("kubespray"), pytest.mark.timeout(2400)]

REPROVISION_FILES = {
    f"{CERTIFICATES}/ca.key",
    f"{ETCD_CERTIFICATES}/ca-key.pem",
    SCHEDULER_CONFIG,
    SECRETS_ENCRYPTION,
    "/etc/etcd.env",
    "/etc/kubernetes/kubelet-config.yaml",
    "/etc/kubernetes/kubelet.env",
    "/etc/systemd/system/etcd.service",
    "/var/lib/kubelet/kubeadm-flags.env",
}


def assert_newest_snapshot_has_all_files(user: User, paths: set[str] = REPROVISION_FILES) -> None:
    output = user.succeed(f"{CREDENTIALS}\netcd-dr snapshot show latest {STORE_FLAG} -o json").stdout
    control_plane_files = json.loads(output)["manifest"]["companions"]
    assert {f"/{file['name'].partition('/')[2]}" for file in control_plane_files["files"]} >= paths
    assert not control_plane_files.get("missing")


def test_restores_and_reprovisions_a_cluster_that_was_installed_by_the_readme(
    make_site: Callable[..., KubespraySite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(KubespraySite, 1)
    [node] = site.machines
    site.install_by_the_readme(stock_program("helm"))
    user = site.move_to_workstation()
    assert_newest_snapshot_has_all_files(user)
    old_api_server = node.run("pgrep", "-x", "kube-apiserver")
    site.kubectl("delete", "secret", "password")

    # etcd stays healthy until the restore, so no liveness probe restarts the API server.
    result = user.run_in_terminal(f"{CREDENTIALS}\netcd-dr restore {STORE_FLAG} --identity etcd-dr.key --roll-back")

    assert result.status == 0, result.output
    assert node.run("pgrep", "-x", "kube-apiserver") != old_api_server
    site.assert_has_old_data()
    site.assert_works()

    output = succeed(user, f"restore {site.replace_machines(['cp1'], {'new1': 7})}")

    assert "API endpoint changes from 10.0.0.1:6443 to 10.0.0.7:6443" in output
    assert "is recovered and verified, but 1 worker has not reported" in output
    site.update_worker_proxy()
    run_as_admin(site, task_commands(user, "restore the webhooks"))
    site.assert_same_cluster({"new1": "cp1"})
    site.kubectl("-n", "kube-system", "rollout", "status", "deployment/etcd-dr")
    site.kubectl("-n", "kube-system", "exec", "deployment/etcd-dr", "--", "etcd-dr", "snapshot", "save")
    assert_newest_snapshot_has_all_files(
        user, {path for path in REPROVISION_FILES if "/kubernetes/kubelet" not in path}
    )


def test_a_manual_snapshot_includes_the_files_on_a_node_and_over_ssh(make_site: Callable[..., KubespraySite]) -> None:
    site = make_site(KubespraySite, 3)

    user = site.save_snapshot()
    assert_newest_snapshot_has_all_files(user)

    flags = f"--ssh-node {site.machines[1].address} --recipient $(etcd-dr config keygen --show-public-key etcd-dr.key)"
    user.succeed(f"{CREDENTIALS}\netcd-dr snapshot save {STORE_FLAG} {flags}")
    assert_newest_snapshot_has_all_files(user)
    site.assert_works()
