"""The README and the tutorials on real machines: install, lose etcd's data, and restore with one command."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from builders.restore_output import assert_concise
from etcd_dr.adapters.kubernetes.control_plane import open_api_server
from etcd_dr.ports.kubernetes import ApiAccess
from real.kubeadm.cluster import CONTROL_PLANE_TOLERATIONS, PAUSE_IMAGE
from real.kubeadm.disasters import ALL_CERTIFICATES, expire_files
from real.kubeadm.machines import wait_for
from real.kubeadm.sites import CREDENTIALS, KubeadmSite, Site, SystemdSite
from real.kubeadm.user import User
from real.readme_sandbox import RESTORE, TEST_RECOVERY
from real.tutorials import KUBEADM, SYSTEMD

pytestmark = [pytest.mark.suite("systemd"), pytest.mark.timeout(1800)]


def restoring_user(site: Site, *, on_node: bool) -> tuple[User, str]:
    """Return a user on a node or a workstation who has only the key, and the README's restore command."""
    user = site.node_user() if on_node else site.workstation_user()
    site.take_key(user)
    return user, RESTORE.rstrip()


def run_restricted_test_pod(site: KubeadmSite) -> str:
    """Run the recovery's test pod under the restricted Pod Security Standard, and return the pod's final phase.

    A recovery is satisfied as soon as the container starts, so it does not always notice that the program fails.
    """
    cluster = site.cluster
    cluster.kubectl("create", "namespace", "trial")
    cluster.kubectl("label", "namespace", "trial", "pod-security.kubernetes.io/enforce=restricted")
    access = ApiAccess(f"https://{site.machines[0].address}:6443", cluster.kubeconfig().read_bytes())

    def phases() -> set[str]:
        return {pod["status"]["phase"] for pod in cluster.get_json("pods", "-n", "trial").get("items", ())}

    def create_pod() -> bool:
        assert server.advance_trial("trial", deadline=60).rejection == ""
        return bool(phases())

    with site.network.entered(), closing(open_api_server(access)) as server:
        wait_for("the test pod", create_pod, seconds=300)
    wait_for("the test pod to exit", lambda: phases() & {"Succeeded", "Failed"}, seconds=300)
    return phases().pop()


@pytest.mark.suite("restore")
@pytest.mark.parametrize("on_node", [True, False], ids=["node", "workstation"])
@pytest.mark.parametrize("size", [1, 3])
def test_kubeadm_cluster_is_restored_with_one_command(
    make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path], size: int, on_node: bool
) -> None:
    site = make_site(KubeadmSite, size)
    site.cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    site.install_by_the_readme(stock_program("helm"))
    user, restore = restoring_user(site, on_node=on_node)
    tested = user.run_in_terminal(TEST_RECOVERY)
    assert tested.status == 0, tested.output
    assert "recoverable now: yes\n" in tested.output
    assert tested.output.count("survives the loss of all machines: yes") == 3  # the drill, the dry run and readiness
    site.cluster.kubectl(
        "-n", "kube-system", "exec", "deployment/etcd-dr", "--", "etcd-dr", "readiness"
    )  # exits with 0
    site.destroy_etcd_data()

    result = user.run_in_terminal(restore)

    assert result.status == 0, result.output
    assert len(result.prompts) <= 3
    assert "a test pod ran on" in result.output
    # The prompts for the addresses and for discarding a newly bootstrapped cluster need additional lines, as does the
    # change log.
    assert_concise(result.output, max_lines=59)
    assert site.cluster.get_json("configmap", "kept")["data"] == {"word": "before"}
    site.cluster.wait_until_pods_run()
    assert run_restricted_test_pod(site) == "Succeeded"


@pytest.mark.suite("restore")
def test_rollback_is_undone_with_the_printed_command(make_site: Callable[..., KubeadmSite]) -> None:
    site = make_site(KubeadmSite, 1)
    cluster = site.cluster
    cluster.kubectl("create", "deployment", "web", f"--image={PAUSE_IMAGE}", "--replicas=1")
    tolerations = {"spec": {"template": {"spec": {"tolerations": CONTROL_PLANE_TOLERATIONS}}}}
    cluster.kubectl("patch", "deployment", "web", "--patch", json.dumps(tolerations))
    cluster.kubectl("rollout", "status", "deployment/web", "--timeout=300s")
    root = site.install_and_save_snapshot()
    cluster.kubectl("scale", "deployment", "web", "--replicas=3")
    cluster.kubectl("create", "configmap", "newer", "--from-literal=word=after")
    cluster.kubectl("rollout", "status", "deployment/web", "--timeout=300s")
    rollback = root.run_in_terminal(f"{RESTORE.rstrip()} latest --allow-data-loss")
    assert rollback.status == 0, rollback.output
    assert cluster.get_json("deployment", "web")["spec"]["replicas"] == 1
    assert "newer" not in cluster.kubectl("get", "configmaps")
    [command] = re.findall(r"etcd-dr recover undo .*", rollback.output.replace("\\\n", " "))

    undone = root.run_in_terminal(f"{CREDENTIALS}\n{command}")

    assert undone.status == 0, undone.output
    screen = " ".join(undone.output.split())
    assert "deployments/web in default (1 replica to 3)" in screen
    assert "--before-deletion" not in screen
    assert "(measured after etcd was stopped)" in screen
    assert cluster.get_json("configmap", "newer")["data"] == {"word": "after"}
    assert cluster.get_json("deployment", "web")["spec"]["replicas"] == 3
    cluster.kubectl("rollout", "status", "deployment/web", "--timeout=300s")


