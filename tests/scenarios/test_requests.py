"""Snapshot and drill requests run at most once, and their status is always updated eventually."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import replace
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from builders.operator import OperatorHarness
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.operator.requests import (
    RequestKind,
    RequestPhase,
    RequestResource,
    RequestSpec,
    RequestStatus,
    running_status,
)
from etcd_dr.domain.snapshots.verification import VerificationOrigin
from etcd_dr.errors import ApiDenied, ApiUnreachable, StoreFull
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.requests import RequestController, RequestDependencies
from etcd_dr.ports.context import Cancellation
from fakes.request_api import FakeRequestApi
from fakes.toolset import FakeToolset

TTL = timedelta(days=1)
API_UNREACHABLE = ApiUnreachable("connection refused", subject="https://api")


class TrackingPool(DaemonThreadPool):
    """Keeps its futures, so that a test can wait for them."""

    def __init__(self) -> None:
        super().__init__(1)
        self.futures: list[Future[Any]] = []

    def submit(self, *args: Any, **kwargs: Any) -> Future[Any]:
        self.futures.append(super().submit(*args, **kwargs))
        return self.futures[-1]


class RequestDriver:
    """Runs a `RequestController` step by step, without its watch and reconcile threads.

    The controller claims requests as `process-1`, and as `process-2` after a restart.
    """

    def __init__(self, operator: OperatorHarness, api: FakeRequestApi) -> None:
        self._operator = operator
        self._api = api
        self._process_numbers = count(1)
        self.restart()

    def restart(self, *, max_records: int = 3) -> None:
        """Start a new operator process, which also resets the cancellation."""
        operator = self._operator
        operator.cancellation = CancellationSwitch()
        operator.leadership = SoleLeadership(["prod"], operator.cancellation)
        operator.restart()
        self._controller = RequestController(
            RequestDependencies(
                section=KubernetesSection(snapshot_history_limit=max_records, ttl=TTL).model_copy(
                    update={"resync": timedelta(0)}
                ),
                api=self._api,
                context=operator.context,
                holder=f"process-{next(self._process_numbers)}",
                controllers={"prod": operator.controller},
                board=operator.board,
                leadership=operator.leadership,
                metrics=Counters(operator.metrics.registry, REQUEST_COUNTERS),
            )
        )
        self._pool = TrackingPool()
        self._controller._runner._pool = self._pool

    def sync_watches(self) -> None:
        """Update the controller's cache of requests from the API."""
        for watch in self._controller.watches.values():
            watch.list_and_watch()

    def reconcile(self, *, times: int = 1) -> None:
        """Reconcile the cached requests, then wait for the jobs that were started."""
        for _ in range(times):
            self._controller.reconcile()
        wait(tuple(self._pool.futures))

    def run(self, *, rounds: int = 2) -> None:
        for _ in range(rounds):
            self.sync_watches()
            self.reconcile()

    def during_next_snapshot(self, action: Callable[[], object]) -> None:
        """Call `action` when the next snapshot starts, after its request has been claimed."""
        operator = self._operator

        def tools(cancellation: Cancellation) -> FakeToolset:
            operator.scope.tools = operator.tools
            action()
            return operator.tools(cancellation)

        operator.scope.tools = tools

    def fail_api_during_next_snapshot(self, error: Exception) -> None:
        def fail_api() -> None:
            self._api.failure = error

        self.during_next_snapshot(fail_api)


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    operator = OperatorHarness(tmp_path, keys=100)
    operator.enable_drills()
    return operator


@pytest.fixture
def api(operator: OperatorHarness) -> FakeRequestApi:
    return FakeRequestApi(operator.clock)


@pytest.fixture
def driver(operator: OperatorHarness, api: FakeRequestApi) -> RequestDriver:
    return RequestDriver(operator, api)


def request_snapshot(
    api: FakeRequestApi, name: str = "manual", *, cluster: str = "prod", **spec_fields: Any
) -> RequestResource:
    return api.create(RequestSpec(RequestKind.SNAPSHOT, cluster, name, **spec_fields))


def request_drill(api: FakeRequestApi, *, selector: str = "") -> RequestResource:
    return api.create(RequestSpec(RequestKind.DRILL, "prod", "drill", selector=selector))


