"""The operator takes each scheduled snapshot once, despite failures, restarts and delays.

The schedule is hourly, and the clock starts at 03:00.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import time, timedelta
from pathlib import Path
from threading import Thread
from unittest.mock import Mock

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.errors import StoreUnreachable
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.ports.operator import Term
from fakes.signers import SigningUser, make_signatures


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    return OperatorHarness(tmp_path, keys=100)


def snapshot_reasons(operator: OperatorHarness) -> list[str]:
    return [snapshot.manifest.reason for snapshot in operator.catalog.snapshots]


def requested_check_times(operator: OperatorHarness) -> list[time]:
    return [check_at.time() for check_at in operator.requested_checks]


def test_first_check_takes_a_snapshot_if_the_store_is_empty(operator: OperatorHarness) -> None:
    operator.check_schedule()

    assert snapshot_reasons(operator) == ["scheduled"]
    assert requested_check_times(operator) == [time(4, 0)]
    assert not operator.events.named("snapshot.failed")


def test_second_check_in_the_same_slot_takes_no_snapshot(operator: OperatorHarness) -> None:
    operator.check_schedule(then_advance_seconds=600)

    operator.check_schedule()

    assert snapshot_reasons(operator) == ["scheduled"]
    assert requested_check_times(operator) == [time(4, 0), time(4, 0)]
    assert not operator.events.named("snapshot.failed")


def test_restart_does_not_repeat_the_snapshot(operator: OperatorHarness) -> None:
    operator.check_schedule()

    operator.restart()
    operator.check_schedule()

    assert snapshot_reasons(operator) == ["scheduled"]
    assert requested_check_times(operator) == [time(4, 0), time(4, 0)]
    assert not operator.events.named("snapshot.failed")


def test_takes_one_snapshot_for_several_missed_slots(operator: OperatorHarness) -> None:
    operator.check_schedule(then_advance_seconds=5 * 3600)

    operator.restart()
    operator.check_schedule(times=2)

    assert snapshot_reasons(operator) == ["scheduled", "scheduled"]
    assert requested_check_times(operator) == [time(4, 0), time(9, 0), time(9, 0)]
    assert not operator.events.named("snapshot.failed")


def test_retries_a_failed_snapshot_with_exponential_backoff(operator: OperatorHarness) -> None:
    operator.stop_etcd()

    for seconds in (60, 120, 240):
        operator.check_schedule(then_advance_seconds=seconds)

    assert operator.catalog.snapshots == ()
    assert requested_check_times(operator) == [time(3, 1), time(3, 3), time(3, 7)]
    assert {event.fields["error_code"] for event in operator.events.named("snapshot.failed")} == {
        "etcd.no_usable_member"
    }


def test_several_triggers_for_one_run_count_as_one_failure(operator: OperatorHarness) -> None:
    operator.stop_etcd()

    for _ in range(3):
        operator.controller.check_schedule()
        operator.clock.advance(5)

    assert operator.scope.state.failures == 1
    assert len(operator.events.named("snapshot.failed")) == 1


def test_new_slot_does_not_wait_for_the_retry_of_the_previous_slot(operator: OperatorHarness) -> None:
    operator.clock.advance(3590)
    operator.stop_etcd()
    operator.controller.check_schedule()
    operator.clock.advance(10)

    operator.controller.check_schedule()

    assert operator.scope.state.failures == 2


def test_reports_an_unreachable_store_and_retries_after_a_minute(operator: OperatorHarness) -> None:
    """Without a catalog, the operator must neither upload blindly nor wait for the next slot."""
    operator.store.fail("list", StoreUnreachable("connection refused", subject="fake://"), times=10)

    operator.check_schedule()

    assert operator.metric("etcd_dr_store_probe_success") == 0
    assert operator.requested_checks == [operator.clock.now() + timedelta(minutes=1)]


def test_retention_runs_after_each_snapshot(operator: OperatorHarness) -> None:
    operator.configure(retention=RetentionSection(keep_last=2))

    operator.check_schedule(times=4, then_advance_seconds=3600)

    assert len(operator.catalog.snapshots) == 2
    assert operator.metric("etcd_dr_retention_total", result="removed") == 2


def test_running_verification_postpones_retention_but_not_the_snapshot(operator: OperatorHarness) -> None:
    """Waiting for a long drill or verification would block a snapshot thread that all clusters share."""
    operator.configure(retention=RetentionSection(keep_last=1, min_restore_points=1))
    operator.check_schedule(then_advance_seconds=3600)

    with operator.scope.main.deletion_lock:  # a verification holds this lock
        check = Thread(target=operator.check_schedule, daemon=True)
        check.start()
        check.join(60)
        assert not check.is_alive()
    assert len(operator.catalog.snapshots) == 2

    retry_at = operator.requested_checks[-1]
    operator.clock.advance((retry_at - operator.clock.now()).total_seconds())
    operator.check_schedule()

    assert len(operator.catalog.snapshots) == 1
    assert operator.requested_checks[-1] - retry_at > timedelta(minutes=30), "expected a check at the next slot"


def test_unexpected_error_is_logged_and_does_not_stop_the_schedule(operator: OperatorHarness) -> None:
    operator.cluster.hash_of = Mock(side_effect=ZeroDivisionError)

    operator.check_schedule()

    assert operator.requested_checks
    assert operator.events.named("snapshot.failed")[0].fields["error_code"] == "internal"
    assert "ZeroDivisionError" in str(operator.events.named("snapshot.failed")[0].fields["context_trace"])


def test_lagging_store_listing_does_not_cause_a_burst_of_snapshots(operator: OperatorHarness) -> None:
    """The slot is due until its snapshot is listed, so an immediate check would take another snapshot."""
    list_all = operator.store.list
    operator.store.list = lambda prefix: iter(()) if prefix == operator.layout.snapshots else list_all(prefix)

    operator.check_schedule()

    operator.store.list = list_all
    assert len(operator.catalog.snapshots) == 1
    assert operator.requested_checks == [operator.clock.now() + timedelta(minutes=1)]


def test_slow_catalog_read_does_not_hide_a_newer_snapshot(operator: OperatorHarness) -> None:
    """A refresh must not reuse a running listing, which may have started before the snapshot was stored."""
    original_list = operator.store.list
    concurrent_refresh = Thread(target=operator.controller.refresh)

    def list_slowly(prefix: str) -> Iterator[StoreEntry]:
        operator.store.list = original_list
        entries = list(original_list(prefix))
        operator.take_snapshot()
        concurrent_refresh.start()
        return iter(entries)

    operator.store.list = list_slowly

    operator.controller.refresh()
    concurrent_refresh.join()

    assert operator.scope.state.catalog.newest == operator.catalog.snapshots[0]


def test_failed_health_check_is_not_mistaken_for_a_hanging_check(operator: OperatorHarness) -> None:
    """With a check interval of ten minutes, the liveness probe would restart the pod after five minutes."""
    operator.clock.now = Mock(side_effect=ZeroDivisionError)

    operator.controller.check_health()

    assert operator.events.named("health.failed")
    assert operator.scope.state.health_check_started_at is None


def test_canceled_snapshot_is_cleaned_up_and_not_retried(operator: OperatorHarness) -> None:
    operator.cancellation.cancel("SIGTERM")

    operator.check_schedule()

    assert operator.has_no_leftovers
    assert operator.requested_checks == []
    assert operator.events.named("snapshot.failed")[0].level == "info"


def test_check_that_overlaps_with_an_idle_check_is_retried(operator: OperatorHarness) -> None:
    """Otherwise, a replica that becomes the leader during a check would miss the slot."""

    class LeadingTooLate(SoleLeadership):
        @contextmanager
        def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
            operator.check_schedule()
            yield None

    operator.leadership = LeadingTooLate(["prod"], operator.cancellation)
    operator.restart()

    operator.check_schedule()

    assert operator.requested_checks == [operator.clock.now() + timedelta(seconds=5)]


def test_operator_without_a_signing_key_takes_one_snapshot_per_slot(operator: OperatorHarness, tmp_path: Path) -> None:
    """An unsigned snapshot is never selected for a restore, but it counts for the schedule."""
    operator.store.signatures = make_signatures(tmp_path, trusting=[SigningUser(tmp_path, "owner")])

    operator.check_schedule(times=3, then_advance_seconds=120)

    assert len(operator.catalog.unsigned) == 1
    assert operator.metric("etcd_dr_restorable_points") == 0
    assert operator.metric("etcd_dr_snapshots_unsigned", reason="older") == 1


def fill_store(operator: OperatorHarness, *, hours: int, **retention: int | timedelta) -> None:
    """Take hourly snapshots, set the retention policy, and leave too little space for another snapshot."""
    operator.check_schedule(times=hours, then_advance_seconds=3600)
    operator.configure(retention=RetentionSection(**retention))
    operator.store.faults.capacity_bytes = sum(len(operator.store.body(key)) for key in operator.store.keys) + 5_000


@pytest.mark.parametrize("keep_last", [2, 3, 5])
def test_full_store_is_pruned_and_the_snapshot_is_retried_immediately(
    operator: OperatorHarness, keep_last: int
) -> None:
    """Nothing else would free space. This also applies if the store has exactly `keep_last` snapshots."""
    fill_store(operator, hours=5, keep_last=keep_last)
    newest = operator.catalog.newest

    operator.check_schedule()

    *older, new_snapshot = operator.catalog.snapshots
    assert older[-1] == newest
    assert len(older) == keep_last - 1
    assert new_snapshot.taken_at == operator.clock.now()
    assert not operator.events.named("snapshot.failed")


def test_snapshots_in_a_full_store_expire_as_time_passes(operator: OperatorHarness) -> None:
    """`keep_within` is normally measured from the newest snapshot, which never changes while the store is full."""
    fill_store(operator, hours=6, keep_within=timedelta(hours=8))

    operator.clock.advance(20 * 3600)
    operator.check_schedule()

    assert not operator.events.named("snapshot.failed")
    assert operator.catalog.snapshots[-1].taken_at >= operator.clock.now()


def test_frees_space_for_only_one_snapshot_if_other_data_fills_the_store(operator: OperatorHarness) -> None:
    """The new snapshot can still fail, and the old snapshots are then the only backups."""
    fill_store(operator, hours=6, keep_within=timedelta(hours=8))
    before = operator.catalog.snapshots

    operator.store.faults.capacity_bytes = 0
    operator.clock.advance(20 * 3600)
    operator.check_schedule(times=3, then_advance_seconds=600)

    assert len(operator.events.named("snapshot.failed")) == 3
    assert operator.catalog.snapshots == before[2:]


@pytest.mark.parametrize(
    ("policy", "hint"),
    [
        pytest.param({}, "retention: {keep_hourly: 24, keep_daily: 14}", id="no policy"),
        pytest.param({"keep_last": 9}, "snapshot prune --cluster prod --dry-run", id="policy keeps every snapshot"),
    ],
)
def test_full_store_that_cannot_be_pruned_fails_once_with_a_hint(
    operator: OperatorHarness, policy: dict[str, int], hint: str
) -> None:
    fill_store(operator, hours=3, **policy)
    operator.store.calls.clear()

    operator.check_schedule()

    assert len(operator.catalog.snapshots) == 3
    assert hint in str(operator.events.named("snapshot.failed")[0].fields["next_step"])
    assert [operation for operation, _ in operator.store.calls].count("begin_upload") == 1


def test_abandoned_upload_is_swept_from_a_full_store(operator: OperatorHarness) -> None:
    """Otherwise, a process in a crash loop would keep the store full for a day."""
    fill_store(operator, hours=1)
    key = operator.layout.data(SnapshotId.create(operator.clock.now(), "0" * 12))
    operator.store.add_unfinished_upload(key, started_at=operator.clock.now() - timedelta(hours=2))

    operator.check_schedule()

    assert not list(operator.store.unfinished_uploads(""))
    assert operator.events.named("upload.swept")
