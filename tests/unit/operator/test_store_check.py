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
def world(tmp_path: Path) -> OperatorHarness:
    world = OperatorHarness(tmp_path)
    world.configure(scratch_dir=tmp_path)
    return world


@pytest.mark.parametrize(
    ("operation", "error", "is_usable"),
    [
        ("list", StoreMisconfigured("the bucket does not exist"), False),
        ("list", StoreDenied("invalid credentials"), False),
        ("list", StoreUnreachable("unknown host"), False),
        ("get", StoreDenied("write-only credentials"), False),
        ("check_writable", StoreDenied("read-only credentials"), False),
        ("check_writable", StoreFull("quota exceeded"), True),
    ],
)
def test_failed_check_reports_its_cause(
    world: OperatorHarness, operation: str, error: StoreError, is_usable: bool
) -> None:
    world.store.fail(operation, error)
    check = world.controller.store_check

    failure = check.run()

    assert (failure.code, check.is_usable) == (error.code, is_usable)
    assert error.message in failure.message


def test_outage_is_reported_but_the_store_stays_usable(world: OperatorHarness) -> None:
    check = world.controller.store_check
    assert check.run() is None

    world.store.faults.is_gone = True

    assert (check.run().code, check.is_usable) == ("store.unreachable", True)


@pytest.mark.parametrize(("error", "is_usable"), [(StoreUnreachable("timeout"), True), (StoreDenied("revoked"), False)])
def test_restarted_container_tolerates_only_an_outage(
    world: OperatorHarness, error: StoreError, is_usable: bool
) -> None:
    world.controller.store_check.run()
    world.restart()
    world.store.fail("list", error)

    world.controller.store_check.run()

    assert world.controller.store_check.is_usable is is_usable


def test_restart_with_other_store_settings_does_not_tolerate_an_outage(world: OperatorHarness) -> None:
    world.controller.store_check.run()
    world.configure(store=world.target.store.model_copy(update={"prefix": "other"}))
    world.store.faults.is_gone = True

    world.controller.store_check.run()

    assert not world.controller.store_check.is_usable


def test_operator_that_only_runs_drills_needs_no_write_access(world: OperatorHarness) -> None:
    world.configure(schedule=None, drill=DrillSection(cron="@daily"))
    world.store.fail("check_writable", StoreDenied("read-only credentials"))
    check = world.controller.store_check

    assert (check.run().code, check.is_usable) == ("store.denied", True)


def test_repaired_store_becomes_usable_and_work_resumes_once(world: OperatorHarness) -> None:
    check, repairs = world.controller.store_check, []
    check.on_repaired = lambda: repairs.append("repaired")
    world.store.fail("list", StoreMisconfigured("the bucket does not exist"), times=2)

    for _ in range(4):
        check.run()

    assert (check.is_usable, repairs) == (True, ["repaired"])
    assert len(world.events.of("store_check.failed")) == 1


def test_repeated_requests_share_one_check(world: OperatorHarness) -> None:
    with ThreadPoolExecutor() as pool:
        for _ in range(5):
            world.controller.store_check.start(pool).result()
        world.clock.advance(CHECK_INTERVAL.total_seconds())
        world.controller.store_check.start(pool).result()

    assert [operation for operation, _ in world.store.calls].count("check_writable") == 2


def test_first_snapshot_must_finish_before_snapshots_count_as_stored(world: OperatorHarness) -> None:
    world.controller.refresh()
    world.controller.check_health()
    assert find_snapshot_problem(world.scope.state, now=world.clock.now()).code == "operator.starting"

    world.look_at_schedule()

    assert find_snapshot_problem(world.scope.state, now=world.clock.now()) is None


def test_failed_snapshot_is_reported_although_the_store_passes_its_check(world: OperatorHarness) -> None:
    world.store.fail("begin_upload", StoreMisconfigured("the proxy rejects large requests"))

    world.look_at_schedule()

    assert world.controller.store_check.run() is None
    assert "rejects large requests" in find_snapshot_problem(world.scope.state, now=world.clock.now()).message


def test_unreachable_etcd_is_reported(world: OperatorHarness) -> None:
    world.look_at_schedule()
    world.stop_etcd()

    world.controller.check_health()

    assert find_snapshot_problem(world.scope.state, now=world.clock.now()).message == "no etcd member is responding"
