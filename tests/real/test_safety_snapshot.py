"""The safety snapshot of an emptied cluster is marked, and is never selected without a warning."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from builders.recovery import after_step
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def emptied(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    """A cluster that had 200 keys in its snapshot, lost its disk, and has accepted 5 writes since."""
    with RecoveryDriver(fresh_cluster(size=1), tmp_path) as driver:
        driver.fill(200)
        driver.take_snapshot()
        driver.wipe("m1")
        driver.cluster.member("m1").start()
        driver.fill(5)
        driver.options = PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True)
        yield driver


def test_safety_snapshot_is_marked_and_at_warns_before_it_selects_it(emptied: RecoveryDriver, tmp_path: Path) -> None:
    good = emptied.snapshots.catalog.newest
    default_sources = []

    def after_snapshot():
        default_sources.append(emptied.snapshots.catalog.newest_verified)
        time.sleep(1)  # --at has a resolution of one second, and must distinguish the snapshots

    emptied.run(emptied.recommended_plan(), on_entry=after_step("take-snapshot", after_snapshot))

    _, safety, _ = emptied.snapshots.catalog.snapshots
    assert default_sources[0].id == good.id  # a recovery that is interrupted here must not prefer the empty data
    listed = emptied.cli("snapshot", "list", "-o", "json").document["snapshots"]
    assert [snapshot["caution"] and snapshot["caution"]["kind"] for snapshot in listed] == [
        None,
        "emptied-cluster",
        None,
    ]
    [row] = [line for line in emptied.cli("snapshot", "list").out.splitlines() if line.startswith(str(safety.id))]
    assert row.endswith("emptied cluster")

    warning = f"warning: snapshot {safety.id} was taken after the cluster had lost its data"
    at = safety.taken_at.isoformat()
    planned = emptied.cli("recover", "plan", "--method", "restore", "--allow-data-loss", "--at", at)
    fetched = emptied.cli("snapshot", "download", "--at", at, "--to", tmp_path / "fetched.db", "--quiet")
    assert warning in " ".join(planned.out.split())
    assert warning in " ".join(fetched.err.split())
