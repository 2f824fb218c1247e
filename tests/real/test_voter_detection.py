"""Determines the voters when etcd's own records contradict each other."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("monitoring")

FreshCluster = Callable[..., LocalCluster]


@pytest.mark.every_etcd
def test_learner_with_an_updated_peer_url_does_not_count_toward_quorum(
    fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    """Up to etcd 3.6, the member list shows this learner as a voter, which would make two of three a majority."""
    cluster = fresh_cluster(size=2)
    learner = cluster.add_learner("m3")
    with cluster.gateway() as gateway:
        listed = gateway.call_with_retries("/v3/cluster/member/list", {})["members"]
        [member_id] = [member["ID"] for member in listed if member.get("isLearner")]
        gateway.call_with_retries(
            "/v3/cluster/member/update", {"ID": member_id, "peerURLs": [learner.settings.peer_url]}
        )
        gateway.put_with_retries(b"/registry/after", b"v")
    nodes = LocalNodes(cluster, tmp_path)

    health = nodes.cli("health", "-o", "json").document
    nodes.cli("snapshot", "save")
    snapshot = nodes.cli("snapshot", "show", "-o", "json").document
    nodes.wipe("m2")
    assessment = nodes.cli("recover", "assess", "-o", "json").document

    assert health["quorum"]["voters"] == 2
    assert health["quorum"]["tolerance"] == 0
    learners = {member["name"] for member in snapshot["manifest"]["topology"] if member["is_learner"]}
    # etcd 3.4 does not store the raft voter configuration in its database.
    assert learners == ({"m3"} if cluster.binaries.release >= (3, 5) else set())
    assert assessment["standing"] == "lost-for-good"
    assert {member["name"] for member in assessment["members"] if member["is_voter"]} == {"m1", "m2"}
