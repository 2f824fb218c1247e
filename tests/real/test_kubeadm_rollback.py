"""One command undoes a real `kubeadm upgrade`."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.restore_output import assert_concise
from etcd_dr.hints import hint_commands
from real.kubeadm.machines import wait_for
from real.kubeadm.production import WORKER
from real.kubeadm.reprovisioning import KILLED, fail, last_report, run, run_until_killed, succeed
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.upgrades import UpgradeSite
from real.kubeadm.user import User
from real.status_advice import advice_by_code
from tools.node_disk import REGISTRY

pytestmark = [pytest.mark.suite("rollback"), pytest.mark.timeout(2300)]

NEW_STEPS = ("stage-manifests", "switch-manifests", "verify-versions")
ALL_NODES = ("cp1", "cp2", "cp3", WORKER)


def read_json(user: User, command: str) -> dict:
    return json.loads(user.run(f"{CREDENTIALS}\netcd-dr {command} {STORE_FLAG} -o json").stdout)


def newest_snapshot(user: User) -> dict:
    return read_json(user, "snapshot list")["snapshots"][0]


def rollback_to_newest_snapshot(user: User) -> str:
    return f"restore {newest_snapshot(user)['id']} --allow-data-loss --match-snapshot-version"


def commands_of(manifests: dict[str, dict]) -> dict[str, list[str] | None]:
    return {name: pod["spec"]["containers"][0].get("command") for name, pod in manifests.items()}


def versions_kept_for_a_rollback(site: UpgradeSite) -> list[list[str]]:
    """Save a snapshot in the operator's pod, and return the versions of the snapshots that the upgrade rule keeps."""
    snapshot = ("-n", "kube-system", "exec", "deployment/etcd-dr", "--", "etcd-dr", "snapshot")
    site.kubectl(*snapshot, "save")
    return [
        decision["snapshot"]["kubernetes_versions"]
        for decision in json.loads(site.kubectl(*snapshot, "prune", "--dry-run", "-o", "json"))["decisions"]
        if any(reason["code"] == "safety.before_upgrade" for reason in decision["reasons"])
    ]


def test_offers_to_undo_the_upgrade_of_a_single_node(make_site: Callable[..., UpgradeSite]) -> None:
    site = make_site(UpgradeSite, 1)
    user = site.save_snapshot()
    snapshot = newest_snapshot(user)
    manifests = site.manifests()
    site.upgrade("cp1", WORKER)
    site.assert_runs(site.new)

    rollback = f"restore {snapshot['id']} --allow-data-loss --match-snapshot-version --yes --ssh-node {site.machines[0].address}"
    for name, newer in (("cp1", "cp1, worker"), (WORKER, "worker")):
        assert f"does not support: {site.new.version[1:]} ({newer})" in " ".join(fail(user, rollback).split())
        site.downgrade_packages(site.cluster.machines[name])
    result = run(user, f"restore {snapshot['id']} --allow-data-loss")

    assert result.status == 0, result.output
    assert result.prompts == ["addresses", "condition", "plan"]
    assert_concise(result.output)
    assert snapshot["kubernetes_versions"] == [site.old.version[1:]]
    assert last_report(user)["kubernetes"]["version"] == f"{site.old.version[1:]} (cp1)"
    assert site.manifests() == manifests
    site.assert_runs(site.old)
    site.assert_has_old_data()
    assert read_json(user, "readiness")["rebuild"]["answer"] == "yes"


