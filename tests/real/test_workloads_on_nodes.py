"""A restore of a cluster whose machines and applications have changed since the snapshot."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path
from string import Template

import pytest

from real.kubeadm import addons
from real.kubeadm.applications import IMAGES, Applications, import_images
from real.kubeadm.machines import wait_for
from real.kubeadm.production import ENCRYPTION_CONFIG, WORKER, ProductionSite
from real.kubeadm.reprovisioning import FLAGS, KILLED, fail, last_report, run_until_killed, succeed
from real.kubeadm.sites import CREDENTIALS, KubeadmSite

pytestmark = [pytest.mark.suite("workloads"), pytest.mark.timeout(2400)]

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
CLAIMS = ("data-ledger-0", "data-ledger-1", "uploads")


def test_restore_does_not_harm_what_has_changed(make_site, stock_program):
    """The steps form one test, because each depends on the state that the previous step has left."""
    site = make_site(ProductionSite, 1)
    site.add_worker("storage", 7)
    site.kubectl("taint", "node", "storage", "dedicated=storage:NoSchedule")
    applications = Applications(site, "storage", stock_program("busybox"))
    user = site.save_snapshot()
    snapshot = applications.save_snapshot_at_a_bad_time(user)
    applications.move_on()
    change_machines(site)
    nodes = describe_nodes(site)
    restore = f"restore {snapshot} --allow-data-loss"
    assert "statefulsets/db in default" in fail(user, f"{restore} --yes")

    # An abort returns to the newer state.
    screen = " ".join(kill(user, restore, at="verify-cluster").split())
    for name in ("pv/orders", "cronjobs/billing", "statefulsets/db", "nodes/cp2", "nodes/worker2", "nodes/worker "):
        assert name in screen
    succeed(user, "recover abort --yes")
    site.cluster.wait_for_api("cp1")
    assert site.get_json("secret/newer-key")
    assert describe_nodes(site) == nodes
    assert applications.log("db") == ["start 16", "stop 16", "start 17"]

    # The last run has only the journal in the store, and the newer state is no longer running.
    kill(user, restore, at="protect-workloads")
    kill(user, "recover resume", at="set-data-aside-cp1")
    shutil.rmtree(user.home / ".local/state/etcd-dr")
    assert "is recovered and verified" in succeed(user, "recover resume")

    restored_nodes = describe_nodes(site)
    assert restored_nodes.pop(WORKER)
    assert restored_nodes == nodes
    addons.fetch_page_from_new_pods(site.cluster, {"worker2": "cp1", "cp2": "cp2"})
    applications.wait_for_database(16)
    applications.assert_unharmed()
    restore_the_forgotten_secret(site, user)
    follow_the_advice_against_a_downgrade(site, user, applications, restore)


def change_machines(site):
    site.cluster.join("cp2")
    site.add_worker("worker2", 8)
    site.kubectl("label", "node", "worker2", "example.com/pool=new")
    site.kubectl("taint", "node", "worker2", "example.com/pool=new:PreferNoSchedule")
    for app in ("web", "webhook"):
        site.kubectl("drain", WORKER, "--ignore-daemonsets", f"--pod-selector=app={app}")
    site.cluster.destroy(WORKER)
    site.kubectl("delete", "node", WORKER)
    addons.fetch_page_from_new_pods(site.cluster, {"worker2": "cp1"})


def describe_nodes(site):
    return {
        node["metadata"]["name"]: (
            node["metadata"]["uid"],
            node["metadata"]["labels"],
            node["spec"].get("podCIDRs"),
            [taint for taint in node["spec"].get("taints", ()) if not taint["key"].startswith("node.kubernetes.io/")],
        )
        for node in site.get_json("nodes")["items"]
    }


def kill(user, command, *, at):
    result = run_until_killed(user, command, at=at)
    assert result.status == KILLED, result.output
    return result.output


def restore_the_forgotten_secret(site, user):
    [command] = re.findall(r"etcd-dr objects restore secrets/newer-key .*", "\n".join(last_report(user)["afterwards"]))
    root = site.user(site.machines[0], "root")
    root.copy_in(user.home / "etcd-dr.key")
    access = f"--kubeconfig /etc/kubernetes/admin.conf --encryption-config {ENCRYPTION_CONFIG}"

    root.succeed(f"{CREDENTIALS}\n{command} {FLAGS} {access} --yes")

    assert site.get_json("secret/newer-key")


def follow_the_advice_against_a_downgrade(site, user, applications, restore):
    applications.upgrade_database()
    applications.wait_for_database(17)
    earlier = applications.log("db")
    storage = site.cluster.machines["storage"]

    storage.run("systemctl", "stop", "kubelet")
    assert "db:16, on storage" in succeed(user, f"{restore} --ssh-node 10.0.0.1 --ssh-node 10.0.0.2")
    applications.upgrade_database()
    storage.run("systemctl", "start", "kubelet")

    wait_for("a restart of the database", lambda: len(applications.log("db")) >= len(earlier) + 2, seconds=300)
    assert applications.log("db") == [*earlier, "stop 17", "start 17"]


def test_replaced_pods_never_write_to_a_volume_together(make_site, stock_program):
    site = make_site(ProductionSite, 1)
    start_writers(site, stock_program("busybox"))
    user = site.save_snapshot()
    snapshot = re.search(r"\d{8}T\d{6}Z-[0-9a-f]+", succeed(user, "restore --dry-run"))[0]
    restore = f"restore {snapshot} --allow-data-loss --yes"
    site.kubectl("rollout", "restart", "statefulset/ledger", "deployment/uploads")
    wait_for_writes(site, 3)
    site.kubectl("rollout", "status", "statefulset/ledger", "--timeout=120s")

    screen = succeed(user, restore)

    assert wait_for_writes(site, 5) == {claim: ["start", "stop", "start", "stop", "start"] for claim in CLAIMS}
    assert "a rolling update replaces the newer ledger-1" in screen

    # Without the edits, the same restore starts the old pods at once.
    site.kubectl("rollout", "restart", "deployment/uploads")
    wait_for("a restart", lambda: len(read_writes(site)["uploads"]) == 7, seconds=120)
    assert "TWO PODS WRITE" in fail(user, f"{restore} --exact")
    succeed(user, f"{restore} --exact --ignore-check workloads.data")
    logs = wait_for_writes(site, 7)
    wait_for("the stop of the newer pod", lambda: len(read_writes(site)["uploads"]) == 9, seconds=120)
    assert logs["data-ledger-1"][-2:] == read_writes(site)["uploads"][-2:] == ["start", "stop"]


def start_writers(site, busybox):
    import_images(site, WORKER, busybox)
    for claim in CLAIMS:
        spec = {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "claimRef": {"namespace": "default", "name": claim},
            "hostPath": {"path": f"/var/lib/volumes/{claim}", "type": "DirectoryOrCreate"},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": claim}, "spec": spec}
        site.kubectl("create", "--validate=false", "-f", "-", stdin=json.dumps(volume))
    template = Template((Path(__file__).parent / "kubeadm/writers.yaml").read_text())
    site.kubectl("create", "--validate=false", "-f", "-", stdin=template.substitute(image=IMAGES[16]))
    wait_for_writes(site, 1)


def read_writes(site):
    files = {claim: site.cluster.machines[WORKER].disk / f"var/lib/volumes/{claim}/log" for claim in CLAIMS}
    return {claim: file.read_text().split() if file.exists() else [] for claim, file in files.items()}


def wait_for_writes(site, count):
    wait_for(f"{count} writes", lambda: min(map(len, read_writes(site).values())) >= count, seconds=300, every=1)
    return read_writes(site)


def test_newer_control_plane_node_keeps_its_role_without_any_newer_data(make_site):
    site = make_site(KubeadmSite, 1)
    site.install_and_save_snapshot()
    user = site.move_to_workstation()
    site.cluster.join("cp2")
    site.machines.append(site.cluster.machines["cp2"])
    site.destroy_etcd_data()

    screen = succeed(user, "restore --ssh-node 10.0.0.1 --ssh-node 10.0.0.2")

    assert "No newer state is readable" in screen
    node = site.cluster.get_json("node/cp2")
    assert node["metadata"]["labels"].keys() >= {CONTROL_PLANE, "kubernetes.io/hostname"}
    assert {"key": CONTROL_PLANE, "effect": "NoSchedule"} in node["spec"]["taints"]
    site.cluster.kubectl("wait", "node/cp2", "--for=condition=Ready", "--timeout=100s")
