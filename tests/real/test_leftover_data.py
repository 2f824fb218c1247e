"""`restore` and `doctor` offer the data that was left next to a real member, and only if the cluster lacks it."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.errors import NothingPossible
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    """A stopped member with 60 keys, and an empty store."""
    with RecoveryDriver(fresh_cluster(size=1), tmp_path) as driver:
        driver.fill(60)
        driver.stop("m1")
        yield driver


def rename_member(driver: RecoveryDriver) -> Path:
    return (driver.data_dir("m1") / "member").rename(driver.data_dir("m1") / "member.bak")


def start_and_write(driver: RecoveryDriver, count: int) -> None:
    driver.start("m1")
    driver.wait_until_healthy("m1")
    with driver.cluster.member("m1").gateway() as gateway:
        for number in range(count):
            gateway.put_with_retries(b"/registry/leases/node", b"%d" % number)


def doctor_codes(driver: RecoveryDriver) -> set[str]:
    report = json.loads(driver.cli("doctor", "--timeout", "2m", "-o", "json").out)
    return {finding["code"] for finding in report["findings"]}


@pytest.mark.suite("integration")
def test_writes_to_an_empty_cluster_do_not_hide_the_renamed_directory(driver: RecoveryDriver) -> None:
    renamed = rename_member(driver)
    start_and_write(driver, 20)

    result = driver.cli("restore", "--yes")

    assert result.status == NothingPossible.exit_status
    assert f"{renamed} --allow-data-loss" in result.err
    assert driver.assess().assessment.regression is not None
    assert "data.left_behind" in doctor_codes(driver)


def test_offered_directory_is_restored_and_the_alarm_ends(driver: RecoveryDriver) -> None:
    renamed = rename_member(driver)
    start_and_write(driver, 20)

    result = driver.cli("restore", renamed, "--allow-data-loss", "--yes")

    assert result.status == 0, result.err
    assert driver.count_lost_keys() == 0
    assert doctor_codes(driver).isdisjoint({"data.left_behind", "data.copy_found"})


def test_renamed_directory_is_offered_if_no_member_has_data(driver: RecoveryDriver) -> None:
    renamed = rename_member(driver)

    result = driver.cli("restore", "--yes")

    assert f"{renamed}\n" in result.err
    assert "revision 61" in result.err
    assert "data.copy_found" in doctor_codes(driver)


def test_original_of_a_copied_directory_raises_no_alarm(driver: RecoveryDriver) -> None:
    shutil.copytree(rename_member(driver), driver.data_dir("m1") / "member")
    start_and_write(driver, 1)

    assessment = driver.assess().assessment

    assert assessment.regression is None
    assert not any("member.bak" in note for note in assessment.notes)
    assert doctor_codes(driver).isdisjoint({"data.left_behind", "data.copy_found"})
