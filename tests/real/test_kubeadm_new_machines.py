"""One command replaces destroyed kubeadm machines with blank ones. test_main_job.py has the README's case."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from real.kubeadm.cluster import PATCHES
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.production import ENCRYPTION_CONFIG, WORKER, ProductionSite
from real.kubeadm.reprovisioning import (
    FLAGS,
    KILLED,
    assert_blank,
    dry_run,
    fail,
    last_report,
    recovery_files,
    run,
    run_as_admin,
    run_until_killed,
    succeed,
    task_commands,
)
from real.kubeadm.sites import CREDENTIALS
from real.kubeadm.user import User

pytestmark = [pytest.mark.suite("reprovision"), pytest.mark.timeout(2400)]

SAME_NAMES = {"cp1": "cp1", "cp2": "cp2", "cp3": "cp3"}


class SiteWithoutEndpoint(ProductionSite):
    """A cluster from a plain `kubeadm init`, whose clients connect to the address of its only node."""

    endpoint = ""


class HardenedSite(SiteWithoutEndpoint):
    """The API server mounts a log file, and the machines also have the socket of a second container runtime."""

    def prepare_machine(self, machine: Machine) -> None:
        super().prepare_machine(machine)
        machine.run("systemd-run", "socat", "UNIX-LISTEN:/var/run/cri-dockerd.sock,fork", "EXEC:true")

    def configure(self) -> None:
        super().configure()
        path = "/var/log/kubernetes/audit/audit.log"
        additions = {
            "/spec/containers/0/volumeMounts/-": {"name": "log", "mountPath": path},
            "/spec/volumes/-": {"name": "log", "hostPath": {"path": path, "type": "FileOrCreate"}},
        }
        patch = [{"op": "add", "path": field, "value": value} for field, value in additions.items()]
        self.cluster.files |= {path: "", f"{PATCHES}/kube-apiserver1+json.json": json.dumps(patch)}


def move_to_a_cloud(site: ProductionSite) -> None:
    """Give the only control-plane node the settings and the Node of a machine that a cloud controller manages."""
    file = site.machines[0].disk / "var/lib/kubelet/kubeadm-flags.env"
    file.write_text(
        file.read_text().replace('="', '="--cloud-provider=external --provider-id=vm://1 --node-ip=10.0.0.1 ')
    )
    patch = {"metadata": {"labels": {"topology.kubernetes.io/zone": "a"}}, "spec": {"providerID": "vm://1"}}
    site.kubectl("patch", "node/cp1", "--patch", json.dumps(patch))


def match_conditions(site: ProductionSite) -> list[dict]:
    [webhook] = site.get_json("validatingwebhookconfiguration", "pod-policy")["webhooks"]
    return webhook.get("matchConditions", [])


def test_restores_the_only_machine_at_its_old_address(
    make_site: Callable[..., ProductionSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(HardenedSite, 1)
    move_to_a_cloud(site)
    user = site.install_with_frequent_backups(stock_program("helm"))
    site.replace_machines(["cp1"], {"cp1": 1})
    assert "kubeadm passed" in dry_run(user)
    assert_blank(site, "cp1")

    assert "--relax-webhooks" not in succeed(user, "restore")

    node = site.get_json("node/cp1")
    assert "providerID" not in node["spec"]
    assert "topology.kubernetes.io/zone" not in node["metadata"]["labels"]
    # This command fails unless the Node is waiting for the cloud controller.
    site.kubectl("taint", "node", "cp1", "node.cloudprovider.kubernetes.io/uninitialized-")
    site.assert_same_cluster({"cp1": "cp1"})
    site.wait_for_scheduled_snapshot(user)


def test_replaces_a_minority_and_then_a_majority_without_losing_data(
    make_site: Callable[..., ProductionSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(ProductionSite, 3)
    user = site.install_with_frequent_backups(stock_program("helm"))

    for method, lost, new, predecessors in (
        ("replace", ["cp1"], {"new1": 6}, {"new1": "cp1", "cp2": "cp2", "cp3": "cp3"}),
        ("rebuild", ["cp2", "cp3"], {"cp2": 2, "new3": 7}, {"new1": "cp1", "cp2": "cp2", "new3": "cp3"}),
    ):
        site.kubectl("create", "configmap", f"before-{method}")

        flags = site.replace_machines(lost, new)
        assert "kubeadm passed" in dry_run(user, flags)

        succeed(user, f"restore {flags}")

        assert last_report(user)["way"] == method
        assert site.get_json("configmap", f"before-{method}")
        site.assert_same_cluster(predecessors)
        site.wait_for_scheduled_snapshot(user)


@pytest.mark.suite("reprovision-resume")
@pytest.mark.parametrize("lost", [["cp3"], ["cp2", "cp3"], ["cp1", "cp2", "cp3"]], ids=["minority", "majority", "all"])
def test_resumes_after_being_killed_at_each_step(make_site: Callable[..., ProductionSite], lost: list[str]) -> None:
    site = make_site(ProductionSite, 3)
    user = site.save_snapshot()
    flags = site.replace_machines(lost, {name: 9 if name == "cp3" else int(name[-1]) for name in lost})

    result = run_until_killed(user, f"restore {flags}")
    while result.status == KILLED:
        result = run_until_killed(user, "recover resume")

    assert result.status == 0, result.output
    [plan] = [json.loads(path.read_text()) for path in recovery_files(user) if path.name == "plan.json"]
    assert {path.name for path in user.home.glob("killed-*")} == {f"killed-{step['id']}" for step in plan["steps"]}
    site.assert_same_cluster(SAME_NAMES)


def boot_with_a_joined_machine_as_leader(site: ProductionSite) -> None:
    """Let a machine without the pod network win the election of kube-controller-manager, as it can by chance."""
    manifest = site.cluster.machines["cp1"].disk / "etc/kubernetes/manifests/kube-controller-manager.yaml"
    body = manifest.read_bytes()
    manifest.unlink()
    for machine in site.machines:
        machine.boot()

    def has_new_leader() -> bool:
        lease = site.get_json("-n", "kube-system", "lease", "kube-controller-manager")
        return lease.get("spec", {}).get("holderIdentity", "").startswith(("cp2_", "cp3_"))

    wait_for("a leader on a joined machine", has_new_leader, seconds=300, every=2)
    manifest.write_bytes(body)


@pytest.mark.suite("reprovision-resume")
def test_resumes_on_another_machine_after_the_new_machines_lose_power(make_site: Callable[..., ProductionSite]) -> None:
    site = make_site(ProductionSite, 3)
    user = site.save_snapshot()
    flags = site.replace_machines(["cp1", "cp2", "cp3"], {"cp1": 7, "cp2": 8, "cp3": 9})
    assert run_until_killed(user, f"restore {flags}", at="kubeadm-join").status == KILLED
    for machine in site.machines:
        machine.power_off()
    boot_with_a_joined_machine_as_leader(site)
    user.succeed("rm -r .local/state/etcd-dr")

    output = succeed(user, "recover resume --force-unlock")

    assert "The new machines receive the cluster's private keys." in output
    site.assert_same_cluster(SAME_NAMES)


@pytest.mark.parametrize("lost", [["cp3"], ["cp2", "cp3"], ["cp1", "cp2", "cp3"]], ids=["minority", "majority", "all"])
def test_abort_makes_the_machines_blank_again(make_site: Callable[..., ProductionSite], lost: list[str]) -> None:
    site = make_site(ProductionSite, 3)
    user = site.save_snapshot()
    flags = site.replace_machines(lost, {name: 6 + int(name[-1]) for name in lost})
    assert run_until_killed(user, f"restore {flags}", at="kubeadm-join").status == KILLED

    succeed(user, "recover abort --yes")

    assert_blank(site, *lost)
    succeed(user, f"restore {flags}")
    site.assert_same_cluster(SAME_NAMES)


def test_refuses_machines_that_are_not_blank(make_site: Callable[..., ProductionSite]) -> None:
    site = make_site(ProductionSite, 1)
    user = site.save_snapshot()
    flags = site.replace_machines(["cp1"], {"cp1": 7})
    [machine] = site.machines
    worker = site.cluster.machines[WORKER]

    assert "is not a blank machine" in fail(user, f"restore --new-node cp1={worker.address}")

    database = machine.disk / "var/lib/etcd/member/snap/db"
    database.parent.mkdir(parents=True)
    database.write_bytes(b"another cluster's data")
    assert "is not a blank machine" in fail(user, f"restore {flags}")
    machine.run("rm", "-r", "/var/lib/etcd/member")

    machine.run("kubeadm", "init", "phase", "certs", "ca", "--kubernetes-version=v1.34.0")
    foreign_key = (machine.disk / "etc/kubernetes/pki/ca.key").read_bytes()
    assert "which is not one of the cluster's files" in fail(user, f"restore {flags}")
    assert run(user, f"restore {flags} --dry-run").status == 2
    assert (machine.disk / "etc/kubernetes/pki/ca.key").read_bytes() == foreign_key
    machine.run("rm", "-r", "/etc/kubernetes/pki")
    assert_blank(site, "cp1")

    succeed(user, f"restore {flags}")
    site.assert_same_cluster({"cp1": "cp1"})


def run_advice_on_worker(site: ProductionSite, user: User, marker: str) -> None:
    for command in task_commands(user, marker):
        site.cluster.machines[WORKER].run("sh", "-c", command)


@pytest.mark.suite("reprovision-endpoints")
def test_changes_an_endpoint_that_was_the_address_of_the_lost_machine(make_site: Callable[..., ProductionSite]) -> None:
    site = make_site(SiteWithoutEndpoint, 1)
    user = site.save_snapshot()
    flags = site.replace_machines(["cp1"], {"cp1": 7, "cp2": 8})
    assert "--control-plane-endpoint HOST" in fail(user, f"restore {flags}")

    output = succeed(user, f"restore {flags} --control-plane-endpoint {site.cluster.load_balancer}")

    assert "API endpoint changes" in output.partition("plan digest")[0]
    run_advice_on_worker(site, user, "endpoint has changed")
    site.assert_has_old_data()
    site.assert_works()
    server = f"server: https://{site.cluster.load_balancer}:6443"
    assert server in site.get_json("-n", "kube-public", "configmap", "cluster-info")["data"]["kubeconfig"]
    assert server in site.get_json("-n", "kube-system", "configmap", "kube-proxy")["data"]["kubeconfig.conf"]


class SiteWithFirstNodeAsEndpoint(ProductionSite):
    endpoint = "10.0.0.1:6443"


def is_unreachable(site: ProductionSite, node: str) -> bool:
    taints = site.get_json("node", node).get("spec", {}).get("taints", ())
    return any(taint["key"] == "node.kubernetes.io/unreachable" for taint in taints)


@pytest.mark.suite("reprovision-endpoints")
@pytest.mark.parametrize("lost", [["cp1"], ["cp1", "cp2"]], ids=["minority", "majority"])
def test_changes_the_endpoint_on_surviving_nodes(make_site: Callable[..., ProductionSite], lost: list[str]) -> None:
    site = make_site(SiteWithFirstNodeAsEndpoint, 3)
    user = site.save_snapshot()
    flags = site.replace_machines(lost, {name: 6 + int(name[-1]) for name in lost})
    if (
        len(lost) == 1
    ):  # The survivors notice that the worker has lost its endpoint, and take its webhook out of service.
        wait_for("an unreachable worker", lambda: is_unreachable(site, WORKER), seconds=180, every=2)

    output = succeed(user, f"restore {flags} --control-plane-endpoint {site.cluster.load_balancer}")

    assert f"webhooks {'would' if len(lost) == 1 else 'may'} block the recovery" in output
    assert "cannot reach the kubelets" not in output
    assert not last_report(user)["kubernetes"].get("missing_workers")
    run_advice_on_worker(site, user, "endpoint has changed")
    if len(lost) == 1 or match_conditions(site):  # After a loss of quorum, the worker may not be marked yet.
        run_as_admin(site, task_commands(user, "restore the webhooks"))
    site.assert_same_cluster(SAME_NAMES)


@pytest.mark.suite("reprovision-faults")
def test_creates_new_keys_if_the_backup_has_none(make_site: Callable[..., ProductionSite]) -> None:
    site = make_site(ProductionSite, 1)
    user = site.save_snapshot(encrypts=False)  # An unencrypted snapshot has no keys.
    kept_files = {
        path: (site.machines[0].disk / path.lstrip("/")).read_bytes()
        for path in (ENCRYPTION_CONFIG, "/etc/kubernetes/audit/policy.yaml")
    }
    flags = site.replace_machines(["cp1"], {"cp1": 7})

    output = fail(user, f"restore {flags}")
    assert "existing kubeconfigs stop working" in output
    assert "/etc/kubernetes/audit/policy.yaml" in output
    for path, body in kept_files.items():
        file = site.machines[0].disk / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(body)
    output = succeed(user, f"restore {flags}")

    assert "The cluster has a new CA" in output
    site.assert_has_old_data()
    assert site.with_old_credentials("get", "configmaps").returncode != 0
    site.kubectl("wait", f"node/{WORKER}", "--for=condition=Ready=Unknown", "--timeout=110s")
    join = site.machines[0].run("kubeadm", "token", "create", "--print-join-command").strip()
    site.cluster.machines[WORKER].run(
        "sh", "-c", f"kubeadm reset -f && {join} --ignore-preflight-errors=all", seconds=300
    )
    site.assert_works()


def test_runs_on_the_new_machine_without_a_terminal(make_site: Callable[..., ProductionSite]) -> None:
    site = make_site(ProductionSite, 1)
    key = site.save_snapshot().home / "etcd-dr.key"
    flags = site.replace_machines(["cp1"], {"cp1": 7})
    root = site.install(site.machines[0])
    root.copy_in(key)

    root.succeed(f"{CREDENTIALS}\netcd-dr restore {FLAGS} --ssh-node cp1=10.0.0.1 {flags} --yes")

    site.assert_same_cluster({"cp1": "cp1"})


@pytest.mark.suite("reprovision-faults")
def test_relaxes_webhooks_only_with_consent_and_until_the_run_ends(make_site: Callable[..., ProductionSite]) -> None:
    site = make_site(HardenedSite, 1)
    user = site.save_snapshot()
    command = f"restore {site.replace_machines(['cp1'], {'new1': 1})} --ssh-node 10.0.0.1 --assume-lost cp1 --yes"
    assert "--relax-webhooks" in fail(user, command)
    assert_blank(site, "new1")

    assert run_until_killed(user, f"{command} --relax-webhooks", at="delete-nodes").status == KILLED
    assert match_conditions(site)
    assert run_until_killed(user, "recover resume", at="verify-kubernetes", signal="SIGINT").status not in (0, KILLED)
    assert not match_conditions(site)
    succeed(user, "recover abort --yes")
    assert_blank(site, "new1")

    succeed(user, f"{command} --relax-webhooks")
    site.assert_same_cluster({"new1": "cp1"})
