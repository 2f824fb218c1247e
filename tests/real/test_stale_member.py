"""The age of the data in snapshots of real members, with and without quorum."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("recovery")


def save(nodes: LocalNodes) -> dict[str, Any]:
    result = nodes.cli("snapshot", "save", "-o", "json")
    assert result.status == 0, result.err
    return dict(result.document["snapshot"])


def test_snapshots_of_a_survivor_without_quorum_do_not_reset_the_loss(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    nodes = LocalNodes(fresh_cluster(size=3), tmp_path)
    good = save(nodes)
    survivor = nodes.cluster.member("m1")
    survivor.pause()
    with nodes.cluster.member("m2").gateway() as gateway:
        gateway.put_with_retries(b"/registry/missed", b"acknowledged")
    written_at = datetime.now(UTC)
    nodes.wipe("m2", "m3")
    survivor.resume()

    stale = [save(nodes), save(nodes)]
    nodes.wipe("m1")
    true_loss = datetime.now(UTC) - written_at
    assessment = nodes.cli("recover", "assess", "-o", "json").document

    assert good["current_at"] == good["taken_at"]
    assert [snapshot["current_at"] for snapshot in stale] == [good["taken_at"]] * 2
    [restore] = [candidate for candidate in assessment["candidates"] if candidate["is_recommended"]]
    assert restore["target"] == stale[-1]["id"]
    assert restore["loss"]["seconds"] >= true_loss.total_seconds()


def test_snapshots_of_an_idle_single_member_are_current(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)

    snapshots = [save(nodes), save(nodes)]

    assert [snapshot["current_at"] for snapshot in snapshots] == [snapshot["taken_at"] for snapshot in snapshots]
