"""Tests the forecast that a directory store will be full within a week."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.domain.health.capacity import (
    NEARLY_FULL,
    ChangeLogGrowth,
    SnapshotGrowth,
    evaluate_capacity,
    observe_interval,
)
from etcd_dr.domain.retention.policy import RetentionPolicy
from fakes.etcd_database import EtcdDatabase
from fakes.loopback import closed_port

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("policy", "count", "age", "room", "days"),
    [
        pytest.param(RetentionPolicy(), 5, 5 * HOUR, 100, 5, id="no policy"),
        pytest.param(RetentionPolicy(), 5, 5 * HOUR, 168, None, id="room for a week"),
        pytest.param(RetentionPolicy(keep_last=10), 5, 5 * HOUR, 5, None, id="the policy fits"),
        pytest.param(RetentionPolicy(keep_last=10), 5, 5 * HOUR, 4, 1, id="the policy does not fit"),
        pytest.param(RetentionPolicy(keep_last=10), 10, 10 * HOUR, 0, None, id="the policy is reached"),
        pytest.param(RetentionPolicy(keep_last=10), 500, 21 * DAY, 0, None, id="the policy is new"),
        pytest.param(RetentionPolicy(keep_hourly=24, keep_daily=14), 37, 14 * DAY, 0, None, id="tiers are reached"),
        pytest.param(RetentionPolicy(keep_hourly=24, keep_daily=14), 24, DAY, 3, 4, id="one more each day"),
        pytest.param(RetentionPolicy(keep_within=2 * DAY), 24, DAY, 24, None, id="the period fits"),
        pytest.param(RetentionPolicy(keep_within=30 * DAY), 24, DAY, 30, 2, id="the period does not fit"),
    ],
)
def test_forecasts_hourly_snapshots(
    policy: RetentionPolicy, count: int, age: timedelta, room: int, days: int | None
) -> None:
    growth = SnapshotGrowth(size_bytes=1, interval=HOUR, count=count, age=age, policy=policy)

    finding = evaluate_capacity("file:///backups", room, growth, None)

    assert (finding.evidence["days"] if finding else None) == days


@pytest.mark.parametrize(("age", "is_reported"), [(HOUR / 2, False), (DAY, True), (3 * DAY, False)])
def test_change_log_grows_until_its_retention_period(age: timedelta, is_reported: bool) -> None:
    growth = ChangeLogGrowth(size_bytes=100, age=age, retention=3 * DAY)

    assert (evaluate_capacity("file:///backups", 150, None, growth) is not None) is is_reported


@pytest.mark.parametrize(
    ("hours_ago", "interval"),
    [
        pytest.param([1, 25, 49], DAY, id="a daily job"),
        pytest.param([1, 2, 3, 4], None, id="one session of manual snapshots"),
        pytest.param([73, 97, 121], None, id="a job that has stopped"),
    ],
)
def test_observes_the_interval_of_an_external_scheduler(hours_ago: list[int], interval: timedelta | None) -> None:
    assert observe_interval([NOW - hours * HOUR for hours in hours_ago], now=NOW) == interval


@pytest.mark.parametrize("is_pruned", [False, True])
def test_health_reports_a_filling_store_unless_a_script_prunes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_pruned: bool
) -> None:
    cli = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})
    for days_ago in (3, 2, 1, 0):
        (tmp_path / "etcd.db").write_bytes(EtcdDatabase.with_keys(40 - days_ago).to_bytes())
        taken_at = (datetime.now(UTC) - days_ago * DAY).isoformat()
        assert cli("snapshot", "import", tmp_path / "etcd.db", "--taken-at", taken_at, "--no-encryption").status == 0
    if is_pruned:
        assert cli("snapshot", "prune", "--keep-last", "3", "--yes").status == 0
    monkeypatch.setattr(DirectoryObjectStore, "usable_bytes", lambda _: 1)

    with closed_port() as port:
        result = cli("status", "health", "--endpoints", f"http://127.0.0.1:{port}", "-o", "json")

    assert result.out
    assert (NEARLY_FULL in result.out) is not is_pruned
