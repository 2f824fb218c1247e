"""An operator records a real cluster, and the command brings it back after a disaster and after a mistake."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from etcd_dr.domain.recovery.journal import parse_plan_file
from etcd_dr.workflows.changes.read import read_change_log
from real.operator_process import OperatorUnderTest
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recovery_rig import RecoveryRig

_PREFIX = "/registry/configmaps/shop/"


class RecordedNodes(RecoveryRig):
    """There is a snapshot, and an operator records all that is written since."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        super().__init__(cluster, directory)
        self.fill_and_save()
        place = directory / "operator"
        place.mkdir()
        recorded = {**self.document["clusters"][0], "changes": {"enabled": True, "interval": "1s"}}
        own = {"scratch_dir": str(place), "operator": {"listen": "127.0.0.1:0"}, "page": {"enabled": False}}
        self.operator = OperatorUnderTest(place, {**self.document, "clusters": [recorded], **own})

    def write_keys(self, *names: str) -> int:
        """Write these keys, and return the last revision once the log in the store has it."""
        with self.cluster.gateway() as gateway:
            revision = max(gateway.put_through((_PREFIX + name).encode(), name.encode()) for name in names)
        log = partial(read_change_log, self.snapshots.archive)
        self.operator.wait_for(
            lambda: any(span.last >= revision for span in log().spans), f"revision {revision} logged"
        )
        return revision

    def next_second(self) -> datetime:
        """Wait for the clock to begin another second, and return that: names of moments have whole seconds."""
        then = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
        self.operator.wait_for(lambda: datetime.now(UTC) >= then, "the next second")
        return then

    def hash_at(self, revision: int) -> object:
        return self.question(
            self.cluster.endpoints[0], lambda member: member.hash_kv(revision=revision, deadline=20.0).hash
        )

    def value_of(self, name: str) -> str:
        return (
            StockTools(self.cluster.binaries).etcdctl(self.cluster, "get", _PREFIX + name, "--print-value-only").strip()
        )


@pytest.fixture
def nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecordedNodes]:
    with RecordedNodes(fresh_cluster(size=1), tmp_path) as made:
        yield made
        made.operator.stop()


@pytest.mark.quick
def test_last_seconds_survive_the_loss_of_all_members_and_a_mistake_is_taken_back(nodes: RecordedNodes) -> None:
    """First every disk is lost; then one key too many is written, and the cluster goes back to before it."""
    last = nodes.write_keys("settings", "prices")
    then = nodes.hash_at(last)
    nodes.wipe("m1")
    printed = re.search(r"etcd-dr recover run (--at \S+)", nodes.cli("recover", "plan").out)
    assert printed is not None
    named = json.loads(nodes.plan(*printed[1].split()).read_text())

    lost, restored = nodes.recover()

    assert lost["chosen"]["moment"]["revision"] == named["chosen"]["moment"]["revision"] == last
    assert "All earlier writes are restored" in lost["chosen"]["loss"]["text"]
    [built] = nodes.facts_of(parse_plan_file(json.dumps(lost).encode(), subject="plan"), "fetch-snapshot")
    assert built["hash"] == then
    assert restored["report"]["verification"]["is_as_predicted"] is True
    assert restored["report"]["real_loss_revisions"] is None
    assert nodes.value_of("prices") == "prices"

    nodes.write_keys("right")
    before = nodes.next_second()
    nodes.next_second()
    nodes.write_keys("mistake")
    child = nodes.spawn("recover", "run", "--at", f"{before:%Y-%m-%dT%H:%M:%SZ}")
    child.answer("Choose a method", "")
    child.answer("Continue with --roll-back", "yes")
    child.expect(r"configmaps in shop: 1 will be deleted\s+\(mistake\)")
    child.sendline(child.confirmation())

    assert child.status_after("prod is recovered and verified") == 0
    assert (nodes.value_of("right"), nodes.value_of("mistake")) == ("right", "")


def test_restore_command_uses_the_change_log(nodes):
    nodes.write_keys("right")
    before = nodes.next_second()
    nodes.next_second()
    nodes.write_keys("mistake")

    to_time = nodes.cli("restore", "--at", f"{before:%Y-%m-%dT%H:%M:%SZ}", "--roll-back", "--yes")

    assert to_time.status == 0, to_time.err
    assert (nodes.value_of("right"), nodes.value_of("mistake")) == ("right", "")

    nodes.write_keys("latest")
    nodes.wipe("m1")
    to_latest = nodes.cli("restore", "--yes")

    assert to_latest.status == 0, to_latest.err
    assert nodes.value_of("latest") == "latest"