@pytest.mark.suite("rollback-three-nodes")
@pytest.mark.timeout(4800)
def test_undoes_a_complete_and_a_partial_upgrade_of_three_nodes(
    make_site: Callable[..., UpgradeSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(UpgradeSite, 3)
    site.install_by_the_readme(stock_program("helm"))
    user = site.move_to_workstation()
    rollback = rollback_to_newest_snapshot(user)
    manifests = site.manifests()

    site.upgrade(*ALL_NODES)
    site.assert_runs(site.new)
    assert [site.old.version[1:]] in versions_kept_for_a_rollback(site)

    for name in ALL_NODES:
        site.downgrade_packages(site.cluster.machines[name])

    # The operator has stored the manifests of one node. Without kubeadm's backups, two nodes need their mirror pods.
    for machine in site.machines:
        machine.run("rm", "-r", "/etc/kubernetes/tmp")
    assert "mirror pods" in succeed(user, rollback)
    assert commands_of(site.manifests()) == commands_of(manifests)
    site.assert_runs(site.old)

    site.upgrade("cp1", kubelets=False)
    succeed(user, rollback)
    assert commands_of(site.manifests()) == commands_of(manifests)
    site.assert_runs(site.old)
    after_rollback = last_report(user)["snapshot"]["snapshot_id"]

    site.upgrade(*ALL_NODES)
    site.assert_runs(site.new)

    site.downgrade_packages(site.cluster.machines[WORKER])
    new_nodes = site.replace_machines(["cp1", "cp2", "cp3"], {"cp1": 7, "cp2": 8, "cp3": 9})
    succeed(user, f"restore {after_rollback} {new_nodes}")
    site.assert_same_cluster({"cp1": "cp1", "cp2": "cp2", "cp3": "cp3"})
    site.assert_runs(site.old)


@pytest.mark.timeout(4800)
def test_rollback_that_is_killed_at_each_new_step_aborts_or_resumes(make_site: Callable[..., UpgradeSite]) -> None:
    site = make_site(UpgradeSite, 3)
    user = site.save_snapshot()
    rollback = rollback_to_newest_snapshot(user)
    original = site.manifests()
    site.upgrade(*ALL_NODES, kubelets=False)
    site.kubectl("create", "configmap", "after-the-upgrade")
    upgraded = site.manifests()

    for step in NEW_STEPS:
        killed = run_until_killed(user, rollback, at=step)
        assert killed.status == KILLED, killed.output
        if "Restart the kubelet" in " ".join(succeed(user, "recover abort --yes").split()):
            site.cluster.machines[WORKER].run("systemctl", "restart", "kubelet")
        assert site.manifests() == upgraded
        site.assert_runs(site.new)
        assert site.get_json("configmap", "after-the-upgrade")

    user.succeed("rm killed-*")
    for command, step in zip((rollback, "recover resume", "recover resume"), NEW_STEPS, strict=True):
        killed = run_until_killed(user, command, at=step)
        assert killed.status == KILLED, killed.output
    succeed(user, "recover resume")
    assert site.manifests() == original
    site.assert_runs(site.old)


def test_restores_only_the_data_and_later_undoes_a_broken_upgrade(make_site: Callable[..., UpgradeSite]) -> None:
    site = make_site(UpgradeSite, 1)
    [node] = site.machines
    user = site.save_snapshot()
    rollback = rollback_to_newest_snapshot(user)
    site.upgrade("cp1")

    output = succeed(user, rollback.replace("--match-snapshot-version", f"--yes --ssh-node {node.address}"))
    assert "its data and its control plane have different versions" in output
    assert read_json(user, "readiness")["rebuild"]["answer"] == "no"
    assert f"kubeadm upgrade apply {site.new.version}" in hint_commands("\n".join(last_report(user)["afterwards"]))
    site.upgrade("cp1")
    site.assert_runs(site.new)
    site.downgrade_packages(node)

    # Neither etcd nor the API server starts, the encryption at rest is lost, and an old image was deleted.
    manifests = "/etc/kubernetes/manifests"
    node.run("sed", "-i", "s/--snapshot-count/--no-such-flag/", f"{manifests}/etcd.yaml")
    node.run("sed", "-i", "/--encryption-provider/d; s/image: .*/&-missing/", f"{manifests}/kube-apiserver.yaml")
    wait_for("etcd to exit", lambda: node.attempt("pgrep", "-x", "etcd").returncode != 0, seconds=120)
    broken = site.manifests()
    status = f"status --ssh-node {node.address}"
    outage = advice_by_code(read_json(user, status))
    [read_log] = hint_commands(outage["endpoint.unreachable"])
    wait_for("the cause in the log", lambda: "no-such-flag" in node.attempt("sh", "-c", read_log).stdout, seconds=120)
    images = ("ctr", "-n", "k8s.io", "images")
    image = f"{REGISTRY}/kube-scheduler:{site.old.version}"
    node.run(*images, "tag", image, f"{image}-hidden")
    node.run(*images, "remove", image)
    rollback += f" --yes --ssh-node {node.address}"
    assert f"cannot pull {image}" in fail(user, rollback)
    assert site.manifests() == broken

    node.run(*images, "tag", f"{image}-hidden", image)
    assert run_until_killed(user, rollback, at="start-etcd").status == KILLED
    succeed(user, "recover abort --yes")
    assert site.manifests() == broken

    succeed(user, rollback)
    site.assert_runs(site.old)
    site.assert_has_old_data()
    cleared = outage.keys() - advice_by_code(read_json(user, status)).keys()
    assert {"quorum.unknown", "endpoint.unreachable", "apiserver.encryption_provider_config"} <= cleared
