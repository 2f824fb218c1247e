"""The operator's scheduled and requested drills, and their metrics."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.snapshots.verification import VerificationOrigin, VerificationResult
from etcd_dr.errors import IdentityMissing, StoreFull, ToolMissing
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from fakes.changes import RecordedLog
from fakes.clock import START_TIME


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[OperatorHarness]:
    """Provide an operator with weekly drills, and check afterwards that it left no unencrypted data on disk."""
    operator = OperatorHarness(tmp_path, keys=100)
    operator.enable_drills()
    yield operator
    assert list(operator.drill_directory.iterdir()) == []
    assert operator.scratch.leftover_files == []


def test_last_success_timestamp_is_zero_before_the_first_drill(operator: OperatorHarness) -> None:
    operator.check_schedule()

    operator.controller.refresh()

    assert operator.drill_origins() == []
    assert operator.metric("etcd_dr_drill_last_success_timestamp_seconds") == 0


def test_runs_one_drill_per_slot(operator: OperatorHarness) -> None:
    operator.check_schedule()

    operator.controller.drill()
    operator.controller.drill()

    assert operator.drill_origins() == [VerificationOrigin.STORED_OBJECT]
    assert operator.metric("etcd_dr_drill_total", result="passed") == 1


def test_restarted_operator_reports_the_stored_drill_without_repeating_it(operator: OperatorHarness) -> None:
    operator.check_schedule()
    operator.controller.drill()

    operator.restart()
    operator.controller.drill()
    operator.controller.refresh()

    assert operator.drill_origins() == [VerificationOrigin.STORED_OBJECT]
    assert operator.metric("etcd_dr_drill_total", result="passed") == 0
    assert operator.metric("etcd_dr_drill_last_success_timestamp_seconds") == START_TIME.timestamp()
    assert operator.metric("etcd_dr_drill_last_result") == 1
    assert operator.metric("etcd_dr_drill_rto_objective_seconds") == 600
    assert operator.metric("etcd_dr_drill_rto_seconds") == 0
    assert operator.metric("etcd_dr_drill_phase_seconds", phase="restoring") == 0


def test_runs_another_drill_in_the_next_slot(operator: OperatorHarness) -> None:
    operator.check_schedule()
    operator.controller.drill()

    operator.clock.advance(7 * 86_400)
    operator.check_schedule()
    operator.controller.drill()

    assert operator.drill_origins() == [VerificationOrigin.STORED_OBJECT] * 2
    assert operator.metric("etcd_dr_drill_total", result="passed") == 2


def test_does_not_drill_a_stored_snapshot_without_an_identity(operator: OperatorHarness) -> None:
    operator.remove_identity()
    operator.check_schedule()

    operator.controller.drill()

    assert operator.drill_origins() == []
    assert operator.metric("etcd_dr_drill_total", result="passed") == 0


def test_drills_the_scratch_file_of_the_next_snapshot_without_an_identity(operator: OperatorHarness) -> None:
    operator.remove_identity()
    operator.check_schedule()
    operator.controller.drill()

    operator.run_next_slot()

    assert operator.drill_origins() == [VerificationOrigin.SCRATCH]
    assert operator.metric("etcd_dr_drill_total", result="passed") == 1


def test_snapshot_succeeds_even_if_its_drill_cannot_run(operator: OperatorHarness) -> None:
    operator.remove_identity()
    operator.restorer.versions = []
    operator.controller.drill()

    operator.check_schedule()

    assert operator.drill_origins() == []
    assert operator.metric("etcd_dr_job_errors_total", task="drill", code=ToolMissing.code) == 1
    assert operator.metric("etcd_dr_snapshot_total", result="success") == 1
    assert operator.metric("etcd_dr_restorable_points") == 1


def test_counts_the_drill_and_an_error_if_the_result_cannot_be_stored(operator: OperatorHarness) -> None:
    operator.check_schedule()
    operator.store.fail("put", StoreFull("quota exceeded"))

    operator.controller.drill()

    assert operator.drill_origins() == []
    assert operator.metric("etcd_dr_drill_total", result="passed") == 1
    assert operator.metric("etcd_dr_job_errors_total", task="drill", code=StoreFull.code) == 1


def test_reports_a_failed_drill(operator: OperatorHarness) -> None:
    operator.drill_host.hash_flaw = 1
    operator.check_schedule()

    operator.controller.drill()

    assert operator.drill_origins() == [VerificationOrigin.STORED_OBJECT]
    assert operator.metric("etcd_dr_drill_last_result") == 0
    assert operator.metric("etcd_dr_drill_total", result="failed") == 1


def test_drills_a_point_in_time_if_changes_are_recorded(operator: OperatorHarness) -> None:
    """The point in time is random, and the result is stored with the snapshot that precedes it."""
    operator.configure(change_log=ChangeLogSection(enabled=True))
    operator.check_schedule(then_advance_seconds=10)
    [base] = operator.catalog.snapshots
    log = RecordedLog(operator.archive, base, operator.database, encoder=operator.encoder)
    operator.database.put(b"/registry/configmaps/shop/a", b"one")
    log.receive_changes(at=operator.clock.now())
    log.store(until=operator.clock.now())

    operator.controller.drill()

    [(_, verification)] = operator.catalog.drills
    assert verification.passed
    assert verification.drill.restore_point.result is VerificationResult.PASSED


@pytest.mark.parametrize("selector", ["latest-verified", "latest"])
def test_requested_drill_of_an_encrypted_snapshot_gives_advice_that_works(
    operator: OperatorHarness, selector: str
) -> None:
    operator.remove_identity()
    operator.check_schedule()

    with operator.scope.term() as term:
        with pytest.raises(IdentityMissing) as caught:
            operator.controller.drill_now(term, SnapshotRunOrigin(), selector=selector)
        outcome = operator.controller.drill_now(term, SnapshotRunOrigin(), selector="")

    assert "without spec.snapshot" in caught.value.next_step
    assert "--identity" not in caught.value.next_step
    assert outcome.verification.passed
