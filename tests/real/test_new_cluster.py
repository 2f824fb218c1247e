"""Restore a lost cluster to new machines, and clone a cluster without changing the original."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pexpect
import pytest

from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("recovery")

FreshCluster = Callable[..., LocalCluster]


def nodes_at(directory: Path, cluster: LocalCluster) -> LocalNodes:
    """Configure a cluster with its own nodes and store."""
    directory.mkdir()
    return LocalNodes(cluster, directory)


@pytest.fixture
def old(fresh_cluster: FreshCluster, tmp_path: Path) -> LocalNodes:
    nodes = nodes_at(tmp_path / "old", fresh_cluster(size=1))
    nodes.fill_and_save()
    return nodes


def copy_of(old: LocalNodes, cluster: LocalCluster) -> LocalNodes:
    """Return a cluster under another name, with the snapshot of the original in its store."""
    new = nodes_at(old.directory.with_name("new"), cluster)
    file = old.directory.with_name("prod.db")
    new.document["clusters"][0]["name"] = "copy"
    new.write()
    assert old.cli("snapshot", "download", "latest", "--to", file).status == 0
    assert new.cli("snapshot", "import", file).status == 0
    return new


def last_value(nodes: LocalNodes) -> str:
    return StockTools(nodes.cluster.binaries).etcdctl(nodes.cluster, "get", "/registry/49", "--print-value-only")


def test_new_machines_restore_from_the_store_of_a_lost_cluster(
    old: LocalNodes, fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    """Discarding the new, empty cluster requires --allow-data-loss."""
    new = nodes_at(tmp_path / "new", fresh_cluster(size=1))
    old.wipe("m1")
    new.document["stores"] = old.document["stores"]
    new.write()

    assert new.cli("recover", "plan").status != 0
    new.recover("--method", "restore", "--allow-data-loss")

    assert last_value(new) == "v" * 100 + "\n"


def test_copy_has_the_data_and_writes_nothing_to_the_original_store(
    old: LocalNodes, fresh_cluster: FreshCluster
) -> None:
    before = sorted((old.directory / "store").rglob("*"))
    new = copy_of(old, fresh_cluster(size=1))

    new.recover("--snapshot", "latest", "--allow-data-loss")

    assert last_value(new) == "v" * 100 + "\n"
    assert sorted((old.directory / "store").rglob("*")) == before


def test_clone_on_empty_machines_warns_about_the_original_members(old: LocalNodes, fresh_cluster: FreshCluster) -> None:
    """The clone cannot see the original members, so no prompt or hint may lead to the loss of their data."""
    new = copy_of(old, fresh_cluster(size=1, name_prefix="new"))
    new.wipe("new1")

    child = new.spawn("recover", "run", "--snapshot", "latest")
    child.expect(r"running\s+in\s+another\s+cluster")
    child.answer("", "l")
    child.expect(r"excluded\s+from\s+the\s+new\s+cluster")
    child.answer("Choose a method", "")
    child.confirmation()
    child.sendline("q")
    child.expect(pexpect.EOF)
    plan = new.plan("--snapshot", "latest", "--assume-lost", "m1")

    assert "do not change that member" in plan.read_text()
    assert old.cluster.member("m1").is_running


@pytest.mark.parametrize("has_same_id", [True, False], ids=["same-id", "another-id"])
def test_printed_command_restores_a_cluster_that_was_bootstrapped_empty(
    fresh_cluster: FreshCluster, tmp_path: Path, has_same_id: bool
) -> None:
    """`status health` reports the data loss, and snapshots of the empty cluster are not selected."""
    cluster = fresh_cluster(size=1)
    nodes = LocalNodes(cluster, tmp_path)
    [member] = cluster.members
    nodes.fill_and_save()
    good = nodes.cli("snapshot", "show", "latest", "-o", "json").document["id"]
    member.wipe()
    if not has_same_id:  # For example, an earlier recovery gave the lost cluster a new ID.
        member.settings = replace(member.settings, cluster_token="its-first-one")
        cluster.write_node_files(tmp_path / "nodes")
    member.start()
    member.wait_until_healthy()

    health = nodes.cli("health", "-o", "json")
    assessed = nodes.cli("recover", "assess", "-o", "json").document
    planned = nodes.cli("recover", "plan", "--allow-data-loss")
    saved = nodes.cli("snapshot", "save")
    chosen = nodes.cli("snapshot", "show", "latest-verified", "-o", "json").document["id"]
    printed = re.search(r"run:\n +etcd-dr recover run (.*--allow-data-loss.*)", planned.out)

    assert "data.older_than_snapshot" in {finding["code"] for finding in health.document["findings"]}
    assert not any(candidate["is_recommended"] for candidate in assessed["candidates"])
    assert (saved.status == 0) == has_same_id
    assert chosen == good
    assert printed is not None
    nodes.recover(*shlex.split(printed[1]))
    assert (
        len(StockTools(cluster.binaries).etcdctl(cluster, "get", "/registry/", "--prefix", "--keys-only").split()) == 50
    )
    assert nodes.cli("snapshot", "show", "latest-verified", "-o", "json").document["id"] > good
