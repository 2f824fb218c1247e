"""The same recovery on nodes behind real sshd: static pods that a kubelet keeps starting, and systemd units."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.domain.recovery.journal import RecoveryState
from etcd_dr.errors import StepFailed
from real.peers.control_planes import Plane
from real.recovery_rig import RecoveryRig, expecting_another_cluster
from rows import bend

pytestmark = pytest.mark.matrix


@pytest.fixture(params=["static-pod", "systemd"])
def plane(
    request: pytest.FixtureRequest,
    static_pod_control_plane: Callable[..., Plane],
    systemd_control_plane: Callable[..., Plane],
) -> Plane:
    return (static_pod_control_plane if request.param == "static-pod" else systemd_control_plane)(size=3)


@pytest.fixture
def rig(plane: Plane, tmp_path: Path) -> Iterator[RecoveryRig]:
    with RecoveryRig(plane.cluster, tmp_path, control=plane.control) as made:
        yield made


def writers_run(plane: Plane) -> bool:
    return all(plane.writer_runs(name) for name in ("m1", "m2", "m3"))


def test_two_corrupt_members_of_three_come_back_from_a_snapshot(rig: RecoveryRig, plane: Plane) -> None:
    """Writers are fenced and come back, old data lies aside on each node, and the cluster is the planned one."""
    for member in bend(rig, "fill 20; take_snapshot").cluster.members[1:]:
        with (member.data_dir / "member" / "snap" / "db").open("r+b") as file:
            file.write(b"\xff" * 16384)  # whatever starts it fails from now on
        member.kill()
    plan = rig.restore_plan()

    rig.run(plan)

    assert rig.is_as_planned(plan)
    assert rig.lost_keys() == 0
    plane.wait_for(lambda: writers_run(plane))  # the kubelet sees a moment later that the manifests are back
    assert all(len(rig.aside(name)) == 1 for name in ("m1", "m2", "m3"))


def test_recovery_that_fails_is_taken_back_on_every_node(rig: RecoveryRig, plane: Plane) -> None:
    before = bend(rig, "fill 20; take_snapshot").ids()
    plan = expecting_another_cluster(rig.restore_plan())
    with pytest.raises(StepFailed, match="cluster beef was expected"):
        rig.run(plan)

    assert rig.abort(plan).state is RecoveryState.ABORTED

    plane.cluster.wait_until_healthy()
    assert (rig.lost_keys(), rig.ids()) == (0, before)
    plane.wait_for(lambda: writers_run(plane))