@pytest.mark.suite("restore")
def test_workstation_restores_three_nodes_whose_certificates_have_expired(
    make_site: Callable[..., KubeadmSite],
) -> None:
    """etcd-dr's own client certificate, which it has read over ssh, has expired too."""
    site = make_site(KubeadmSite, 3)
    site.cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    site.install_and_save_snapshot()
    user, restore = restoring_user(site, on_node=False)
    for machine in site.machines:
        expire_files(machine, *ALL_CERTIFICATES)
        machine.run("sh", "-c", "systemctl stop kubelet; pkill -KILL -x etcd; rm -r /var/lib/etcd/member")

    dry_run = user.run_in_terminal(f"{restore} --dry-run")
    result = user.run_in_terminal(restore)

    assert dry_run.status in (0, 1), dry_run.output
    assert result.status == 0, result.output
    assert site.cluster.get_json("configmap", "kept")["data"] == {"word": "before"}
    site.cluster.wait_until_pods_run()


@pytest.mark.suite("restore")
def test_recovery_resumes_after_the_kubelet_has_rejected_the_test_pod(make_site: Callable[..., KubeadmSite]) -> None:
    site = make_site(KubeadmSite, 1)
    root = site.install_and_save_snapshot()
    [node] = site.machines
    config = node.disk / "var/lib/kubelet/config.yaml"
    original = config.read_text()
    # No machine has this many process IDs. Unlike disk pressure, this condition does not delete images.
    config.write_text(original.replace("evictionHard:\n", "evictionHard:\n  pid.available: 100M\n"))
    site.destroy_etcd_data()

    failed = root.run_in_terminal(RESTORE)

    assert failed.status == 74, failed.output
    assert "PIDPressure" in failed.output
    config.write_text(original)
    node.run("systemctl", "restart", "kubelet")
    resumed = root.run_in_terminal(RESTORE.replace("etcd-dr restore", "etcd-dr recover resume"))
    assert resumed.status == 0, resumed.output
    assert "a test pod ran on" in resumed.output


@pytest.mark.suite("tutorials")
def test_kubeadm_tutorial(make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path]) -> None:
    site = make_site(KubeadmSite, 3)
    site.cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    root = site.follow_kubeadm_tutorial(stock_program("helm"))
    site.destroy_etcd_data()

    result = root.run_in_terminal(f"{CREDENTIALS}\n{KUBEADM.real_restore()}")

    assert result.status == 0, result.output
    assert site.cluster.get_json("configmap", "kept")["data"] == {"word": "before"}

    # A second disaster shares this cluster, because three nodes are expensive to create.
    site.cluster.kubectl("create", "configmap", "survived", "--from-literal=word=last")
    site.cluster.destroy("cp2", "cp3")

    result = root.run_in_terminal(
        f"{CREDENTIALS}\n{KUBEADM.real_restore().rstrip()} --assume-lost cp2 --assume-lost cp3"
    )

    assert result.status == 0, result.output
    assert "a test pod ran on cp1" in result.output
    assert site.cluster.get_json("configmap", "survived")["data"] == {"word": "last"}


@pytest.mark.suite("tutorials")
def test_systemd_tutorial_with_real_systemd(make_site: Callable[..., KubeadmSite]) -> None:
    """test_readme.py runs the same tutorial with a fake systemctl, which does not apply the unit's sandbox."""
    site = make_site(KubeadmSite, 1)
    site.cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    root = site.follow_systemd_tutorial()
    site.destroy_etcd_data()

    result = root.run_in_terminal(SYSTEMD.real_restore())

    assert result.status == 0, result.output
    assert site.cluster.get_json("configmap", "kept")["data"] == {"word": "before"}
    root.succeed("systemctl is-active etcd-dr")


