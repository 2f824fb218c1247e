"""Restore a lost cluster to new machines, and clone a cluster without changing the original."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pexpect
import pytest

from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recovering_nodes import Nodes

FreshCluster = Callable[..., LocalCluster]


def nodes_at(directory: Path, cluster: LocalCluster) -> Nodes:
    """Return a cluster with nodes and a store of its own."""
    directory.mkdir()
    return Nodes(cluster, directory)


@pytest.fixture
def old(fresh_cluster: FreshCluster, tmp_path: Path) -> Nodes:
    nodes = nodes_at(tmp_path / "old", fresh_cluster(size=1))
    nodes.fill_and_save()
    return nodes


def copy_of(old: Nodes, cluster: LocalCluster) -> Nodes:
    """Return a cluster under another name, with the snapshot of the original in its store."""
    new, file = nodes_at(old.directory.with_name("new"), cluster), old.directory.with_name("prod.db")
    new.document["clusters"][0]["name"] = "copy"
    new.write()
    assert old.cli("snapshot", "fetch", "latest", "--to", file).status == 0
    assert new.cli("snapshot", "import", file).status == 0
    return new


def last_value(nodes: Nodes) -> str:
    return StockTools(nodes.cluster.binaries).etcdctl(nodes.cluster, "get", "/registry/49", "--print-value-only")


def test_new_machines_go_on_in_the_store_of_a_lost_cluster(
    old: Nodes, fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    """They need the store alone; that the empty cluster is given up has to be said."""
    new = nodes_at(tmp_path / "new", fresh_cluster(size=1))
    old.wipe("m1")
    new.document["stores"] = old.document["stores"]
    new.write()

    assert new.cli("recover", "plan").status != 0
    new.recover("--way", "restore", "--roll-back")

    assert last_value(new) == "v" * 100 + "\n"


def test_copy_has_the_data_and_writes_nothing_to_the_original_store(old: Nodes, fresh_cluster: FreshCluster) -> None:
    before, new = sorted((old.directory / "store").rglob("*")), copy_of(old, fresh_cluster(size=1))

    new.recover("--snapshot", "latest", "--roll-back")

    assert last_value(new) == "v" * 100 + "\n"
    assert sorted((old.directory / "store").rglob("*")) == before


def test_copy_on_machines_without_etcd_asks_about_the_original(old: Nodes, fresh_cluster: FreshCluster) -> None:
    """Its members cannot be seen from there; no answer and no advice may cost them their data."""
    new = copy_of(old, fresh_cluster(size=1, name_prefix="new"))
    new.wipe("new1")

    child = new.spawn("recover", "run", "--snapshot", "latest")
    child.expect(r"running\s+in\s+another\s+cluster")
    child.answer("", "l")
    child.expect("Choose a method")
    child.sendline("")
    child.expect(r"do\s+not\s+change\s+that\s+member")
    child.answer("", "q")
    child.expect(pexpect.EOF)

    assert old.cluster.member("m1").is_running


@pytest.mark.parametrize("has_its_id", [True, False], ids=["same-id", "another-id"])
def test_command_that_was_printed_still_brings_the_data_back(
    fresh_cluster: FreshCluster, tmp_path: Path, has_its_id: bool
) -> None:
    """An empty etcd starts in the place of a lost one: health says so, and its snapshots are not preferred."""
    cluster = fresh_cluster(size=1)
    nodes, [member] = Nodes(cluster, tmp_path), cluster.members
    nodes.fill_and_save()
    good = nodes.cli("snapshot", "show", "latest", "-o", "json").document["id"]
    member.wipe()
    if not has_its_id:  # as after an earlier recovery, which gave the cluster that was lost an id of its own
        member.settings = replace(member.settings, cluster_token="its-first-one")
        cluster.write_node_files(tmp_path / "nodes")
    member.start()
    member.wait_until_healthy()

    health = nodes.cli("health", "-o", "json")
    assessed = nodes.cli("recover", "assess", "-o", "json").document
    planned = nodes.cli("recover", "plan", "--roll-back")
    saved = nodes.cli("snapshot", "save")
    chosen = nodes.cli("snapshot", "show", "latest-verified", "-o", "json").document["id"]
    printed = re.search(r"run:\n +etcd-dr recover run (.*--roll-back.*)", planned.out)

    assert "data.older_than_snapshot" in {each["code"] for each in health.document["findings"]}
    assert not any(way["is_recommended"] for way in assessed["candidates"])
    assert (saved.status == 0, chosen) == (has_its_id, good)
    assert printed is not None
    nodes.recover(*shlex.split(printed[1]))
    assert (
        len(StockTools(cluster.binaries).etcdctl(cluster, "get", "/registry/", "--prefix", "--keys-only").split()) == 50
    )
    assert nodes.cli("snapshot", "show", "latest-verified", "-o", "json").document["id"] > good
