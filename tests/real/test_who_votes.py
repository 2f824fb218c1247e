"""Who votes, and who is a member at all, where real members' own records contradict each other."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, LocalCluster, find_etcd_binaries
from real.recovering_nodes import Nodes

FreshCluster = Callable[..., LocalCluster]


@pytest.mark.every_etcd
def test_learner_whose_address_was_changed_brings_no_quorum_back(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """Up to 3.6 the member list calls it a voter: two of three would be a majority, and one of two is none."""
    cluster = fresh_cluster(size=2)
    learner = cluster.add_learner("m3")
    with cluster.gateway() as gateway:
        listed = gateway.call_through("/v3/cluster/member/list", {})["members"]
        [member_id] = [member["ID"] for member in listed if member.get("isLearner")]
        gateway.call_through("/v3/cluster/member/update", {"ID": member_id, "peerURLs": [learner.settings.peer_url]})
        gateway.put_through(b"/registry/after", b"v")
    nodes = Nodes(cluster, tmp_path)

    held = nodes.cli("health", "-o", "json").document
    nodes.cli("snapshot", "save")
    shown = nodes.cli("snapshot", "show", "-o", "json").document
    nodes.wipe("m2")
    lost = nodes.cli("recover", "assess", "-o", "json").document

    assert (held["quorum"]["voters"], held["quorum"]["tolerance"]) == (2, 0)
    learners = {each["name"] for each in shown["manifest"]["topology"] if each["is_learner"]}
    assert learners == (
        {"m3"} if cluster.binaries.release >= (3, 5) else set()
    )  # 3.4 writes no votes into its database
    assert lost["standing"] == "lost-for-good"
    assert {each["name"] for each in lost["members"] if each["is_voter"]} == {"m1", "m2"}


def test_members_that_a_restore_left_in_the_database_are_named_until_they_are_gone(tmp_path: Path) -> None:
    """etcdctl 3.4 leaves them there; a start with a newer 3.5 clears them, and nothing else is needed."""
    at_hand = find_etcd_binaries(os.environ)
    old = next((each for each in at_hand if each.release[:2] == (3, 4)), None)
    middle = next((each for each in at_hand if (3, 5) <= each.release < (3, 5, 26)), None)
    newer = next((each for each in at_hand if (3, 5, 26) <= each.release < (3, 6)), None)
    if old is None or middle is None or newer is None:
        pytest.skip("this takes etcd 3.4, one before 3.5.26 and a newer 3.5: run `make tools`")
    file = tmp_path / "old.db"
    with LocalCluster(tmp_path / "old", binaries=old, settings=ClusterSettings(size=1, name_prefix="old")) as before:
        StockTools(old).save_snapshot(before, file)

    with LocalCluster(tmp_path / "new", binaries=middle, settings=ClusterSettings(size=1)) as cluster:
        [member] = cluster.members
        member.wipe()
        known = (
            f"--initial-cluster=m1={member.settings.peer_url}",
            f"--initial-advertise-peer-urls={member.settings.peer_url}",
        )
        StockTools(old).etcdutl("snapshot", "restore", file, "--name=m1", f"--data-dir={member.data_dir}", *known)
        member.start()
        member.wait_until_healthy()
        nodes = Nodes(cluster, tmp_path)
        told = nodes.cli("snapshot", "save")
        found = nodes.cli("health", "-o", "json").document["findings"]
        member.stop()
        member.binaries = newer
        member.start()
        member.wait_until_healthy()
        quiet = nodes.cli("snapshot", "save")
        afterwards = nodes.cli("health", "-o", "json").document["findings"]

    assert "old1 (" in told.out
    assert [each["severity"] for each in found if each["code"] == "members.removed_in_database"] == ["warning"]
    assert "members.removed_in_database" not in {each["code"] for each in afterwards}
    assert "old1" not in quiet.out
