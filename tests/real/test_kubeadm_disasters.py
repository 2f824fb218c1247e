"""One disaster after another on three kubeadm nodes: each ends with new pods on every node, and a new snapshot."""

from __future__ import annotations

import re

import pytest

from real.kubeadm.disasters import (
    delete_data_of_running,
    end_container,
    expired_certificate,
    fill_disk,
    free_disk,
    lose_data,
)
from real.kubeadm.protected import ProtectedCluster

pytestmark = [pytest.mark.matrix, pytest.mark.timeout(3600)]


def test_three_nodes_without_data_are_restored_from_the_snapshot(standing_cluster: ProtectedCluster) -> None:
    """The first node has begun a new and nearly empty cluster by itself, which the restore gives up."""
    cluster = standing_cluster.cluster
    cluster.kubectl("create", "configmap", "restored", "--from-literal=word=before")
    standing_cluster.wait_for_snapshot()

    cluster.cut_power()
    lose_data(*cluster.machines.values())
    cluster.boot()
    cluster.wait_for_api("cp1")
    standing_cluster.recover("--roll-back")

    assert cluster.ask("configmap", "restored")["data"] == {"word": "before"}
    standing_cluster.wait_until_whole()


def test_survivor_of_a_power_cut_gives_its_data_to_the_others(standing_cluster: ProtectedCluster) -> None:
    """What was written after the last snapshot is on the third node only; the first one began a new cluster."""
    cluster = standing_cluster.cluster
    cluster.kubectl("create", "configmap", "survived", "--from-literal=word=last")

    cluster.cut_power()
    lose_data(cluster.machines["cp1"], cluster.machines["cp2"])
    cluster.boot()
    cluster.wait_for_api("cp1")
    standing_cluster.recover("--way", "rebuild", "--member", "cp3")

    assert cluster.ask("configmap", "survived")["data"] == {"word": "last"}
    standing_cluster.wait_until_whole()


def test_member_whose_files_were_deleted_while_it_ran_is_replaced(standing_cluster: ProtectedCluster) -> None:
    """The others hold the quorum, and nothing is lost."""
    delete_data_of_running(standing_cluster.cluster.machines["cp2"])

    standing_cluster.recover()

    standing_cluster.wait_until_whole()


def test_expired_certificate_is_named_and_not_taken_for_etcds_fault(standing_cluster: ProtectedCluster) -> None:
    """An API server that cannot start has its own reason: nothing is to be recovered."""
    machine = standing_cluster.cluster.machines["cp2"]

    with expired_certificate(machine, "apiserver-etcd-client", authority="etcd/ca"):
        end_container(machine, "kube-apiserver")
        expired = [each for each in standing_cluster.findings("critical") if each["code"] == "cert.expired"]
        advised = standing_cluster.run("recover", "assess", "-o", "json")
    end_container(machine, "kube-apiserver")

    assert [each["member"] for each in expired] == ["cp2"]
    assert '"way": "nothing"' in advised.stdout
    standing_cluster.wait_until_whole()


def test_full_disk_is_found_before_etcd_stops(standing_cluster: ProtectedCluster) -> None:
    """etcd's log has room to go on for a while; once there is room again, nothing is left to recover."""
    machine = standing_cluster.cluster.machines["cp2"]

    fill_disk(machine)
    full = [each for each in standing_cluster.findings("critical") if each["code"] == "disk.full"]
    free_disk(machine)

    assert [each["member"] for each in full] == ["cp2"]
    standing_cluster.wait_until_whole()


def test_new_machine_takes_the_place_of_one_that_burned(standing_cluster: ProtectedCluster) -> None:
    """The advice leads there: the old member leaves the list, and the machine joins with kubeadm."""
    cluster = standing_cluster.cluster
    cluster.replace("cp3")
    standing_cluster.trust_machines()

    advised = standing_cluster.run("recover", "assess").stdout
    removal = re.search(r"crictl exec .* member remove [0-9a-f]+", advised)
    assert removal is not None, advised
    assert "kubeadm join" in advised
    cluster.machines["cp1"].run("sh", "-c", removal[0])
    cluster.forget_node("cp3")
    cluster.join("cp3")

    standing_cluster.wait_until_whole()