def bump_resource_version(api: FakeRequestApi, request: RequestResource) -> None:
    """Simulate an unrelated edit, such as a new label."""
    api.store_unvalidated(api.current(request))


def snapshot_resource_names(api: FakeRequestApi) -> list[str]:
    return sorted(resource.name for resource in api.list(RequestKind.SNAPSHOT).requests)


def expected_record_names(operator: OperatorHarness) -> list[str]:
    return [f"prod-{str(snapshot.id).lower()}" for snapshot in operator.catalog.snapshots]


def assert_completed(operator: OperatorHarness, request: RequestResource, *, snapshot_count: int) -> None:
    """Check that the request succeeded, and that its result is the newest snapshot in the store."""
    snapshots = operator.catalog.snapshots
    assert request.phase is RequestPhase.COMPLETED
    assert request.failure is None
    assert len(snapshots) == snapshot_count
    assert request.result.snapshot_id == str(snapshots[-1].id)


def assert_failed(request: RequestResource, *, code: str) -> None:
    assert request.phase is RequestPhase.FAILED
    assert request.failure.code == code
    assert request.failure.next_step


def assert_rejected(api: FakeRequestApi, request: RequestResource, *, reason: str, message_part: str) -> None:
    status = api.statuses[request.name]
    conditions = [(condition.name, condition.holds, condition.reason) for condition in status.conditions]
    assert status.phase is RequestPhase.REFUSED
    assert conditions == [("Accepted", False, reason), ("Failed", True, reason)]
    assert message_part in status.conditions[0].message
    assert api.kubernetes_events[-1].severity == "Warning"


def reports_unsaved_result(status: RequestStatus) -> bool:
    return any("could not be saved in the store" in condition.message for condition in status.conditions)


