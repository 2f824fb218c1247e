"""The operator reports the progress of a recovery that runs on another machine."""

from __future__ import annotations

from datetime import timedelta

import pytest
from prometheus_client import generate_latest

from builders.operator import OperatorHarness
from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.operator.notifications import collect_conditions
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import StoreDenied
from etcd_dr.workflows.journal.lock import acquire_lock


@pytest.fixture
def operator(recovery: RecoveryHarness, tmp_path_factory: pytest.TempPathFactory) -> OperatorHarness:
    """Return an operator that shares only its store and its clock with `recovery`."""
    operator = OperatorHarness(tmp_path_factory.mktemp("operator"), keys=10)
    operator.store = recovery.store
    operator.clock = recovery.clock
    operator.restart()
    return operator


@pytest.fixture
def failed_plan(recovery: RecoveryHarness) -> Plan:
    """Run a recovery that fails to place the data on its second node, and return its plan."""
    recovery.run_until_node_fails("place_data")
    return recovery.plan


def refresh_status(operator: OperatorHarness) -> MonitoredRecovery | None:
    """Make the operator read the store, and return the recovery that it reports."""
    operator.controller.refresh()
    result = operator.scope.state.recovery
    assert result.failure is None
    return result.value


def state_metric(operator: OperatorHarness, plan: Plan, *, state: str) -> float | None:
    return operator.metric("etcd_dr_recovery_state", cluster="prod", recovery=plan.recovery_id, state=state)


def journal_reads(operator: OperatorHarness) -> list[str]:
    return [key for operation, key in operator.store.calls if operation == "get" and "/journal/" in key]


def assert_only_the_recovery_is_damaged(operator: OperatorHarness) -> None:
    assert refresh_status(operator).state is MonitoredRecoveryState.DAMAGED
    assert len(operator.scope.state.catalog.snapshots) == 1


def test_needs_three_store_requests_if_there_is_no_recovery(operator: OperatorHarness) -> None:
    """An operator may read the stores of fifty clusters every five minutes."""
    operator.store.calls.clear()

    status = refresh_status(operator)

    assert status is None
    assert len([key for _, key in operator.store.calls if "recoveries" in key]) == 3
    assert b"etcd_dr_recovery_state{" not in generate_latest(operator.metrics.registry)


def test_reports_a_failed_recovery_until_it_is_resumed(
    operator: OperatorHarness, recovery: RecoveryHarness, failed_plan: Plan
) -> None:
    recovery_id = failed_plan.recovery_id

    status = refresh_status(operator)

    assert status.state is MonitoredRecoveryState.FAILED
    assert state_metric(operator, failed_plan, state="failed") == 1
    assert state_metric(operator, failed_plan, state="running") == 0
    started_at = operator.metric(
        "etcd_dr_recovery_step_started_timestamp_seconds", cluster="prod", recovery=recovery_id
    )
    assert started_at == status.changed_at.timestamp()
    [condition] = collect_conditions(recovery=status)
    assert condition.code == "recovery.failed"
    assert f"etcd-dr recover resume {recovery_id}" in condition.next_step
    assert f"etcd-dr recover abort {recovery_id}" in condition.next_step

    recovery.resume()

    assert refresh_status(operator) is not None
    assert state_metric(operator, failed_plan, state="failed") == 0
    assert state_metric(operator, failed_plan, state="finished") == 1


def test_reports_a_running_recovery_and_caches_its_result_for_a_day(
    operator: OperatorHarness, recovery: RecoveryHarness
) -> None:
    plan = recovery.plan
    statuses = []

    def refresh_at_start(entry: JournalEntry) -> None:
        if entry.kind is EntryKind.BEGUN:
            statuses.append(refresh_status(operator))

    recovery.run(on_entry=refresh_at_start)

    [running] = statuses
    assert running.recovery_id == plan.recovery_id
    assert running.state is MonitoredRecoveryState.RUNNING
    assert running.by == ALICE

    finished = refresh_status(operator)
    operator.store.calls.clear()

    assert finished is not None
    assert refresh_status(operator) == finished
    assert journal_reads(operator) == []

    operator.clock.advance(timedelta(days=1, minutes=1).total_seconds())

    assert refresh_status(operator) is None
    assert state_metric(operator, plan, state="finished") is None


def test_reads_only_new_entries_and_drops_the_status_in_a_store_outage(
    operator: OperatorHarness, recovery: RecoveryHarness, failed_plan: Plan
) -> None:
    refresh_status(operator)
    entries_before = len(recovery.journal)
    recovery.abort()
    new_entries = len(recovery.journal) - entries_before
    operator.store.calls.clear()

    status = refresh_status(operator)

    assert status.state is MonitoredRecoveryState.ABORTED
    assert len(set(journal_reads(operator))) == new_entries

    operator.store.faults.is_unreachable = True
    operator.controller.refresh()

    assert state_metric(operator, failed_plan, state="aborted") is None


def test_reports_an_abandoned_lock(operator: OperatorHarness) -> None:
    """A process that is killed between writing the lock and the plan blocks all other recoveries."""
    since = operator.clock.now()
    lock = RecoveryLock(recovery_id="20260820T040100Z-000000000009", by="bob@office", place="/state", since=since)
    acquire_lock(operator.archive, lock)
    operator.clock.advance(3600)

    status = refresh_status(operator)

    assert status.state is MonitoredRecoveryState.LOCKED
    assert status.changed_at == since
    assert status.by == "bob@office"


def test_invalid_journal_entry_does_not_hide_the_snapshots(operator: OperatorHarness, failed_plan: Plan) -> None:
    key = f"{operator.layout.recoveries}{failed_plan.recovery_id}/journal/000002.json"
    operator.store.put(key, b'{"version": 1}', if_absent=False)

    assert_only_the_recovery_is_damaged(operator)


def test_missing_journal_entry_does_not_hide_the_snapshots(operator: OperatorHarness, failed_plan: Plan) -> None:
    operator.store.lose(f"{operator.layout.recoveries}{failed_plan.recovery_id}/journal/000002.json")

    assert_only_the_recovery_is_damaged(operator)


@pytest.mark.usefixtures("failed_plan")
def test_invalid_lock_does_not_hide_the_snapshots(operator: OperatorHarness) -> None:
    operator.store.put(f"{operator.layout.recoveries}lock.json", b'{"version": 1}', if_absent=False)

    assert_only_the_recovery_is_damaged(operator)


def test_reads_the_catalog_without_permission_to_list_recoveries(operator: OperatorHarness) -> None:
    operator.store.fail("list_folders", StoreDenied("access denied", subject="recoveries/"), times=2)

    operator.controller.refresh()

    state = operator.scope.state
    assert state.catalog is not None
    assert state.store_failure is None
    assert state.recovery.failure_code == StoreDenied.code
