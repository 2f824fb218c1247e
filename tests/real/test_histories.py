"""What the CLI reports and restores after real etcd was cloned, moved, restored by hand or rolled back."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.programs import free_ports
from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdProcess, LocalCluster

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> LocalNodes:
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    nodes.fill_and_save()
    assert nodes.cli("snapshot", "download", "--to", tmp_path / "first.db").status == 0
    return nodes


def restore_by_hand(nodes: LocalNodes, snapshot: Path) -> None:
    [member] = nodes.cluster.members
    member.wipe()
    StockTools(nodes.cluster.binaries).etcdutl("snapshot", "restore", snapshot, "--data-dir", member.data_dir)
    member.start()
    member.wait_until_healthy()


def write_and_save(nodes: LocalNodes, *values: bytes) -> str:
    with nodes.cluster.gateway() as gateway:
        for value in values:
            gateway.put_with_retries(b"/site", value)
    return nodes.cli("snapshot", "save", "-o", "json").document["snapshot"]["id"]


def restore_after_disk_loss(nodes: LocalNodes, *args: str) -> str:
    nodes.cluster.members[0].wipe()
    plan, _ = nodes.recover(*args)
    assert not plan.get("is_store_foreign")
    return plan["chosen"]["target"]


def reports(nodes: LocalNodes, code: str) -> bool:
    return code in nodes.cli("status", "-o", "json").out


def test_a_cluster_and_its_clone_each_get_their_own_data_back(
    nodes: LocalNodes, fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Both were restored with only --data-dir, so they have the same cluster ID, member ID and peer URL."""
    (tmp_path / "staging").mkdir()
    staging = LocalNodes(fresh_cluster(size=1), tmp_path / "staging")
    staging.document["stores"] = nodes.document["stores"]
    staging.write()
    for site in (nodes, staging):
        restore_by_hand(site, tmp_path / "first.db")
    own = write_and_save(nodes, b"production")
    cloned = write_and_save(staging, b"staging", b"staging")

    assert not reports(nodes, "data.older_than_snapshot")
    assert restore_after_disk_loss(staging) == cloned
    assert restore_after_disk_loss(nodes) == own
    assert restore_after_disk_loss(staging, "--snapshot", own) == own
    assert reports(staging, "cluster.cloned")
    assert staging.cli("snapshot", "save", "--accept-new-cluster-id").status == 0
    assert not reports(staging, "cluster.cloned")


def test_only_the_pin_of_a_user_accepts_a_history(nodes: LocalNodes, tmp_path: Path) -> None:
    last = write_and_save(nodes, b"lost", b"lost")
    restore_by_hand(nodes, tmp_path / "first.db")

    nodes.cli("upgrade", "check", "--to", "3.6", "--pin-snapshot")
    assert list(tmp_path.glob("store/**/pin.json"))
    assert reports(nodes, "cluster.began_anew")

    assert last in nodes.cli("snapshot", "pin", "latest").err
    assert not reports(nodes, "cluster.began_anew")


def test_a_new_client_port_is_the_same_member_but_a_copy_of_its_disk_is_a_clone(
    nodes: LocalNodes, tmp_path: Path
) -> None:
    [member] = nodes.cluster.members
    new_port, copy_port, copy_peer_port = free_ports(3)

    def save_from(process: EtcdProcess) -> dict[str, Any]:
        process.start()
        process.wait_until_healthy()
        nodes.document["clusters"][0]["etcd"]["endpoints"] = [process.endpoint]
        nodes.write()
        return nodes.cli("snapshot", "save", "-o", "json").document["snapshot"]

    def latest() -> str:
        return nodes.cli("snapshot", "show", "latest-verified", "-o", "json").document["id"]

    member.stop()
    member.settings = replace(member.settings, client_port=new_port)
    moved = save_from(member)
    assert latest() == moved["id"]
    assert not reports(nodes, "cluster.cloned")

    member.stop()
    copy_dir = shutil.copytree(member.data_dir, tmp_path / "copy")
    settings = replace(member.settings, data_dir=copy_dir, client_port=copy_port, peer_port=copy_peer_port)
    copy = EtcdProcess(
        settings, binaries=member.binaries, log=tmp_path / "copy.log", client_tls=nodes.cluster.client_tls
    )
    member.start()
    member.wait_until_healthy()
    try:
        save_from(copy)
        assert reports(nodes, "cluster.cloned")
    finally:
        copy.stop()
    assert latest() == moved["id"]
