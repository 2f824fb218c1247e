"""Recoveries over a real sshd, with etcd as static pods and as systemd units."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.errors import StepFailed
from real.peers.control_planes import RunningControlPlane
from real.recovery_driver import RecoveryDriver, expecting_another_cluster

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture(params=["static-pod", "systemd"])
def plane(
    request: pytest.FixtureRequest,
    static_pod_control_plane: Callable[..., RunningControlPlane],
    systemd_control_plane: Callable[..., RunningControlPlane],
) -> RunningControlPlane:
    return (static_pod_control_plane if request.param == "static-pod" else systemd_control_plane)(size=3)


@pytest.fixture
def driver(plane: RunningControlPlane, tmp_path: Path) -> Iterator[RecoveryDriver]:
    with RecoveryDriver(plane.cluster, tmp_path, control=plane.control) as driver:
        yield driver


def writers_run(plane: RunningControlPlane) -> bool:
    return all(plane.is_writer_running(name) for name in ("m1", "m2", "m3"))


def test_restores_a_snapshot_after_two_of_three_members_are_corrupted(
    driver: RecoveryDriver, plane: RunningControlPlane
) -> None:
    driver.fill(20)
    driver.take_snapshot()
    for member in driver.cluster.members[1:]:
        os.kill(member.pid, signal.SIGSTOP)  # Otherwise, its next commit could rewrite a meta page.
        with (member.data_dir / "member" / "snap" / "db").open("r+b") as file:
            file.write(b"\xff" * 16384)  # every restart now fails
        member.kill()
    plan = driver.restore_plan()

    driver.run(plan)

    driver.assert_matches_plan(plan)
    assert driver.count_lost_keys() == 0
    plane.wait_for(lambda: writers_run(plane))  # the kubelet detects the restored manifests asynchronously
    assert all(len(driver.set_aside_directories(name)) == 1 for name in ("m1", "m2", "m3"))


def test_abort_reverts_a_failed_recovery_on_every_node(driver: RecoveryDriver, plane: RunningControlPlane) -> None:
    driver.fill(20)
    driver.take_snapshot()
    original_ids = driver.ids()
    plan = expecting_another_cluster(driver.restore_plan())
    with pytest.raises(StepFailed, match="cluster beef was expected"):
        driver.run(plan)

    assert driver.abort(plan).state is RecoveryState.ABORTED

    plane.cluster.wait_until_healthy()
    assert driver.count_lost_keys() == 0
    assert driver.ids() == original_ids
    plane.wait_for(lambda: writers_run(plane))
