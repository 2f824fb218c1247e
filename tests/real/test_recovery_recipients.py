"""The recipients of a recovery's snapshots if none are configured, with a real cluster on local nodes."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("recovery")


class RotatedCluster:
    """A stopped member with an unsigned snapshot for each of two keys. No recipient is configured anymore."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        self.nodes = nodes = LocalNodes(cluster, directory)
        self.old_key = directory / "old.key"
        self.new_key = directory / "new.key"
        for key in (self.old_key, self.new_key):
            self.new_recipient = nodes.cli("config", "keygen", "--to", key).out.strip()
            nodes.document["encryption"] = {"recipients": [self.new_recipient]}
            nodes.write()
            nodes.fill_and_save()
        nodes.document["encryption"] = {}
        nodes.write()
        nodes.stop("m1")

    def recipients_of_new_snapshots(self) -> list[list[str]]:
        manifests = (json.loads(path.read_text()) for path in (self.nodes.directory / "store").rglob("manifest.json"))
        return [
            manifest["stages"][-1]["parameters"]["recipients"]
            for manifest in manifests
            if manifest["reason"] == "recovery"
        ]


@pytest.fixture
def rotated(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> RotatedCluster:
    return RotatedCluster(fresh_cluster(size=1), tmp_path)


def test_retired_key_does_not_receive_new_data(rotated: RotatedCluster) -> None:
    nodes = rotated.nodes
    command = ("recover", "run", "--plan", nodes.plan("--identity", str(rotated.old_key)), "--yes")

    refused = nodes.cli(*command, "--identity", rotated.old_key)

    assert refused.status == 78
    assert f"--yes --recipient {rotated.new_recipient}" in refused.err
    assert not nodes.is_running("m1")

    finished = nodes.cli(*command, "--identity", rotated.old_key, "--identity", rotated.new_key)

    assert finished.status == 0, finished.err
    assert rotated.recipients_of_new_snapshots() == [[rotated.new_recipient]]


def test_user_chooses_the_recipients_in_a_terminal(rotated: RotatedCluster) -> None:
    child = rotated.nodes.spawn("recover", "run", "--identity", str(rotated.old_key))

    child.answer("Choose a method", "")
    child.answer("Choose the encryption of new snapshots", "1")
    child.sendline(child.confirmation())

    assert child.status_after("report") == 0
    assert rotated.recipients_of_new_snapshots() == [[rotated.new_recipient]]
