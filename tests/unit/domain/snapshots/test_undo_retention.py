"""The boundaries of the rule that expires undo records."""

from datetime import timedelta

import pytest

from etcd_dr.domain.keys.undo_jobs import RESUME_PERIOD
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.undo import MIN_UNDO_RETENTION, expired_jobs, latest_undo_cutoff
from fakes.catalog import catalog_of, snapshot, utc_time

NOW = utc_time("2026-08-20 03:00")
SECOND = timedelta(seconds=1)


def run_id(age: timedelta) -> str:
    return str(SnapshotId.create(NOW - age, "0" * 12))


@pytest.mark.parametrize(("taken_at", "state"), [("2026-08-19 03:00", "damaged"), ("2027-08-19 03:00", "verified")])
def test_damaged_or_future_snapshot_expires_nothing(taken_at: str, state: str) -> None:
    assert latest_undo_cutoff(catalog_of(snapshot(taken_at, state=state)), (), now=NOW) is None


def test_run_at_the_cutoff_is_kept() -> None:
    assert expired_jobs([run_id(SECOND), run_id(timedelta(0))], {}, cutoff=NOW) == [[run_id(SECOND)]]


def test_unreadable_run_is_kept_with_the_runs_that_it_may_have_resumed() -> None:
    unreadable = run_id(SECOND)
    resumable = run_id(RESUME_PERIOD + SECOND)
    older = run_id(RESUME_PERIOD + 2 * SECOND)

    assert expired_jobs([older, resumable, unreadable], {unreadable: None}, cutoff=NOW) == [[older]]


@pytest.mark.parametrize("is_pruned", [True, False])
def test_cutoff_is_the_oldest_remaining_snapshot_or_else_the_minimum_retention(is_pruned: bool) -> None:
    old = snapshot("2026-07-01")

    cutoff = latest_undo_cutoff(catalog_of(old, snapshot(NOW)), [old.id] if is_pruned else [], now=NOW)

    assert cutoff == (NOW - MIN_UNDO_RETENTION if is_pruned else old.taken_at)
