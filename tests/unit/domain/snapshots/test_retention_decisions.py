"""The reasons in a retention plan, and the plans that free space in a full store."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.retention.policy import (
    MAX_UNSIGNED_PROTECTION,
    RetentionPlan,
    RetentionPolicy,
    RetentionReasonCode,
    decide_retention,
)
from etcd_dr.domain.snapshots.key_loss import KeyLoss
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from fakes.catalog import State, catalog_of, signature_checked_catalog, signed, snapshot, utc_time, with_verification

NOW = utc_time("2026-08-20 12:00")
KEEP_ONE = RetentionPolicy(keep_last=1)
SNAPSHOTS = [snapshot(f"2026-08-{day}", plain=b"x" * 10) for day in (17, 18, 19, 20)]
AUG_17, AUG_18, AUG_19, AUG_20 = SNAPSHOTS


def reasons_for(plan: RetentionPlan, target: Snapshot) -> dict[RetentionReasonCode, str]:
    decision = next(decision for decision in plan.decisions if decision.id == target.id)
    return {reason.code: reason.detail for reason in decision.reasons}


def removed_snapshots(plan: RetentionPlan) -> list[Snapshot]:
    return [decision.snapshot for decision in plan.removed]


def test_damaged_and_future_snapshots_are_kept_but_are_not_bases_for_the_change_log() -> None:
    catalog = catalog_of(AUG_19, snapshot("2026-08-20", state="damaged"), snapshot("2027-01-01"))

    plan = decide_retention(catalog, KEEP_ONE, now=NOW)

    assert len(plan.kept) == 3
    assert plan.kept_bases == (AUG_19,)


@pytest.mark.parametrize(("size_bytes", "removed"), [(10, [AUG_17]), (11, [AUG_17, AUG_18])])
def test_limited_plan_removes_the_oldest_snapshots_until_enough_space_is_freed(
    size_bytes: int, removed: list[Snapshot]
) -> None:
    plan = decide_retention(catalog_of(*SNAPSHOTS), KEEP_ONE, now=NOW).limited_to(size_bytes)

    assert removed_snapshots(plan) == removed
    assert RetentionReasonCode.ENOUGH_SPACE in reasons_for(plan, AUG_19)
    assert RetentionReasonCode.NEWEST_VERIFIED in reasons_for(plan, AUG_20)


def test_reserving_space_counts_the_next_snapshot_toward_the_limit() -> None:
    plan = decide_retention(catalog_of(*SNAPSHOTS), RetentionPolicy(keep_last=4), now=NOW, reserve_for_next=True)

    assert removed_snapshots(plan) == [AUG_17]


def test_plan_lists_signed_and_unsigned_snapshots_oldest_first() -> None:
    catalog = signature_checked_catalog(signed(AUG_18), AUG_19, signed(AUG_20))

    plan = decide_retention(catalog, KEEP_ONE, now=NOW)

    assert [decision.id for decision in plan.decisions] == [AUG_18.id, AUG_19.id, AUG_20.id]


def test_pin_of_a_mass_deletion_also_keeps_the_snapshot_with_its_history() -> None:
    key_loss = KeyLoss(history_id=str(AUG_18.id))
    drop = KeyCountDrop(keys_before=900, before_at=AUG_17.taken_at, keys_after=1, at=AUG_18.taken_at, key_loss=key_loss)
    pinned = replace(AUG_17, pin=Pin(at=NOW, by="operator", fall=drop))

    plan = decide_retention(catalog_of(pinned, AUG_18, AUG_19, AUG_20), KEEP_ONE, now=NOW)

    assert removed_snapshots(plan) == [AUG_19]
    assert str(pinned.id) in reasons_for(plan, AUG_18)[RetentionReasonCode.PINNED]


@pytest.mark.parametrize(
    ("age", "code"),
    [
        (MAX_UNSIGNED_PROTECTION, RetentionReasonCode.EVIDENCE),
        (MAX_UNSIGNED_PROTECTION + timedelta(seconds=1), RetentionReasonCode.BEYOND),
    ],
)
def test_drill_protects_an_unsigned_snapshot_for_a_limited_time(age: timedelta, code: RetentionReasonCode) -> None:
    drilled = with_verification(snapshot(AUG_20.taken_at - age), VerificationLevel.RESTORABLE)

    plan = decide_retention(signature_checked_catalog(drilled, signed(AUG_20)), KEEP_ONE, now=NOW)

    assert list(reasons_for(plan, drilled)) == [code]


def test_pin_protects_an_unsigned_snapshot_of_any_age() -> None:
    catalog = signature_checked_catalog(snapshot("2020-01-01", pinned=True), signed(AUG_20))

    assert decide_retention(catalog, KEEP_ONE, now=NOW).removed == ()


def test_keeps_the_previous_drill_if_the_last_drilled_snapshot_is_damaged() -> None:
    intact = with_verification(AUG_18, VerificationLevel.RESTORABLE)
    damaged = with_verification(snapshot("2026-08-19", state="damaged"), VerificationLevel.RESTORABLE)

    plan = decide_retention(catalog_of(intact, damaged, AUG_20), KEEP_ONE, now=NOW)

    assert removed_snapshots(plan) == [damaged]


@pytest.mark.parametrize(("reason", "detail"), [("", "pinned by alice"), ("audit", "pinned by alice: audit")])
def test_reports_who_pinned_a_snapshot_and_why(reason: str, detail: str) -> None:
    pinned = replace(AUG_20, pin=Pin(at=NOW, by="alice", reason=reason))

    plan = decide_retention(catalog_of(pinned), KEEP_ONE, now=NOW)

    assert reasons_for(plan, pinned)[RetentionReasonCode.PINNED] == detail


def test_numbers_restore_points_starting_with_the_newest() -> None:
    plan = decide_retention(catalog_of(*SNAPSHOTS), RetentionPolicy(keep_last=1, min_restore_points=3), now=NOW)

    assert "2 of 3" in reasons_for(plan, AUG_19)[RetentionReasonCode.RESTORE_POINT]


@pytest.mark.parametrize(
    ("state", "note"),
    [("verified", "2 of 3"), ("damaged", "damaged, not counted"), ("unverified", "not verified, not counted")],
)
def test_reason_shows_the_rule_and_whether_the_snapshot_counts_toward_its_limit(state: State, note: str) -> None:
    older = snapshot("2026-08-19", state=state)

    plan = decide_retention(catalog_of(older, AUG_20), RetentionPolicy(keep_last=3, keep_daily=3), now=NOW)

    reasons = reasons_for(plan, older)
    assert reasons[RetentionReasonCode.LAST] == f"last ({note})"
    assert reasons[RetentionReasonCode.DAILY] == f"daily 2026-08-19 ({note})"