def test_requested_snapshot_is_taken_verified_pinned_and_reported(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    def counts_by_phase() -> dict[str, float | None]:
        return {
            phase: operator.metric("etcd_dr_requests_answered_total", kind="EtcdSnapshot", phase=phase)
            for phase in ("Completed", "Failed", "Refused", "Pending")
        }

    assert set(counts_by_phase().values()) == {0}, "increase() would miss the first request"
    request = request_snapshot(api, note="upgrade to 1.34", wants_pin=True)

    driver.run()

    status = api.statuses[request.name]
    assert status.phase is RequestPhase.COMPLETED
    assert status.claimed_by == "process-1"
    assert status.result.revision == operator.database.revision
    assert status.result.proven == "consistent"
    conditions = {condition.name: condition.holds for condition in status.conditions}
    assert conditions == {"Accepted": True, "Stored": True, "Proven": True, "Failed": False}
    [snapshot] = operator.catalog.snapshots
    assert snapshot.manifest.labels["note"] == "upgrade to 1.34"
    assert snapshot.pin.reason == "upgrade to 1.34"
    assert snapshot.manifest.reason == "on-demand"
    assert [event.reason for event in api.kubernetes_events] == ["Started", "Completed"]
    assert counts_by_phase() == {"Completed": 1, "Failed": 0, "Refused": 0, "Pending": 0}


def test_repeated_reconciliation_and_edits_do_not_rerun_a_request(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.sync_watches()

    driver.reconcile(times=2)
    bump_resource_version(api, request)
    driver.run(rounds=4)

    assert_completed(operator, api.current(request), snapshot_count=1)


def test_lagging_watch_does_not_rerun_a_request(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.sync_watches()

    driver.reconcile()
    driver.reconcile()

    assert_completed(operator, api.current(request), snapshot_count=1)


def test_skips_a_request_that_another_process_claims_first(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.sync_watches()
    api.update_status(request, running_status(claimed_by="other-process", at=operator.clock.now()))

    driver.reconcile()

    request = api.current(request)
    assert request.phase is RequestPhase.RUNNING
    assert request.claimed_by == "other-process"
    assert request.failure is None
    assert operator.catalog.snapshots == ()


def test_runs_a_request_if_the_response_to_its_own_claim_was_lost(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    api.update_status(request, running_status(claimed_by="process-1", at=operator.clock.now()))

    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)


def test_reports_the_result_if_the_request_is_edited_while_it_runs(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.during_next_snapshot(lambda: bump_resource_version(api, request))

    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)


def test_recreated_request_with_the_same_name_gets_its_own_snapshot(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    original = request_snapshot(api)
    driver.during_next_snapshot(lambda: api.delete(api.current(original)))
    driver.run(rounds=1)

    recreated = request_snapshot(api, original.name)
    operator.clock.advance(60)
    driver.run()

    assert_completed(operator, api.current(recreated), snapshot_count=2)


def test_crash_after_the_commit_is_resolved_from_the_store(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.fail_api_during_next_snapshot(API_UNREACHABLE)
    driver.run(rounds=1)

    driver.restart()
    api.failure = None
    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)


def test_crash_before_the_commit_fails_the_request(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    api.update_status(request, running_status(claimed_by="crashed-process", at=operator.clock.now()))

    driver.run()

    assert_failed(api.current(request), code="interrupted")
    assert operator.catalog.snapshots == ()


def test_shutdown_returns_a_running_request_to_pending(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.during_next_snapshot(lambda: operator.cancellation.cancel("SIGTERM"))

    driver.run(rounds=1)

    assert api.current(request).phase is RequestPhase.PENDING
    assert api.current(request).failure is None
    assert operator.catalog.snapshots == ()


def test_next_process_runs_a_request_that_was_released_at_shutdown(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.during_next_snapshot(lambda: operator.cancellation.cancel("SIGTERM"))
    driver.run(rounds=1)

    driver.restart()
    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)


def test_failed_request_reports_the_error_code(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    operator.stop_etcd()

    driver.run()

    assert_failed(api.current(request), code="etcd.no_usable_member")
    assert operator.catalog.snapshots == ()
    assert operator.metric("etcd_dr_snapshot_total", result="failure") == 1


def test_failed_pin_reports_the_command_that_pins_the_snapshot(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    """The snapshot is in the store, so the user does not need to take another."""
    operator.store.fail_key("pin.json", StoreFull("quota exceeded"))
    request = request_snapshot(api, wants_pin=True)

    driver.run()

    [snapshot] = operator.catalog.snapshots
    assert f"etcd-dr snapshot pin {snapshot.id}" in api.statuses[request.name].failure.next_step


def test_rejects_a_request_for_an_unknown_cluster(api: FakeRequestApi, driver: RequestDriver) -> None:
    request = request_snapshot(api, cluster="staging")

    driver.run()

    assert_rejected(api, request, reason="UnknownCluster", message_part="prod")


def test_rejects_an_invalid_spec_that_the_api_server_did_not_validate(
    api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    api.store_unvalidated(replace(request, malformed="spec.pin is not a boolean"))

    driver.run()

    assert_rejected(api, request, reason="InvalidSpec", message_part="spec.pin")


def test_reports_the_result_after_an_api_outage(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.fail_api_during_next_snapshot(API_UNREACHABLE)
    driver.run(rounds=1)
    driver.reconcile()
    assert api.current(request).phase is RequestPhase.RUNNING
    assert operator.metric("etcd_dr_requests_unreported") == 1

    api.failure = None
    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)
    assert operator.metric("etcd_dr_requests_unreported") == 0


@pytest.mark.parametrize(
    ("error", "log_field", "expected_text"),
    [
        pytest.param(ApiDenied("forbidden"), "error_code", "kubernetes.denied", id="denied by RBAC"),
        pytest.param(KeyError("unexpected"), "next_step", "bug", id="unexpected error"),
    ],
)
def test_failed_claim_is_logged_and_retried(
    operator: OperatorHarness,
    api: FakeRequestApi,
    driver: RequestDriver,
    error: Exception,
    log_field: str,
    expected_text: str,
) -> None:
    request = request_snapshot(api)
    driver.sync_watches()
    api.failure = error
    driver.reconcile()

    api.failure = None
    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)
    assert expected_text in str(operator.events.named("request.waits")[0].fields[log_field])


def test_unexpected_error_in_the_status_update_is_logged_and_retried(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    """Otherwise, the request would remain `Running` until the operator restarts."""
    request = request_snapshot(api)
    driver.fail_api_during_next_snapshot(KeyError("unexpected"))
    driver.run(rounds=1)

    api.failure = None
    driver.run()

    assert_completed(operator, api.current(request), snapshot_count=1)
    assert "bug" in str(operator.events.named("request.waits")[0].fields["next_step"])


def test_deletes_a_finished_request_after_its_ttl_but_keeps_the_snapshot(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request_snapshot(api, "default-ttl")
    request_snapshot(api, "short-ttl", ttl=timedelta(seconds=5))
    driver.run()

    operator.clock.advance(10)
    driver.run()

    assert "short-ttl" not in snapshot_resource_names(api)
    assert "default-ttl" in snapshot_resource_names(api)

    operator.clock.advance(TTL.total_seconds())
    driver.run()

    assert "default-ttl" not in snapshot_resource_names(api)
    assert len(operator.catalog.snapshots) == 2


def test_later_drill_updates_only_the_verification_level_of_a_request(
    api: FakeRequestApi, driver: RequestDriver
) -> None:
    request = request_snapshot(api)
    driver.run()
    before = api.current(request)

    request_drill(api)
    driver.run(rounds=3)

    after = api.current(request)
    assert after.result.proven == "restorable"
    assert after.phase is before.phase
    assert after.finished_at == before.finished_at
    assert after.claimed_by == before.claimed_by
    conditions = api.statuses[request.name].conditions
    assert {condition.name for condition in conditions} == {"Accepted", "Stored", "Proven", "Failed"}


def test_each_of_the_three_newest_snapshots_has_exactly_one_resource(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    for _ in range(5):
        operator.take_snapshot()
    request = request_snapshot(api)
    operator.clock.advance(60)

    driver.run(rounds=3)

    assert snapshot_resource_names(api) == [request.name, *expected_record_names(operator)[-3:-1]]


def test_records_are_a_cache_of_the_store(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    for _ in range(3):
        operator.take_snapshot()
    operator.controller.refresh()
    driver.run()
    records = api.list(RequestKind.SNAPSHOT).requests
    names = sorted(record.name for record in records)
    assert names == expected_record_names(operator)

    # An unchanged store causes no API writes.
    operator.controller.refresh()
    driver.run()
    assert api.list(RequestKind.SNAPSHOT).requests == records

    # Deleted records are recreated, and their snapshots are kept.
    for record in records:
        api.delete(record)
    driver.run()
    assert snapshot_resource_names(api) == expected_record_names(operator) == names

    # The record of a deleted snapshot is removed.
    for entry in list(operator.store.list(operator.layout.folder(operator.catalog.snapshots[0].id))):
        operator.store.delete(entry.key)
    operator.controller.refresh()
    driver.run()
    assert snapshot_resource_names(api) == names[1:]

    # `snapshot_history_limit: 0` removes all records.
    driver.restart(max_records=0)
    operator.controller.refresh()
    driver.run()
    assert snapshot_resource_names(api) == []


def test_drill_request_restores_the_stored_snapshot(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    operator.take_snapshot()
    request = request_drill(api)

    driver.run()

    status = api.statuses[request.name]
    assert_completed(operator, api.current(request), snapshot_count=1)
    assert status.result.result == "passed"
    assert status.result.rto_seconds is not None
    assert operator.drill_origins() == [VerificationOrigin.STORED_OBJECT]
    assert not reports_unsaved_result(status)


def test_drill_request_completes_even_if_the_result_cannot_be_stored(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    operator.take_snapshot()
    operator.store.fail("put", StoreFull("quota exceeded"))
    request = request_drill(api)

    driver.run()

    status = api.statuses[request.name]
    assert_completed(operator, api.current(request), snapshot_count=1)
    assert status.result.result == "passed"
    assert status.result.rto_seconds is not None
    assert operator.drill_origins() == []
    assert reports_unsaved_result(status)


def test_drill_request_takes_a_new_snapshot_without_an_identity(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    operator.take_snapshot()
    operator.remove_identity()
    operator.clock.advance(60)
    request = request_drill(api)

    driver.run()

    status = api.statuses[request.name]
    assert_completed(operator, api.current(request), snapshot_count=2)
    assert status.result.result == "passed"
    assert operator.drill_origins() == [VerificationOrigin.SCRATCH]
    assert not reports_unsaved_result(status)


def test_drill_request_for_an_unknown_snapshot_fails(
    operator: OperatorHarness, api: FakeRequestApi, driver: RequestDriver
) -> None:
    request_snapshot(api)
    driver.run()
    request = request_drill(api, selector="deadbeef")

    driver.run()

    assert_failed(api.current(request), code="snapshot.not_found")
    assert len(operator.catalog.snapshots) == 1
