"""Forks in the history of a cluster: their description, their acceptance, and the histories that they separate."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause, Relation
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import HistoryBreak, build_timeline
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.hints import hint
from fakes.catalog import snapshot, utc_time, with_manifest, with_verification

LAST = snapshot("2026-08-17", revision=9000, entries=12_000, keys=1000)
FIRST = snapshot("2026-08-18", revision=20, entries=30, keys=15)


def test_lost_writes_are_restored_from_the_change_log_if_it_has_them() -> None:
    fork = Fork(cause=ForkCause.LOSS, after=str(LAST.id), logged_until=utc_time("2026-08-17 12:00"))

    history_break = HistoryBreak(fork, LAST, FIRST)

    assert "--at 2026-08-17T12:00:00Z" in hint("Run:", history_break.restore_command)
    assert "change log has the lost writes" in history_break.description


def test_restore_of_an_older_state_is_unexplained_although_it_is_no_loss() -> None:
    fork = Fork(cause=ForkCause.OLDER_RESTORE, after=str(LAST.id))
    ancestry = Ancestry(parent=str(LAST.id), relation=Relation.FORKS, history=str(FIRST.id), fork=fork)

    timeline = build_timeline([LAST, with_manifest(FIRST, ancestry=ancestry)])

    assert timeline.loss is None
    assert timeline.unexplained_break.cause is ForkCause.OLDER_RESTORE


def safety_snapshot(taken_at: str, **fields: object) -> Snapshot:
    return with_manifest(snapshot(taken_at), labels={SAFETY_LABEL: "true"}, **fields)


PINNED = replace(
    snapshot("2026-08-18"), pin=Pin(at=utc_time("2026-08-18"), by="me", reason="good", accepts_history=True)
)
PRUNED = snapshot("2026-08-18")
INHERITS_ACCEPTANCE = with_manifest(
    snapshot("2026-08-19"), ancestry=Ancestry(history=str(PRUNED.id), accepted_by=str(PRUNED.id))
)


@pytest.mark.parametrize(
    "snapshots",
    [
        pytest.param([PINNED, snapshot("2026-08-19")], id="by a pin"),
        pytest.param([INHERITS_ACCEPTANCE], id="by a snapshot that was pruned"),
    ],
)
def test_acceptance_counts_only_if_it_is_later_than_the_given_time(snapshots: list[Snapshot]) -> None:
    timeline = build_timeline(snapshots)
    accepted_at = utc_time("2026-08-18")

    assert timeline.is_accepted_since(accepted_at - timedelta(seconds=1))
    assert not timeline.is_accepted_since(accepted_at)


def test_empty_store_has_no_acceptance() -> None:
    assert not build_timeline([]).is_accepted_since(utc_time("2026-08-18"))


def test_unfinished_rollbacks_are_listed_oldest_first() -> None:
    attempts = (safety_snapshot("2026-08-18"), safety_snapshot("2026-08-19"))

    assert build_timeline([snapshot("2026-08-17"), *attempts]).discarded_by_rollback == attempts


def test_history_with_only_safety_snapshots_falls_back_to_its_parent() -> None:
    before = snapshot("2026-08-17")
    fork = Fork(cause=ForkCause.RESTORE, after=str(before.id))
    safety = safety_snapshot("2026-08-18", ancestry=Ancestry(history=str(snapshot("2026-08-18").id), fork=fork))

    [history] = build_timeline([before, safety]).plausible_histories(is_rollback=True)

    assert history.snapshots == (before,)


def test_history_after_a_loss_omits_its_safety_snapshot_if_it_has_another_snapshot() -> None:
    ancestry = Ancestry(history=str(FIRST.id), fork=Fork(cause=ForkCause.LOSS, after=str(LAST.id)))
    first = with_manifest(FIRST, ancestry=ancestry)
    timeline = build_timeline([LAST, first, safety_snapshot("2026-08-19", ancestry=ancestry)])

    assert timeline.plausible_histories(is_rollback=False)[1].snapshots == (first,)


@pytest.mark.parametrize(("is_rollback", "is_offered"), [(False, True), (True, False)])
def test_history_after_a_loss_with_only_a_safety_snapshot_is_offered_except_for_a_rollback(
    is_rollback: bool, is_offered: bool
) -> None:
    ancestry = Ancestry(history=str(FIRST.id), fork=Fork(cause=ForkCause.LOSS, after=str(LAST.id)))
    safety = with_manifest(FIRST, ancestry=ancestry, labels={SAFETY_LABEL: "true"})

    histories = build_timeline([LAST, safety]).plausible_histories(is_rollback=is_rollback)

    assert any(safety in history.snapshots for history in histories) is is_offered


def forked(taken_at: str, cause: ForkCause, *, after: Snapshot) -> Snapshot:
    first = snapshot(taken_at)
    return with_manifest(first, ancestry=Ancestry(history=str(first.id), fork=Fork(cause=cause, after=str(after.id))))


def inconsistent(taken_at: str) -> Snapshot:
    return with_verification(snapshot(taken_at), VerificationLevel.CONSISTENT, VerificationResult.FAILED)


def test_snapshots_are_grouped_by_their_history_or_else_by_their_time() -> None:
    original = with_manifest(LAST, ancestry=Ancestry(history=str(LAST.id)))
    lagging = with_manifest(snapshot("2026-08-17 12:00", revision=8999), ancestry=Ancestry(history=str(LAST.id)))
    first_loss = forked("2026-08-18", ForkCause.LOSS, after=original)
    second_loss = forked("2026-08-19", ForkCause.LOSS, after=first_loss)
    unassigned = inconsistent("2026-08-20")
    newest = snapshot("2026-08-21")
    imported = with_manifest(newest, source=newest.manifest.source.replace(kind="import"))

    timeline = build_timeline([original, lagging, first_loss, second_loss, unassigned, imported])

    assert timeline.split_at_open_breaks() == [[original, lagging, imported], [first_loss], [second_loss, unassigned]]


def test_data_before_an_open_break_is_still_relevant() -> None:
    assert not build_timeline([LAST, forked("2026-08-18", ForkCause.LOSS, after=LAST)]).is_irrelevant(LAST)


def test_history_after_a_restore_omits_the_earlier_snapshots() -> None:
    restored = forked("2026-08-18", ForkCause.RESTORE, after=LAST)
    later = inconsistent("2026-08-19")

    timeline = build_timeline([LAST, inconsistent("2026-08-17 12:00"), restored, later])

    assert [history.snapshots for history in timeline.plausible_histories(is_rollback=False)] == [(restored, later)]


def test_first_history_includes_earlier_snapshots_of_unknown_origin() -> None:
    snapshots = (inconsistent("2026-08-16"), LAST)

    assert build_timeline(snapshots).plausible_histories(is_rollback=False)[0].snapshots == snapshots


@pytest.mark.parametrize(("keys", "history_count"), [(0, 1), (1, 2)])
def test_unfinished_rollback_is_offered_only_if_it_has_keys(keys: int, history_count: int) -> None:
    safety = with_manifest(snapshot("2026-08-18", keys=keys), labels={SAFETY_LABEL: "true"})

    assert len(build_timeline([snapshot("2026-08-17"), safety]).plausible_histories(is_rollback=False)) == history_count


def test_intended_restore_is_no_break() -> None:
    assert HistoryBreak.before(build_timeline([LAST, forked("2026-08-18", ForkCause.RESTORE, after=LAST)]).head) is None


def test_history_after_a_restore_omits_a_later_snapshot_of_the_old_history() -> None:
    restored = forked("2026-08-18", ForkCause.RESTORE, after=LAST)
    late = with_manifest(snapshot("2026-08-19"), ancestry=Ancestry(history=str(LAST.id)))
    original = with_manifest(LAST, ancestry=Ancestry(history=str(LAST.id)))
    newest = with_manifest(snapshot("2026-08-20"), ancestry=restored.manifest.ancestry)

    [history] = build_timeline([original, restored, late, newest]).plausible_histories(is_rollback=False)

    assert history.snapshots == (restored, newest)
