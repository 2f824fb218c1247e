"""Recoveries after kubeadm machines are destroyed. The recovered data still lists their Nodes, pods and endpoints."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
import yaml

from etcd_dr.hints import hint_commands
from fakes.polling import eventually
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.sites import CREDENTIALS, KubeadmSite
from real.kubeadm.user import User
from real.status_advice import advice_by_code

pytestmark = [pytest.mark.suite("reprovision-faults"), pytest.mark.timeout(1800)]

_PKI = "/etc/kubernetes/pki/etcd"


def configure(user: User, nodes: dict[str, Machine]) -> None:
    """Write a configuration that lists only these machines, with these names."""
    cluster = {
        "name": "prod",
        "store": "backups",
        "etcd": {
            "endpoints": [f"https://{machine.address}:2379" for machine in nodes.values()],
            "cacert": f"{_PKI}/ca.crt",
            "cert": f"{_PKI}/healthcheck-client.crt",
            "key": f"{_PKI}/healthcheck-client.key",
        },
        "control_plane": {
            "platform": "static-pod",
            "nodes": [{"name": name, "address": machine.address} for name, machine in nodes.items()],
        },
    }
    config = {
        "stores": [{"name": "backups", "s3": {"bucket": "company-backups", "region": "eu-central-1"}}],
        "encryption": {"identity_files": ["etcd-dr.key"]},
        "clusters": [cluster],
    }
    (user.home / "etcd-dr.yaml").write_text(yaml.safe_dump(config))


def recover(user: User, flags: str) -> dict[str, Any]:
    """Plan and run a recovery, assert that both commands exit with status 0, and return the report."""
    user.succeed(f"{CREDENTIALS}\netcd-dr recover plan {flags} -o json > plan.json")
    result = user.succeed(f"{CREDENTIALS}\netcd-dr recover run --plan plan.json --yes -o json")
    report: dict[str, Any] = json.loads(result.stdout)["report"]
    return report


def advice(user: User) -> dict[str, str]:
    return advice_by_code(json.loads(user.run(f"{CREDENTIALS}\netcd-dr status -o json").stdout))


def test_advice_restores_quorum_after_a_machine_is_destroyed(make_site: Callable[..., KubeadmSite]) -> None:
    site = make_site(KubeadmSite, 2)
    root = site.install_and_save_snapshot()
    root.allow_ssh_to(site.machines[1:], site.network)
    configure(root, {machine.name: machine for machine in site.machines})
    site.cluster.kubectl("create", "configmap", "survived")
    site.cluster.destroy("cp2")
    [command] = hint_commands(eventually(lambda: advice(root), lambda codes: "quorum.lost" in codes)["quorum.lost"])

    result = root.run_in_terminal(f"{CREDENTIALS}\n{command}")

    assert result.status == 0, result.output
    assert advice(root).keys().isdisjoint({"quorum.lost", "quorum.unknown", "member.unreachable"})
    assert site.cluster.get_json("configmap", "survived")


def test_rebuilds_from_the_survivor_after_two_of_three_machines_are_destroyed(
    make_site: Callable[..., KubeadmSite],
) -> None:
    """The configured names differ from the Node names, and only the survivor has the last write."""
    site = make_site(KubeadmSite, 3)
    cluster = site.cluster
    survivor, *lost = site.machines
    root = site.install_and_save_snapshot()
    root.allow_ssh_to(lost, site.network)
    configure(root, {f"machine{machine.number}": machine for machine in site.machines})
    cluster.kubectl("create", "configmap", "survived", "--from-literal=word=last")
    # A node that has just joined may not have reported its status yet, and the report identifies nodes by their Leases.
    wait_for("cp3's Lease", lambda: bool(cluster.get_json("lease", "cp3", "--namespace=kube-node-lease")), seconds=120)
    cluster.destroy("cp2", "cp3")

    report = recover(root, "--assume-lost cp2 --assume-lost cp3")

    assert report["way"] == "rebuild"
    assert report["kubernetes"]["pod_ran_on"] == "cp1"
    assert report["kubernetes"]["silent_nodes"] == "cp2, cp3"
    assert "not_asked" not in report["kubernetes"]
    assert cluster.get_json("configmap", "survived")["data"] == {"word": "last"}
    cluster.wait_until_pods_run()

    def has_only_the_survivor() -> bool:
        subsets = cluster.get_json("endpoints", "kubernetes").get("subsets", ())
        return [address["ip"] for subset in subsets for address in subset["addresses"]] == [survivor.address]

    wait_for("the lost machines to leave the kubernetes Service", has_only_the_survivor, seconds=300, every=1)

    # A machine can also be joined manually.
    cluster.kubectl("delete", "node", "cp2", "cp3")
    cluster.join("cp2")
    assert cluster.get_json("configmap", "survived", node="cp2")["data"] == {"word": "last"}


def test_restores_to_a_new_machine_that_is_configured_with_the_old_node_name(
    make_site: Callable[..., KubeadmSite],
) -> None:
    site = make_site(KubeadmSite, 1)
    cluster = site.cluster
    cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    key = (site.install_and_save_snapshot().home / "etcd-dr.key").read_text()
    cluster.destroy("cp1")
    cluster.init("cp2")
    root = site.install(cluster.machines["cp2"])
    (root.home / "etcd-dr.key").write_text(key)
    configure(root, {"cp1": cluster.machines["cp2"]})

    report = recover(root, "--allow-data-loss --allow-cluster-mismatch")

    assert report["way"] == "restore"
    assert report["kubernetes"]["pod_ran_on"] == "cp2"
    assert report["kubernetes"]["silent_nodes"] == "cp1"
    assert cluster.get_json("configmap", "kept", node="cp2")["data"] == {"word": "before"}
    cluster.wait_until_pods_run()

    # Recreate the objects that `kubeadm init` wrote before the restore.
    cluster.kubectl("delete", "node", "cp1", node="cp2")
    root.succeed("kubeadm init phase upload-config kubeadm --config /etc/kubeadm.yaml")
    root.succeed("kubeadm init phase bootstrap-token --config /etc/kubeadm.yaml")
    root.succeed("kubeadm init phase mark-control-plane --node-name cp2")
    node = cluster.get_json("node", "cp2", node="cp2")
    assert "node-role.kubernetes.io/control-plane" in node["metadata"]["labels"]
    root.succeed("kubeadm init phase upload-certs --upload-certs --config /etc/kubeadm.yaml")
    cluster.join("cp3", through="cp2")
    assert cluster.get_json("configmap", "kept", node="cp3")["data"] == {"word": "before"}
