"""The safety snapshot of an emptied cluster is marked, and is never selected without a warning."""

import time

import pytest

from builders.recovery import when_done
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from real.recovery_rig import RecoveryRig


@pytest.fixture
def emptied(fresh_cluster, tmp_path):
    """A cluster that had 200 keys in its snapshot, lost its disk, and has accepted 5 writes since."""
    with RecoveryRig(fresh_cluster(size=1), tmp_path) as rig:
        rig.fill(200)
        rig.take_snapshot()
        rig.wipe("m1")
        rig.cluster.member("m1").start()
        rig.fill(5)
        rig.options = PlanOptions(method=RecoveryMethod.RESTORE, roll_back=True)
        yield rig


def test_safety_snapshot_is_marked_and_at_warns_before_it_selects_it(emptied, tmp_path):
    good = emptied.snapshots.catalog.newest
    default_sources = []

    def after_snapshot():
        default_sources.append(emptied.snapshots.catalog.newest_verified)
        time.sleep(1)  # snapshot times are whole seconds, and --at must be able to tell them apart

    emptied.run(emptied.advised_plan(), on_entry=when_done("take-snapshot", after_snapshot))

    _, safety, _ = emptied.snapshots.catalog.snapshots
    assert default_sources[0].id == good.id  # a recovery that is interrupted here must not prefer the empty data
    listed = emptied.cli("snapshot", "list", "-o", "json").document["snapshots"]
    assert [each["caution"] and each["caution"]["kind"] for each in listed] == [None, "emptied-cluster", None]
    [row] = [line for line in emptied.cli("snapshot", "list").out.splitlines() if line.startswith(str(safety.id))]
    assert row.endswith("emptied cluster")

    warning = f"warning: snapshot {safety.id} was taken after the cluster had lost its data"
    at = safety.taken_at.isoformat()
    planned = emptied.cli("recover", "plan", "--way", "restore", "--roll-back", "--at", at)
    fetched = emptied.cli("snapshot", "fetch", "--at", at, "--to", tmp_path / "fetched.db", "--quiet")
    assert warning in " ".join(planned.out.split())
    assert warning in " ".join(fetched.err.split())
