"""Failures on three kubeadm nodes. After each failure, new pods must run on every node and snapshots must resume."""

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

pytestmark = [pytest.mark.suite("disasters"), pytest.mark.timeout(3600)]


def test_three_nodes_without_data_are_restored_from_the_snapshot(three_nodes: ProtectedCluster) -> None:
    """The first node bootstraps a nearly empty cluster, which the restore discards."""
    cluster = three_nodes.cluster
    cluster.kubectl("create", "configmap", "restored", "--from-literal=word=before")
    three_nodes.wait_for_snapshot()

    cluster.cut_power()
    lose_data(*cluster.machines.values())
    cluster.boot()
    cluster.wait_for_api("cp1")
    three_nodes.recover("--allow-data-loss")

    assert cluster.get_json("configmap", "restored")["data"] == {"word": "before"}
    three_nodes.wait_until_healthy()


def test_rebuilds_from_the_only_member_with_data_after_a_power_failure(three_nodes: ProtectedCluster) -> None:
    """Only cp3 has the writes since the last snapshot, and cp1 bootstraps an empty cluster."""
    cluster = three_nodes.cluster
    cluster.kubectl("create", "configmap", "survived", "--from-literal=word=last")

    cluster.cut_power()
    lose_data(cluster.machines["cp1"], cluster.machines["cp2"])
    cluster.boot()
    cluster.wait_for_api("cp1")
    three_nodes.recover("--method", "rebuild", "--member", "cp3")

    assert cluster.get_json("configmap", "survived")["data"] == {"word": "last"}
    three_nodes.wait_until_healthy()


def test_member_whose_files_were_deleted_while_it_ran_is_replaced(three_nodes: ProtectedCluster) -> None:
    """The other members have quorum, so no data is lost."""
    delete_data_of_running(three_nodes.cluster.machines["cp2"])

    three_nodes.recover()

    three_nodes.wait_until_healthy()


def test_expired_api_server_certificate_is_reported_and_needs_no_recovery(three_nodes: ProtectedCluster) -> None:
    machine = three_nodes.cluster.machines["cp2"]

    with expired_certificate(machine, "apiserver-etcd-client"):
        end_container(machine, "kube-apiserver")
        expired = [finding for finding in three_nodes.findings("critical") if finding["code"] == "cert.expired"]
        assessment = three_nodes.run("recover", "assess", "-o", "json")
    end_container(machine, "kube-apiserver")

    assert [finding["member"] for finding in expired] == ["cp2"]
    assert '"way": "nothing"' in assessment.stdout
    three_nodes.wait_until_healthy()


def test_full_disk_is_detected_before_etcd_stops(three_nodes: ProtectedCluster) -> None:
    """etcd preallocates its WAL and keeps running for a while, so freeing disk space is enough."""
    machine = three_nodes.cluster.machines["cp2"]

    fill_disk(machine)
    full = [finding for finding in three_nodes.findings("critical") if finding["code"] == "disk.full"]
    free_disk(machine)

    assert [finding["member"] for finding in full] == ["cp2"]
    three_nodes.wait_until_healthy()


def test_kubeadm_join_works_after_the_printed_removal_of_a_destroyed_machine(three_nodes: ProtectedCluster) -> None:
    cluster = three_nodes.cluster
    cluster.destroy("cp3")

    assessment = three_nodes.run("recover", "assess").stdout
    removal = re.search(r"crictl exec .* member remove [0-9a-f]+", assessment)
    assert removal is not None, assessment
    assert "--new-node cp3=ADDRESS" in assessment, assessment
    cluster.machines["cp1"].run("sh", "-c", removal[0])
    cluster.delete_node("cp3")
    cluster.join("cp3")
    three_nodes.trust_machines()

    three_nodes.wait_until_healthy()
