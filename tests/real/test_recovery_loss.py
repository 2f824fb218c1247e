"""The loss that a restore reports on a real etcd, and where the discarded writes are kept."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.domain.members.observation import ClockReading
from fakes.polling import eventually
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture(autouse=True)
def exact_node_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Report the true clock offset of a local node, which is zero.

    A measured offset is wrong by up to 0.5 s plus half the round trip. That error could reverse the order of the
    snapshot and the creation of the data directory, which are only about a second apart in these tests.
    """
    monkeypatch.setattr(ClockReading, "between", lambda *_, **__: ClockReading(offset_seconds=0, resolution_seconds=0))


@pytest.fixture
def nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> LocalNodes:
    """One member with 50 keys, and a snapshot of them."""
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    nodes.fill_and_save()
    return nodes


def write(nodes: LocalNodes, revisions: int) -> None:
    with nodes.cluster.gateway() as gateway:
        for number in range(revisions):
            gateway.put_with_retries(b"/registry/later/%d" % number, b"later")


def bootstrap_again(nodes: LocalNodes) -> None:
    nodes.wipe("m1")
    nodes.cluster.member("m1").start()


def test_restore_of_an_emptied_cluster_points_to_the_discarded_writes(nodes: LocalNodes, tmp_path: Path) -> None:
    bootstrap_again(nodes)
    write(nodes, 20)
    plan = nodes.plan("--allow-data-loss")

    result = nodes.cli("recover", "run", "--plan", plan, "--yes")

    assert result.status == 0, result.err
    assert "20 revisions so far" in result.out
    assert {path.name for path in tmp_path.glob("state/prod/recoveries/*/work/*")} <= {".held", "copies"}
    [report] = tmp_path.glob("state/prod/recoveries/*/report.md")
    [command] = re.findall(r"etcd-dr (snapshot download .*) --to discarded.db", report.read_text())
    assert re.search(r"safety snapshot  +(\S+)", result.out)[1] in command
    assert nodes.cli(*shlex.split(command), "--to", tmp_path / "discarded.db").status == 0
    assert b"/registry/later/19" in (tmp_path / "discarded.db").read_bytes()


def test_emptied_cluster_that_passed_the_snapshot_revision_has_an_unknown_loss(nodes: LocalNodes) -> None:
    bootstrap_again(nodes)
    write(nodes, 70)

    plan, result = nodes.recover("--allow-data-loss")

    assert plan["chosen"]["loss"]["revisions"] is None
    assert result["report"]["real_loss_revisions"] is None


def test_report_counts_the_writes_after_the_plan_was_created(nodes: LocalNodes) -> None:
    # File times have a resolution of one second, and the data directory must be known to predate the snapshot.
    created_at = int(time.time())
    eventually(lambda: time.time() >= created_at + 1)
    assert nodes.cli("snapshot", "save").status == 0
    write(nodes, 5)
    plan = nodes.plan("--allow-data-loss")
    write(nodes, 7)

    result = nodes.cli("recover", "run", "--plan", plan, "--yes", "-o", "json").document

    report = result["report"]
    assert report["planned_loss"]["revisions"] == 5
    assert report["real_loss_revisions"] == 12
    assert result["unencrypted_copies"] == []
