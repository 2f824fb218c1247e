"""The store check decides whether a pod becomes ready, and what `/storez` reports."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import DrillSection
from etcd_dr.errors import StoreDenied, StoreError, StoreFull, StoreMisconfigured, StoreUnreachable
from etcd_dr.operator.store_check import CHECK_INTERVAL, find_snapshot_problem


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    operator = OperatorHarness(tmp_path)
    operator.configure(scratch_dir=tmp_path)
    return operator


@pytest.mark.parametrize(
    ("operation", "error", "is_usable"),
    [
        ("list", StoreMisconfigured("the bucket does not exist"), False),
        ("list", StoreDenied("invalid credentials"), False),
        ("list", StoreUnreachable("unknown host"), False),
        ("get", StoreDenied("write-only credentials"), False),
        ("read", StoreDenied("no access to snapshot data"), False),
        ("check_read_back", StoreDenied("write-only credentials and an empty store"), False),
        ("check_writable", StoreDenied("read-only credentials"), False),
        ("check_writable", StoreFull("quota exceeded"), True),
    ],
)
def test_failed_check_reports_its_cause(
    operator: OperatorHarness, operation: str, error: StoreError, is_usable: bool
) -> None:
    operator.store.fail(operation, error)
    check = operator.controller.store_check

    failure = check.run()

    assert failure.code == error.code
    assert check.is_usable is is_usable
    assert error.message in failure.message


def test_outage_is_reported_but_the_store_stays_usable(operator: OperatorHarness) -> None:
    check = operator.controller.store_check
    assert check.run() is None

    operator.store.faults.is_unreachable = True

    assert check.run().code == "store.unreachable"
    assert check.is_usable


@pytest.mark.parametrize(("error", "is_usable"), [(StoreUnreachable("timeout"), True), (StoreDenied("revoked"), False)])
def test_restarted_container_tolerates_only_an_outage(
    operator: OperatorHarness, error: StoreError, is_usable: bool
) -> None:
    operator.controller.store_check.run()
    operator.restart()
    operator.store.fail("list", error)

    operator.controller.store_check.run()

    assert operator.controller.store_check.is_usable is is_usable


def test_restart_with_other_store_settings_does_not_tolerate_an_outage(operator: OperatorHarness) -> None:
    operator.controller.store_check.run()
    operator.configure(store=operator.target.store.model_copy(update={"prefix": "other"}))
    operator.store.faults.is_unreachable = True

    operator.controller.store_check.run()

    assert not operator.controller.store_check.is_usable


def test_operator_that_only_runs_drills_needs_no_write_access(operator: OperatorHarness) -> None:
    operator.configure(schedule=None, drill=DrillSection(cron="@daily"))
    operator.store.fail("check_writable", StoreDenied("read-only credentials"))
    check = operator.controller.store_check

    assert check.run().code == "store.denied"
    assert check.is_usable


def test_repaired_store_becomes_usable_and_work_resumes_once(operator: OperatorHarness) -> None:
    check = operator.controller.store_check
    repairs = []
    check.on_repaired = lambda: repairs.append("repaired")
    operator.store.fail("list", StoreMisconfigured("the bucket does not exist"), times=2)

    for _ in range(4):
        check.run()

    assert check.is_usable
    assert repairs == ["repaired"]
    assert len(operator.events.named("store_check.failed")) == 1


def test_repeated_requests_share_one_check(operator: OperatorHarness) -> None:
    with ThreadPoolExecutor() as pool:
        for _ in range(5):
            operator.controller.store_check.start(pool).result()
        operator.clock.advance(CHECK_INTERVAL.total_seconds())
        operator.controller.store_check.start(pool).result()

    assert [operation for operation, _ in operator.store.calls].count("list") == 2


def test_first_snapshot_must_finish_before_snapshots_count_as_stored(operator: OperatorHarness) -> None:
    operator.controller.refresh()
    operator.controller.check_health()
    assert find_snapshot_problem(operator.scope.state, now=operator.clock.now()).code == "operator.starting"

    operator.check_schedule()

    assert find_snapshot_problem(operator.scope.state, now=operator.clock.now()) is None


def test_failed_snapshot_is_reported_although_the_store_passes_its_check(operator: OperatorHarness) -> None:
    operator.store.fail("begin_upload", StoreMisconfigured("the proxy rejects large requests"))

    operator.check_schedule()

    assert operator.controller.store_check.run() is None
    assert "rejects large requests" in find_snapshot_problem(operator.scope.state, now=operator.clock.now()).message


def test_unreachable_etcd_is_reported(operator: OperatorHarness) -> None:
    operator.check_schedule()
    operator.stop_etcd()

    operator.controller.check_health()

    assert (
        find_snapshot_problem(operator.scope.state, now=operator.clock.now()).message == "no etcd member is responding"
    )