@pytest.mark.suite("restore")
def test_commands_on_a_kubeadm_node_need_no_flags(
    make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(KubeadmSite, 1)
    site.install_by_the_readme(stock_program("helm"))
    user = site.node_user()
    site.cluster.kubectl("create", "namespace", "shop")
    site.cluster.kubectl("create", "configmap", "prices", "-n", "shop", "--from-literal=tea=3")
    site.cluster.kubectl("delete", "namespace", "shop")

    for command in (
        "health",
        "doctor",
        "members",
        "snapshot save etcd.db",
        "objects restore -n shop --before-deletion -y",
    ):
        result = user.run(f"etcd-dr {command}")

        assert result.returncode in ((0, 1) if command in ("health", "doctor") else (0,)), result.stdout + result.stderr
        assert result.stderr.count("detected etcd as a static pod") == 1
    assert site.cluster.get_json("configmap", "prices", "-n", "shop")["data"] == {"tea": "3"}

    with_values = user.succeed("etcd-dr members --config /root/values.yaml -o json")
    assert [member["label"] for member in json.loads(with_values.stdout)["members"]] == ["cp1"]


@pytest.fixture
def systemd_site(make_site: Callable[..., SystemdSite]) -> SystemdSite:
    """Three members under systemd, and a snapshot that contains the key /kept."""
    site = make_site(SystemdSite, 3)
    site.etcdctl("put /kept before")
    site.install_and_save_snapshot()
    return site


def value_on_each_member(site: SystemdSite, key: str) -> list[str]:
    return [site.etcdctl(f"get {key} --print-value-only", on=index).stdout.strip() for index in range(3)]


@pytest.mark.parametrize("on_node", [pytest.param(True, id="node"), pytest.param(False, id="workstation")])
def test_systemd_cluster_is_restored_with_one_command(systemd_site: SystemdSite, on_node: bool) -> None:
    user, restore = restoring_user(systemd_site, on_node=on_node)
    systemd_site.destroy_etcd_data()

    result = user.run_in_terminal(restore)

    assert result.status == 0, result.output
    assert result.prompts == ["addresses", "plan"], result.output
    assert_concise(result.output)
    assert value_on_each_member(systemd_site, "/kept") == ["before"] * 3


def test_restore_needs_only_ssh_access(systemd_site: SystemdSite) -> None:
    user, restore = restoring_user(systemd_site, on_node=False)
    for machine in systemd_site.machines:
        rule = f"INPUT -s {user.machine.address} -p tcp ! --dport 22 -j DROP"
        machine.run("iptables", "-A", *rule.split())
    dry_run = user.run_in_terminal(f"{restore} --dry-run")
    assert dry_run.status == 0, dry_run.output
    systemd_site.destroy_etcd_data()

    result = user.run_in_terminal(restore)

    assert result.status == 0, result.output
    assert value_on_each_member(systemd_site, "/kept") == ["before"] * 3
    assert user.run("grep -rl 'PRIVATE KEY' /tmp .local").stdout == ""


def test_restore_does_not_start_if_it_could_not_verify_the_members(systemd_site: SystemdSite) -> None:
    user, restore = restoring_user(systemd_site, on_node=False)
    for machine in systemd_site.machines:
        machine.run("iptables", "-A", "INPUT", "-s", user.machine.address, "-p", "tcp", "--dport", "2379", "-j", "DROP")
        machine.run("sh", "-c", "echo AllowTcpForwarding no > /etc/ssh/sshd_config.d/no.conf; systemctl restart ssh")

    result = user.run_in_terminal(f"{restore} --allow-data-loss")

    assert result.status == 69, result.output
    assert result.prompts == ["addresses"], result.output
    assert "either directly or through ssh port forwarding" in " ".join(result.output.split())


def test_restore_does_not_start_while_an_inaccessible_member_is_running(systemd_site: SystemdSite) -> None:
    user, restore = restoring_user(systemd_site, on_node=False)
    systemd_site.machines[0].run("systemctl", "stop", "ssh")

    result = user.run_in_terminal(f"{restore} --allow-data-loss")

    assert result.status == 69, result.output
    assert result.prompts == ["addresses"], result.output
    assert "cannot stop etcd on nodes that are not accessible (etcd1: " in result.output


def test_surviving_member_is_offered_before_the_snapshot(systemd_site: SystemdSite) -> None:
    user, restore = restoring_user(systemd_site, on_node=True)
    systemd_site.etcdctl("put /kept after-the-snapshot")
    assert value_on_each_member(systemd_site, "/kept") == ["after-the-snapshot"] * 3
    systemd_site.destroy_etcd_data(*systemd_site.machines[:2])

    result = user.run_in_terminal(restore)

    assert result.status == 0, result.output
    assert result.prompts == ["method", "plan"], result.output
    assert value_on_each_member(systemd_site, "/kept") == ["after-the-snapshot"] * 3


def test_failed_restore_is_resumed_from_another_machine(systemd_site: SystemdSite) -> None:
    node_user, _ = restoring_user(systemd_site, on_node=True)
    workstation_user = systemd_site.workstation_user()
    workstation_user.copy_in(node_user.home / "etcd-dr.key")
    systemd_site.destroy_etcd_data()
    broken = systemd_site.machines[2]
    # No check can predict that a unit fails to start.
    drop_in = broken.disk / "etc/systemd/system/etcd.service.d/fail.conf"
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]\nExecStartPre=/bin/test -e /etc/may-start\n")
    broken.run("systemctl", "daemon-reload")
    failed = node_user.run_in_terminal(RESTORE)
    assert failed.status == 74, failed.output
    broken.run("touch", "/etc/may-start")
    systemd_site.machines[0].run("systemctl", "start", "ssh")

    resume = RESTORE.replace("etcd-dr restore", "etcd-dr recover resume --force-unlock")
    result = workstation_user.run_in_terminal(resume)

    assert result.status == 0, result.output
    assert result.prompts == ["addresses"], result.output
    assert value_on_each_member(systemd_site, "/kept") == ["before"] * 3
