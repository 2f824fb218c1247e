"""Recoveries after kubeadm machines are destroyed. The recovered data still lists their Nodes, pods and endpoints."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.hints import hint_commands
from fakes.polling import eventually
from real.kubeadm.cluster import CONTROL_PLANE_TOLERATIONS
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.reprovisioning import FLAGS, last_report
from real.kubeadm.sites import CREDENTIALS, RELEASE, KubeadmSite
from real.kubeadm.user import User
from real.status_advice import advice_by_code
from tools.node_disk import ADDONS_IMAGE

pytestmark = [pytest.mark.suite("reprovision-faults"), pytest.mark.timeout(1800)]

_PKI = "/etc/kubernetes/pki/etcd"
_APPLICATIONS = "app in (web,db)"
_NEW_NODES = "--new-node cp2=ADDRESS --new-node cp3=ADDRESS"
_OPERATOR = "app.kubernetes.io/component=operator"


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


def create_application(site: KubeadmSite, kind: str, name: str, replicas: int) -> None:
    pod = {
        "containers": [{"name": "app", "image": ADDONS_IMAGE, "args": ["serve"]}],
        "tolerations": CONTROL_PLANE_TOLERATIONS,
    }
    spec = {
        "replicas": replicas,
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
        **({"serviceName": name} if kind == "StatefulSet" else {}),
    }
    workload = {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    site.cluster.kubectl("create", "--validate=false", "-f", "-", stdin=json.dumps(workload))
    site.cluster.kubectl("rollout", "status", f"{kind.lower()}/{name}", "--timeout=240s", seconds=270)


def list_pods(site: KubeadmSite, selector: str) -> list[dict[str, Any]]:
    return site.cluster.get_json("pods", "--all-namespaces", f"--selector={selector}")["items"]


def list_scheduled_snapshots(user: User) -> set[str]:
    listing = json.loads(user.succeed(f"{CREDENTIALS}\netcd-dr snapshot list {FLAGS} -o json").stdout)
    return {snapshot["id"] for snapshot in listing["snapshots"] if snapshot["reason"] == "scheduled"}


def test_one_command_brings_back_the_applications_and_the_backups_of_two_lost_machines(
    make_site: Callable[..., KubeadmSite], stock_program: Callable[[str], Path]
) -> None:
    """The steps form one test, because each depends on the state that the previous step has left."""
    site = make_site(KubeadmSite, 3)
    cluster = site.cluster
    survivor, *lost = site.machines
    cluster.kubectl("label", "nodes", "cp2", "cp3", "example.com/rack=7")
    cluster.kubectl("cordon", "cp1")
    site.install_by_the_readme(stock_program("helm"), cron="* * * * *")
    create_application(site, "Deployment", "web", 2)
    create_application(site, "StatefulSet", "db", 1)
    cluster.kubectl("uncordon", "cp1")
    assert {pod["spec"]["nodeName"] for pod in list_pods(site, _APPLICATIONS) + list_pods(site, _OPERATOR)} <= {
        "cp2",
        "cp3",
    }
    root = site.user(survivor, "root")
    root.allow_ssh_to(lost, site.network)
    cluster.destroy("cp2", "cp3")

    result = root.run_in_terminal(f"{CREDENTIALS}\netcd-dr restore {FLAGS}")

    print(result.output)  # The report of a failed test includes the output.
    assert result.status == 0
    assert result.prompts[-1] == "plan"
    assert "cp2, cp3 are powered off" in result.output
    pods = list_pods(site, _APPLICATIONS)
    assert [pod["spec"]["nodeName"] for pod in pods] == ["cp1"] * 3
    for pod in pods:
        request = f"exec 3<>/dev/tcp/{pod['status']['podIP']}/8080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
        assert "hello" in root.succeed(request).stdout
    report = last_report(root)
    assert report["kubernetes"]["operator"] == "ready"
    assert report["availability"]["available"] == report["availability"]["expected"]
    assert list(map(hint_commands, report["afterwards"])) == [[f"etcd-dr restore {_NEW_NODES}"]]
    assert f"etcd-dr restore {FLAGS} {_NEW_NODES}" in " ".join(result.output.replace("\\\n", "").split())
    earlier = list_scheduled_snapshots(root)
    wait_for("a scheduled snapshot", lambda: bool(list_scheduled_snapshots(root) - earlier), seconds=300, every=10)

    # Both kinds of replacement inherit the label, and can run pods.
    replacements = [cluster.machine(name) for name in ("cp2", "cp3")]
    cluster.distribute_image(["cp2", "cp3"], site.network.directory / f"{RELEASE.name}-image-amd64.tar")
    root.allow_ssh_to(replacements, site.network)
    cluster.join("cp3")
    cluster.wait_for_api("cp3")
    cluster.point_api_name(replacements[0], at=survivor)
    growth = root.run_in_terminal(f"{CREDENTIALS}\netcd-dr restore {FLAGS} --new-node cp2={replacements[0].address}")
    print(growth.output)
    assert growth.status == 0
    assert "prod has grown" in growth.output
    assert "recovery time" not in growth.output
    assert "startupProbe" not in growth.output
    labeled = cluster.get_json("nodes", "--selector=example.com/rack=7")["items"]
    assert [node["metadata"]["name"] for node in labeled] == ["cp2", "cp3"]
    cluster.wait_until_pods_run()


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
