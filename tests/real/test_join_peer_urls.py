"""Tests that members can join a cluster that `etcdutl snapshot restore` has registered at the wrong peer URL."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver


@pytest.mark.parametrize(
    "registered",
    [
        pytest.param("http://localhost:2380", id="default", marks=pytest.mark.suite("integration")),
        pytest.param("http://127.0.0.1:{port}", id="other scheme", marks=pytest.mark.suite("recovery")),
    ],
)
def test_adds_a_member_after_a_manual_restore(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path, registered: str
) -> None:
    with RecoveryDriver(fresh_cluster(size=2), tmp_path) as driver:
        first = driver.cluster.member("m1")
        stock = StockTools(driver.cluster.binaries)
        url = registered.format(port=first.settings.peer_url.rpartition(":")[2])
        driver.fill(10)
        snapshot = stock.save_snapshot(driver.cluster, tmp_path / "manual.db")
        driver.wipe("m1", "m2")
        flags = (f"--initial-advertise-peer-urls={url}", f"--initial-cluster=default={url}")
        stock.etcdutl("snapshot", "restore", snapshot, "--data-dir", first.data_dir, *flags)
        driver.start("m1")
        driver.wait_until_healthy("m1")
        driver.options = PlanOptions(method=RecoveryMethod.REPLACE)

        driver.run(driver.recommended_plan())

        members = driver.wait_for_healthy_assessment().members
        assert {m.name: m.peer_urls for m in members} == {
            m.name: (m.settings.peer_url,) for m in driver.cluster.members
        }
        assert driver.count_lost_keys() == 0
