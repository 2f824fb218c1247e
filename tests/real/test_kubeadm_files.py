"""The README's installation on real kubeadm nodes backs up everything that reprovisioning needs."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from builders.kubeadm_files import static_pod
from etcd_dr.hints import hint_commands
from fakes.encrypted_values import encryption_config
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG, KubeadmSite
from real.kubeadm.user import User
from real.peers.local_cluster import EtcdBinaries

pytestmark = [pytest.mark.suite("installation"), pytest.mark.timeout(1800)]

API_SERVER = "etc/kubernetes/manifests/kube-apiserver.yaml"
MOVED_API_SERVER = "root/kube-apiserver.yaml"
ENCRYPTION = "/etc/kubernetes/enc/enc.yaml"
AUDIT_POLICY = "/etc/audit-policy/policy.yaml"
BALANCER = "/etc/kubernetes/manifests/balancer.yaml"
BALANCER_SCRIPT = "/etc/kubernetes/balancer/check.sh"
KUBECTL = "kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system"


def customize_control_plane(site: KubeadmSite) -> None:
    """Enable encryption at rest and an audit policy, and add another static pod."""
    [machine] = site.machines
    balancer = yaml.safe_load(static_pod("balancer", mounts={"/etc/kubernetes/balancer": "Directory"}))
    balancer["spec"]["containers"][0] |= {"image": "absent", "imagePullPolicy": "Never"}
    files = {
        ENCRYPTION: encryption_config(("aescbc", "key1", b"k" * 32)),
        AUDIT_POLICY: b"apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None}]",
        BALANCER_SCRIPT: b"#!/bin/sh\n",
        BALANCER: yaml.safe_dump(balancer).encode(),
    }
    for path, body in files.items():
        file = machine.disk / path.lstrip("/")
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(body)
        file.chmod(0o700 if path == BALANCER_SCRIPT else 0o600)
    manifest = yaml.safe_load((machine.disk / API_SERVER).read_text())
    [container] = manifest["spec"]["containers"]
    container["command"] += [f"--encryption-provider-config={ENCRYPTION}", f"--audit-policy-file={AUDIT_POLICY}"]
    for name, path in {"enc": ENCRYPTION, "audit": AUDIT_POLICY}.items():
        directory = str(Path(path).parent)
        container["volumeMounts"].append({"name": name, "mountPath": directory, "readOnly": True})
        manifest["spec"]["volumes"].append({"name": name, "hostPath": {"path": directory}})
    stop_api_server(machine)
    (machine.disk / MOVED_API_SERVER).write_text(yaml.safe_dump(manifest))
    start_api_server(site)


def stop_api_server(machine: Machine) -> None:
    (machine.disk / API_SERVER).rename(machine.disk / MOVED_API_SERVER)
    machine.wait_for(
        "the API to stop", lambda: machine.attempt("pgrep", "-x", "kube-apiserver").returncode != 0, seconds=300
    )


def start_api_server(site: KubeadmSite) -> None:
    [machine] = site.machines
    (machine.disk / MOVED_API_SERVER).rename(machine.disk / API_SERVER)
    site.cluster.wait_for_api("cp1")


def run_json(user: User, command: str) -> dict[str, Any]:
    result = user.run(f"{CREDENTIALS}\netcd-dr {command} {STORE_FLAG} -o json")
    assert result.stdout, result.stderr
    document: dict[str, Any] = json.loads(result.stdout)
    return document


def newest_snapshot(user: User) -> dict[str, Any]:
    manifest: dict[str, Any] = run_json(user, "snapshot show latest")["manifest"]
    return manifest


def stored_modes(user: User) -> dict[str, int]:
    files = newest_snapshot(user)["companions"]["files"]
    return {f"/{file['name'].partition('/')[2]}": file["mode"] for file in files}


def wait_for_next_snapshot(user: User) -> None:
    previous = newest_snapshot(user)["id"]
    wait_for("the next snapshot", lambda: newest_snapshot(user)["id"] != previous, seconds=300, every=5)


def test_files_are_found_verified_and_stored_while_the_api_is_down(
    make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(KubeadmSite, 1)
    [node] = site.machines
    root = site.user(node, "root")
    customize_control_plane(site)
    site.install_by_the_readme(stock_program("helm"))

    # The audit policy is outside /etc/kubernetes. Readiness names it, and gives the values that mount it.
    [reason] = run_json(root, "readiness")["rebuild"]["reasons"]
    assert (reason["code"], reason["answer"]) == ("rebuild.file_missing", "no")
    assert AUDIT_POLICY in reason["summary"]
    values = [line for line in hint_commands(reason["next_step"]) if line.startswith("kubeadmHostPaths")]
    (root.home / "mounts.yaml").write_text("\n".join(values))
    upgrade = root.succeed(
        "sed -i 's/@hourly/* * * * */' values.yaml\nexport KUBECONFIG=/etc/kubernetes/admin.conf\n"
        "helm upgrade etcd-dr etcd-dr-0.1.0.tgz -n kube-system -f values.yaml -f mounts.yaml --wait"
    )
    assert "node-role.kubernetes.io/master" not in upgrade.stderr
    wait_for("a complete snapshot", lambda: AUDIT_POLICY in stored_modes(root), seconds=300, every=5)

    from_operator = stored_modes(root)
    assert {ENCRYPTION, AUDIT_POLICY, BALANCER, "/etc/kubernetes/pki/ca.key"} <= from_operator.keys()
    assert "/etc/kubernetes/admin.conf" not in from_operator
    assert newest_snapshot(root)["key_files"][0]["opened"] > 0
    for command in ("drill run --identity etcd-dr.key", "restore --dry-run --identity etcd-dr.key", "readiness"):
        assert run_json(root, command)["rebuild"] == {"answer": "yes", "reasons": []}, command
    root.succeed(f"{KUBECTL} exec deployment/etcd-dr -- etcd-dr members")
    root.succeed("etcd-dr members --config values.yaml")

    stop_api_server(node)
    wait_for_next_snapshot(root)
    start_api_server(site)
    root.succeed(f"{KUBECTL} scale deployment/etcd-dr --replicas 0")
    root.succeed(f"{KUBECTL} wait --for=delete pod -l app.kubernetes.io/component=operator --timeout=5m")

    # The CLI finds the same files on the node and over ssh.
    recipient = root.succeed("etcd-dr config keygen --show-public-key etcd-dr.key").stdout.strip()
    run_json(root, f"snapshot save --recipient {recipient}")
    assert stored_modes(root) == from_operator
    workstation = site.workstation_user()
    run_json(workstation, f"snapshot save --recipient {recipient} --ssh-node {node.address}")
    over_ssh = stored_modes(workstation)
    assert from_operator.keys() <= over_ssh.keys()
    assert over_ssh[BALANCER_SCRIPT] == from_operator[BALANCER_SCRIPT] == 0o700
    assert run_json(workstation, "readiness")["rebuild"]["answer"] == "yes"


def test_the_operator_finds_a_member_that_joins_later(
    make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(KubeadmSite, 1)
    site.install_by_the_readme(stock_program("helm"))
    root = site.user(site.machines[0], "root")

    site.cluster.join("cp2")

    def configured_members() -> list[str]:
        status = root.succeed(f"{KUBECTL} exec deployment/etcd-dr -- etcd-dr members -o json").stdout
        return sorted(member["label"] for member in json.loads(status)["members"] if member["is_configured"])

    wait_for("both members", lambda: configured_members() == ["cp1", "cp2"], seconds=120, every=5)


class MinikubeLayoutSite(KubeadmSite):
    def create(self, size: int, etcd: EtcdBinaries) -> None:
        self.cluster = KubeadmCluster(self.network, kit=self._kit, etcd=etcd)
        self.cluster.settings = {
            "certificatesDir": "/var/lib/minikube/certs",
            "etcd": {"local": {"imageTag": etcd.version, "dataDir": "/var/lib/minikube/etcd"}},
        }
        self.cluster.files = {"/etc/default/kubelet": "KUBELET_EXTRA_ARGS=--v=1\n"}
        self.cluster.init("cp1")
        self.machines = list(self.cluster.machines.values())


def test_the_readme_works_with_the_directories_of_minikube(
    make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(MinikubeLayoutSite, 1)
    [node] = site.machines
    root = site.user(node, "root")

    site.install_by_the_readme(stock_program("helm"))

    assert {"/var/lib/minikube/certs/ca.key", "/etc/default/kubelet"} <= stored_modes(root).keys()
    assert run_json(root, "readiness")["rebuild"] == {"answer": "yes", "reasons": []}
    assert not (node.disk / "etc/sysconfig").exists()
