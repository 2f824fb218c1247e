"""A restore brings back the operator's older configuration, because that is stored in etcd."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ChangeLogSection, RetentionSection
from etcd_dr.domain.retention.policy import RetentionPolicy, RetentionReasonCode
from etcd_dr.domain.snapshots.retention_record import RetentionSettings, StoreRetention
from etcd_dr.workflows.snapshots.retention import apply_retention
from etcd_dr.workflows.snapshots.retention_rules import rules_in_effect
from etcd_dr.workflows.snapshots.retention_settings import configured_retention

OLDER = RetentionSection(keep_last=2)
NEWER = RetentionSection(keep_last=20)


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    operator = OperatorHarness(tmp_path, keys=30, keep_last=2)
    operator.run_next_slot()
    return operator


def run(operator: OperatorHarness, retention: RetentionSection, *, hours: int) -> None:
    operator.configure(retention=retention)
    for _ in range(hours):
        operator.run_next_slot()


def restore_after_running(operator: OperatorHarness, retention: RetentionSection) -> None:
    """Take five snapshots with these settings, go back to the earlier data, and take the recovery's snapshot."""
    earlier = operator.database.copy()
    operator.database.put(b"/mistake", b"x")
    operator.set_database(operator.database)
    run(operator, retention, hours=5)
    operator.set_database(earlier)
    operator.take_snapshot(reason="recovery", accept_new_cluster_id=True)


@pytest.mark.parametrize("newer", [NEWER, RetentionSection()], ids=["longer", "no policy"])
@pytest.mark.parametrize("surviving_hours", [0, 1], ids=["restarted at once", "outlived the restore"])
def test_restored_policy_deletes_nothing_that_the_newer_one_keeps(
    operator: OperatorHarness, newer: RetentionSection, surviving_hours: int
) -> None:
    restore_after_running(operator, newer)
    run(operator, newer, hours=surviving_hours)

    run(operator, OLDER, hours=4)

    assert len(operator.stored_snapshot_ids) == 11 + surviving_hours
    assert operator.events.named("retention.held")
    reasons = operator.apply_retention(OLDER.policy, dry_run=True).plan.decisions[0].reasons
    assert [reason.code for reason in reasons] == [RetentionReasonCode.HELD_POLICY]


def test_held_policy_still_expires_snapshots(operator: OperatorHarness) -> None:
    restore_after_running(operator, RetentionSection(keep_last=6))

    run(operator, OLDER, hours=10)

    assert len(operator.stored_snapshot_ids) == 7  # including the last snapshot of the earlier history


@pytest.mark.parametrize("was_restored", [True, False])
def test_next_change_applies_at_once(operator: OperatorHarness, was_restored: bool) -> None:
    restore_after_running(operator, NEWER)
    run(operator, OLDER if was_restored else NEWER, hours=1)

    run(operator, RetentionSection(keep_last=3), hours=3)

    assert len(operator.stored_snapshot_ids) == 4


def test_return_to_an_earlier_policy_without_a_restore_applies_at_once(operator: OperatorHarness) -> None:
    run(operator, NEWER, hours=5)

    run(operator, OLDER, hours=1)

    assert len(operator.stored_snapshot_ids) == 2


def test_operator_waits_for_a_snapshot_before_it_applies_an_earlier_policy(operator: OperatorHarness) -> None:
    """After a manual restore, only the next snapshot shows that there was a restore."""
    run(operator, NEWER, hours=5)

    outcome = apply_retention(operator.archive, operator.catalog, policy=OLDER.policy, is_operator=True)

    assert outcome.removed == ()


def test_command_with_another_configuration_does_not_end_the_hold(operator: OperatorHarness) -> None:
    restore_after_running(operator, NEWER)
    run(operator, OLDER, hours=1)
    workstation = replace(operator.target, retention=RetentionSection(keep_last=3))

    operator.take_snapshot(retention=configured_retention(workstation))
    run(operator, OLDER, hours=1)

    assert len(operator.stored_snapshot_ids) == 10


def test_settings_that_only_a_command_has_recorded_are_held(operator: OperatorHarness) -> None:
    earlier = operator.database.copy()
    operator.database.put(b"/mistake", b"x")
    operator.set_database(operator.database)
    for _ in range(5):
        operator.take_snapshot(retention=configured_retention(replace(operator.target, retention=NEWER)))
    operator.set_database(earlier)
    operator.take_snapshot(reason="recovery", accept_new_cluster_id=True)

    run(operator, OLDER, hours=2)

    assert len(operator.stored_snapshot_ids) == 9


def test_keep_options_override_the_hold(operator: OperatorHarness) -> None:
    restore_after_running(operator, NEWER)

    apply_retention(operator.archive, operator.catalog, policy=OLDER.policy, override=RetentionPolicy(keep_last=1))

    assert len(operator.stored_snapshot_ids) == 2


def test_longer_period_of_the_change_log_is_held(operator: OperatorHarness) -> None:
    older = ChangeLogSection(enabled=True, retention=timedelta(days=1))
    operator.configure(change_log=ChangeLogSection(enabled=True, retention=timedelta(days=30)))
    restore_after_running(operator, OLDER)
    operator.configure(change_log=older)
    operator.run_next_slot()

    assert rules_in_effect(operator.catalog, "", OLDER.policy, older).log_period == timedelta(days=30)
    assert rules_in_effect(operator.catalog, "", OLDER.policy, None).log_period == timedelta(days=30)


def test_each_store_holds_its_own_policy(operator: OperatorHarness) -> None:
    def settings(offsite: int) -> tuple[StoreRetention, ...]:
        return tuple(
            StoreRetention(store=name, settings=RetentionSettings(keep_last=count), by_operator_at=operator.clock.now())
            for name, count in (("main", 2), ("offsite", offsite))
        )

    earlier = operator.database.copy()
    operator.database.put(b"/mistake", b"x")
    operator.set_database(operator.database)
    operator.take_snapshot(retention=settings(offsite=50))
    operator.set_database(earlier)
    operator.take_snapshot(retention=settings(offsite=5), accept_new_cluster_id=True)

    main = rules_in_effect(operator.catalog, "main", OLDER.policy, None)
    offsite = rules_in_effect(operator.catalog, "offsite", RetentionPolicy(keep_last=5), None)

    assert main.policy.held == ()
    assert [held.keep_last for held in offsite.policy.held] == [50]


def test_replicas_that_take_turns_do_not_end_the_hold() -> None:
    older, newer = RetentionSettings.of(OLDER), RetentionSettings.of(NEWER)
    state = StoreRetention(store="main", settings=older, history="first").followed_by(newer, history="first")

    for settings in (older, newer, older):
        state = state.followed_by(settings, history="second")

    assert state.held == (newer,)
