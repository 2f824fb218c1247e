"""Somebody recovers a cluster from elsewhere, and the operator sees how it goes: on the board and in metrics."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.operator.notifications import collect_conditions
from etcd_dr.domain.recovery.journal import EntryKind, RecoveryLock
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.errors import StoreDenied
from etcd_dr.workflows.journal.lock import acquire_lock


class WatchingWorld(OperatorHarness):
    """An operator that shares store and time with the recoveries of `elsewhere`."""

    def __init__(self, directory: Path) -> None:
        for place in ("elsewhere", "here"):
            (directory / place).mkdir()
        self.elsewhere = RecoveryHarness(directory / "elsewhere")
        super().__init__(directory / "here", keys=10)
        self.store, self.clock = self.elsewhere.store, self.elsewhere.clock
        self.restart()

    def fail(self) -> Plan:
        """Begin a recovery whose second node cannot be reached when data is placed."""
        self.elsewhere.stop_at("place_data")
        return self.elsewhere.plan

    def seen(self) -> MonitoredRecovery | None:
        self.controller.refresh()
        answer = self.board.of("prod").recovery
        assert answer.failure is None
        return answer.value

    def state(self, plan: Plan, name: str) -> float | None:
        return self.value("etcd_dr_recovery_state", cluster="prod", recovery=plan.recovery_id, state=name)

    def journal_reads(self) -> list[str]:
        return [key for call, key in self.store.calls if call == "get" and "/journal/" in key]


def test_where_nobody_recovers_there_is_nothing_and_two_requests(world: WatchingWorld) -> None:
    """Fifty clusters are read every five minutes."""
    world.store.calls.clear()

    assert world.seen() is None
    asked = [(call, key) for call, key in world.store.calls if "recoveries" in key]
    assert len(asked) == 2
    assert world.metrics.registry.get_sample_value("etcd_dr_recovery_state") is None


def test_failed_step_is_told_until_somebody_goes_on(world: WatchingWorld) -> None:
    """In metrics for an alert, and as a message with the ways on and back."""
    plan = world.fail()

    found = world.seen()

    assert found is not None
    assert found.state is MonitoredRecoveryState.FAILED
    assert (world.state(plan, "failed"), world.state(plan, "running")) == (1, 0)
    written = world.value("etcd_dr_recovery_step_started_timestamp_seconds", cluster="prod", recovery=plan.recovery_id)
    assert written == found.changed_at.timestamp()
    [condition] = collect_conditions(recovery=found)
    assert condition.code == "recovery.failed"
    assert f"etcd-dr recover resume {plan.recovery_id}" in condition.next_step
    assert f"etcd-dr recover abort {plan.recovery_id}" in condition.next_step

    world.elsewhere.resume()

    assert world.seen() is not None
    assert (world.state(plan, "failed"), world.state(plan, "finished")) == (0, 1)


def test_recovery_is_seen_under_way_and_told_for_a_day_after_its_end_without_being_read_again(
    world: WatchingWorld,
) -> None:
    plan, seen = world.elsewhere.plan, []
    world.elsewhere.run(on_entry=lambda entry: seen.append(world.seen()) if entry.kind is EntryKind.BEGUN else None)
    first = world.seen()
    world.store.calls.clear()

    assert [each and (each.recovery_id, each.state, each.by) for each in seen] == [(plan.recovery_id, "running", ALICE)]
    assert first is not None
    assert (world.seen(), world.journal_reads()) == (first, [])
    world.clock.advance(timedelta(days=1, minutes=1).total_seconds())
    assert (world.seen(), world.state(plan, "finished")) == (None, None)


def test_only_new_entries_are_read_and_what_was_seen_does_not_outlive_the_store(world: WatchingWorld) -> None:
    plan = world.fail()
    world.seen()
    before = len(world.elsewhere.journal)
    world.elsewhere.abort()
    added = len(world.elsewhere.journal) - before
    world.store.calls.clear()

    found = world.seen()

    assert (found and found.state) is MonitoredRecoveryState.ABORTED
    assert len(world.journal_reads()) == added

    world.store.faults.is_gone = True
    world.controller.refresh()
    assert world.state(plan, "aborted") is None


def test_lock_that_somebody_left_behind_is_seen(world: WatchingWorld) -> None:
    """Killed between the lock and the plan: nobody else could begin."""
    since = world.clock.now()
    lock = RecoveryLock(recovery_id="20260820T040100Z-000000000009", by="bob@office", place="/state", since=since)
    acquire_lock(world.archive, lock)
    world.clock.advance(3600)

    found = world.seen()

    assert found is not None
    assert (found.state, found.changed_at, found.by) == (MonitoredRecoveryState.LOCKED, since, "bob@office")


@pytest.mark.parametrize("damage", ["an entry does not parse", "an entry is gone", "the lock does not parse"])
def test_damage_is_a_value_and_hides_no_snapshot(world: WatchingWorld, damage: str) -> None:
    """Whoever reads the store trusts nothing in it, and the catalogue stays whole."""
    plan = world.fail()
    folder = f"{world.layout.recoveries}{plan.recovery_id}/journal/"
    if damage == "an entry is gone":
        world.store.lose(f"{folder}000002.json")
    else:
        key = f"{folder}000002.json" if "entry" in damage else f"{world.layout.recoveries}lock.json"
        world.store.put(key, b'{"version": 1}', if_absent=False)

    found = world.seen()

    assert (found and found.state) is MonitoredRecoveryState.DAMAGED
    catalog = world.board.of("prod").catalog
    assert catalog is not None
    assert len(catalog.snapshots) == 1


def test_right_to_the_snapshots_alone_is_enough(world: WatchingWorld) -> None:
    """Recoveries that may not be read are no reason to know nothing of the snapshots."""
    world.store.fail("list_folders", StoreDenied("no right to list", subject="recoveries/"))

    world.controller.refresh()

    state = world.board.of("prod")
    assert state.catalog is not None
    assert state.store_failure is None
    assert state.recovery.failure_code == StoreDenied.code
