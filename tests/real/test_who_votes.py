"""Who votes where real members' own records contradict each other."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from real.peers.local_cluster import LocalCluster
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
