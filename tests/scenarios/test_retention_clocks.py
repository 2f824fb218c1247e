"""Retention while the clock jumps. The operator's clock dates the snapshots, the change log and the store's objects."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.keys.undo import UndoRecord
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.workflows.snapshots.retention import apply_retention
from scenarios import memory_stores
from scenarios.memory_stores import MemoryStore
from scenarios.undo_runs import save_undo_run

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)


def save_hourly(store: MemoryStore, count: int, **rules: object) -> None:
    for _ in range(count):
        store.env.clock.advance(3540)
        store.save()
        store.prune(**rules)


def jump(store: MemoryStore, by: timedelta) -> None:
    store.env.clock.advance(by.total_seconds())


@pytest.mark.parametrize("error", [5 * HOUR, 3 * DAY, 400 * DAY, -5 * HOUR, -400 * DAY], ids=str)
@pytest.mark.parametrize("is_corrected", [False, True])
@pytest.mark.parametrize("rules", [{"keep_within": 12 * HOUR}, {"keep_hourly": 12}], ids=str)
def test_jump_deletes_nothing_that_a_right_clock_keeps(
    main: MemoryStore, error: timedelta, is_corrected: bool, rules: dict[str, object]
) -> None:
    save_hourly(main, 5, **rules)

    jump(main, error)
    save_hourly(main, 4, **rules)
    if is_corrected:
        jump(main, -error)
    save_hourly(main, 3, **rules)

    assert len(main.ids) == 12


@pytest.mark.parametrize("rule", ["keep_daily", "keep_weekly", "keep_monthly", "keep_yearly"])
def test_jump_does_not_use_up_a_period(main: MemoryStore, rule: str) -> None:
    last_year = main.save()
    jump(main, 366 * DAY)
    main.save_after(days=0.01)
    this_period = main.save()

    jump(main, 400 * DAY)
    save_hourly(main, 3, **{rule: 2})

    assert main.ids[:2] == [last_year.id, this_period.id]


def test_snapshots_from_before_a_jump_expire_when_the_time_has_passed(main: MemoryStore) -> None:
    save_hourly(main, 4, keep_within=3 * HOUR)
    before = set(main.ids)
    jump(main, 400 * DAY)

    save_hourly(main, 6, keep_within=3 * HOUR)

    assert before.isdisjoint(main.ids)
    assert len(main.ids) == 4


def test_time_counts_even_if_only_the_newest_snapshot_shows_the_schedule(main: MemoryStore) -> None:
    main.record(main.save(), since_seconds=0, until_seconds=10)

    save_hourly(main, 6, changes=ChangeLogSection(enabled=True, retention=2 * HOUR), keep_last=1)

    assert main.segments == []
    assert len(main.ids) == 1


def test_days_expire_if_the_schedule_pauses_at_night(main: MemoryStore) -> None:
    for _ in range(14):
        save_hourly(main, 3, keep_last=2, keep_daily=3)
        jump(main, timedelta(hours=21))

    assert len(main.ids) <= 6


def test_jump_keeps_the_change_log_and_undo_records(main: MemoryStore) -> None:
    changes = ChangeLogSection(enabled=True)
    base = main.save()
    segment = main.record(base, since_seconds=0, until_seconds=10)
    main.save()
    run_id = save_undo_run(main.env, main.archive)
    jump(main, 400 * DAY)

    save_hourly(main, 3, changes=changes, keep_last=1)

    assert main.segments == [segment]
    assert base.id in main.ids
    assert f"undo/{run_id}/record.json" in main.contents


def test_undo_record_from_a_slow_clock_is_kept_with_the_snapshots_before_it(main: MemoryStore) -> None:
    save_hourly(main, 2, keep_last=1)
    jump(main, -400 * DAY)
    run_id = save_undo_run(main.env, main.archive)
    jump(main, 400 * DAY)
    key = main.layout.undo_record(run_id)
    record = main.archive.read(UndoRecord, key).unverified
    main.archive.write(key, record.replace(revision=main.catalog.newest.summary.revision + 1))

    main.prune(keep_last=1)

    assert main.archive.size_of(key) is not None


def test_jump_keeps_the_safety_snapshot_and_the_end_of_a_history(tmp_path: Path) -> None:
    env = OperatorHarness(tmp_path, keys=30)
    old_copy = env.database.copy()
    safety = env.take_snapshot(labels={"recovery.safety": "true"}).snapshot
    env.database.put(b"/lost", b"x")
    env.set_database(env.database)
    last = env.take_snapshot().snapshot
    env.set_database(old_copy)
    env.take_snapshot(accept_new_cluster_id=True)
    env.clock.advance(400 * 86400)
    for _ in range(3):
        env.take_snapshot()

    env.apply_retention(RetentionPolicy(keep_last=1))

    assert env.stored_snapshot_ids[:2] == [safety.id, last.id]


def test_fast_clock_frees_no_space_in_a_full_store(main: MemoryStore) -> None:
    save_hourly(main, 4)
    jump(main, 400 * DAY)

    outcome = apply_retention(main.archive, main.catalog, policy=RetentionPolicy(keep_within=DAY), is_full=True)

    assert outcome.removed == ()
