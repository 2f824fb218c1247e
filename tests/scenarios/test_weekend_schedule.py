"""Staleness with a schedule that skips weekends."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ScheduleSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.store import evaluate_stale_snapshot
from etcd_dr.operator.controller import initial_cluster_state
from etcd_dr.workflows.readiness.settings import ClusterStoreState
from fakes.catalog import snapshot, utc_time

STORE = StoreSection.model_validate({"name": "main", "directory": {"path": "/backups"}})
WEDNESDAY, FRIDAY, SUNDAY, MONDAY = "2026-08-19", "2026-08-21", "2026-08-23", "2026-08-24"


@pytest.mark.parametrize(
    ("cron", "taken", "checked", "severity"),
    [
        ("0 * * * 1-5", f"{WEDNESDAY} 09:00", f"{WEDNESDAY} 10:25", None),
        ("0 * * * 1-5", f"{WEDNESDAY} 09:00", f"{WEDNESDAY} 10:35", Severity.WARNING),
        ("0 * * * 1-5", f"{FRIDAY} 23:00", f"{SUNDAY} 23:00", None),
        ("0 * * * 1-5", f"{FRIDAY} 23:00", f"{MONDAY} 00:25", None),
        ("0 * * * 1-5", f"{FRIDAY} 23:00", f"{MONDAY} 00:35", Severity.WARNING),
        ("0 * * * 1-5", f"{FRIDAY} 23:00", f"{MONDAY} 01:05", Severity.CRITICAL),
        ("*/5 * * * 1-5", f"{FRIDAY} 23:55", f"{SUNDAY} 12:00", None),
        ("0,5 3 * * *", f"{WEDNESDAY} 03:00", f"{WEDNESDAY} 03:20", None),
    ],
)
def test_snapshot_is_stale_soon_after_a_missed_run_but_not_during_a_pause(
    cron: str, taken: str, checked: str, severity: Severity | None
) -> None:
    taken_at = utc_time(taken)
    now = utc_time(checked)
    env = FakeEnvironment(now=now)
    env.add_stored_snapshot(snapshot(taken_at))
    target = Target(name="prod", store=STORE, schedule=ScheduleSection(cron=cron))
    state = initial_cluster_state(target, now=utc_time(f"{WEDNESDAY} 00:00"), reading_interval=timedelta(minutes=5))
    state = replace(state, catalog=env.catalog, catalog_read_at=now)

    for facts in (state.snapshot_facts(now), ClusterStoreState(target, now, env.catalog).snapshot_facts()):
        finding = evaluate_stale_snapshot(facts, now)
        assert (finding and finding.severity) == severity
    assert (now - taken_at > 1.5 * state.current_interval) == (severity is not None)  # EtcdDRSnapshotStale
