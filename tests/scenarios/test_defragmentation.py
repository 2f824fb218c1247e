"""Defragmentation: the order of the members, safety checks, rate limits and coordination with other jobs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from builders.environment import FakeEnvironment
from builders.operator import OperatorHarness
from builders.recovery import RecoveryHarness
from etcd_dr.domain.defragmentation import Defragmentation, MaintenanceRecord
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.maintenance.plan import DefragmentationBlockReason, NodeLimits
from etcd_dr.domain.members.observation import MemberMetrics
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Cancelled, MemberTimeout, MemberUnreachable, StoreUnreachable
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.defragmentation_record import read_maintenance_record, write_maintenance_record
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from etcd_dr.workflows.journal.lock import acquire_lock
from etcd_dr.workflows.maintenance.defragment import Defragmenter, MaintenancePorts
from etcd_dr.workflows.snapshots.slots import SlotArbiter
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.clock import NoDeadlineClock
from fakes.leadership import FakeLeadership

THRESHOLDS = Thresholds(fragmented_min_bytes=100)
DAY = 24 * 3600


class FakeMaintenance:
    """Provides `MaintenancePorts` for the fake cluster, and records which members are defragmented."""

    def __init__(self, env: FakeEnvironment) -> None:
        self.env = env
        self.size_after_bytes = 1_000
        self.free_disk_bytes: int | None = None
        self.liveness_seconds: float | None = None
        self.defragmented: list[str] = []
        self.on_defragment: Callable[[], object] | None = None
        self.on_next_pause: Callable[[], object] | None = None

    def ports(self, context: Context, *_: object) -> MaintenancePorts:
        observer = ClusterObserver(self.env.connector, self.env.probe, clock=NoDeadlineClock(self.env.clock))
        return MaintenancePorts(
            context=context,
            pause=self._pause,
            archive=self.env.archive,
            check_cluster=lambda: ClusterCheck(observer.observe(probe_peers=False), thresholds=THRESHOLDS),
            connector=self.env.connector,
            open_admin=partial(_Admin, self),
            node_limits=lambda *_: NodeLimits(self.free_disk_bytes, self.liveness_seconds),
        )

    def defragmenter(self) -> Defragmenter:
        """Return a defragmenter for a manual run."""
        return Defragmenter(self.ports(self.env.context), by="ann", when_needed=False)

    def _pause(self, seconds: float) -> None:
        self.env.clock.advance(seconds)
        if self.on_next_pause is not None:
            self.on_next_pause()
            self.on_next_pause = None


class _Admin:
    def __init__(self, maintenance: FakeMaintenance, endpoint: str, member_id: int) -> None:
        self._maintenance = maintenance
        self._member = maintenance.env.cluster.at(endpoint)
        assert self._member.id == member_id

    def defragment(self, *, deadline: float) -> None:
        self._maintenance.defragmented.append(self._member.name)
        if self._maintenance.on_defragment is not None:
            self._maintenance.on_defragment()
        self._member.database = bytes(self._maintenance.size_after_bytes)

    def close(self) -> None: ...


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=20)


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return the operator of a cluster in which every member is fragmented. The etcd leader is m1."""
    operator = OperatorHarness(tmp_path, keys=20)
    fragment_members(operator)
    return operator


@pytest.fixture
def maintenance(operator: OperatorHarness) -> FakeMaintenance:
    maintenance = FakeMaintenance(operator)
    operator.defragmentation_ports = maintenance.ports
    operator.restart()
    return maintenance


def fragment_members(env: FakeEnvironment) -> None:
    for member in env.cluster.members:
        member.database = bytes(10_000)
        member.db_in_use_bytes = 1_000


def acquire_recovery_lock(env: FakeEnvironment) -> None:
    lock = RecoveryLock(recovery_id="r1", by="bob", place="/state", since=env.clock.now(), plan_digest="d")
    acquire_lock(env.archive, lock)


def claim_snapshot_slot(env: FakeEnvironment) -> None:
    term = Term("prod", env.cancellation, env.cancellation, holder="other")
    SlotArbiter(env.archive, now=env.clock.monotonic).acquire(env.clock.now(), term, lifetime=timedelta(minutes=15))


def start_snapshot_upload(env: FakeEnvironment) -> None:
    env.store.add_unfinished_upload(f"{env.layout.snapshots}x/data", started_at=env.clock.now())


def start_defragmentation_elsewhere(env: FakeEnvironment, *, seconds: float = 150) -> None:
    now = env.clock.now()
    running = Defragmentation(member="m2", member_id="2", by="bob", begun_at=now, seconds=seconds, before_bytes=1)
    write_maintenance_record(env.archive, MaintenanceRecord(in_progress=running))


def run_job(
    operator: OperatorHarness, maintenance: FakeMaintenance, *, times: int = 1, then_advance_seconds: float = 60
) -> list[str]:
    """Run the operator's defragmentation job, and return the members that these runs defragmented."""
    maintenance.defragmented = []
    operator.scope.watch.thresholds = THRESHOLDS
    for _ in range(times):
        operator.controller.refresh()
        operator.controller.check_health()
        operator.controller.defragment()
        operator.clock.advance(then_advance_seconds)
    return maintenance.defragmented


def assert_blocked(maintenance: FakeMaintenance, reason: DefragmentationBlockReason) -> None:
    """Try to defragment a member, and check that neither a member nor the store is changed."""
    store = maintenance.env.store
    store.calls.clear()
    assert maintenance.defragmenter().defragment_next().reason is reason
    assert maintenance.defragmented == []
    assert "put" not in {operation for operation, _ in store.calls}


def test_is_blocked_if_a_voter_is_down(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.cluster["m3"].stop()

    assert_blocked(maintenance, DefragmentationBlockReason.QUORUM)


def test_is_blocked_if_all_members_are_down(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.stop_etcd()

    assert_blocked(maintenance, DefragmentationBlockReason.QUORUM)


def test_is_blocked_if_a_voter_is_partitioned(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.cluster["m3"].is_partitioned = True

    assert_blocked(maintenance, DefragmentationBlockReason.QUORUM)


def test_is_blocked_if_a_voter_is_lagging(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    for name in ("m1", "m2"):
        operator.cluster[name].raft_index = 9_000
        operator.cluster[name].raft_applied_index = 9_000

    assert_blocked(maintenance, DefragmentationBlockReason.QUORUM)


def test_is_blocked_with_only_two_voters_and_a_learner(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.cluster["m3"].is_learner = True

    assert_blocked(maintenance, DefragmentationBlockReason.TOO_FEW_MEMBERS)


def test_is_blocked_during_a_patch_upgrade(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.cluster["m3"].version = "3.5.31"

    assert_blocked(maintenance, DefragmentationBlockReason.UPGRADE)


def test_is_blocked_on_an_etcd_release_that_a_crash_can_leave_inconsistent(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    for member in operator.cluster.members:
        member.version = "3.5.5"

    assert_blocked(maintenance, DefragmentationBlockReason.RELEASE)


def test_is_blocked_by_a_corruption_alarm(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.cluster.raise_alarm("m2", "CORRUPT")

    assert_blocked(maintenance, DefragmentationBlockReason.DATA)


def test_is_blocked_if_the_members_have_diverged(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.cluster["m3"].revision = 5

    assert_blocked(maintenance, DefragmentationBlockReason.DATA)


def test_is_blocked_without_disk_space_for_the_new_file(maintenance: FakeMaintenance) -> None:
    maintenance.free_disk_bytes = 1 << 20

    assert_blocked(maintenance, DefragmentationBlockReason.DISK)


def test_is_blocked_if_the_liveness_probe_would_restart_the_member(maintenance: FakeMaintenance) -> None:
    maintenance.liveness_seconds = 0

    assert_blocked(maintenance, DefragmentationBlockReason.LIVENESS_PROBE)


def test_is_blocked_by_the_recovery_lock(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    acquire_recovery_lock(operator)

    assert_blocked(maintenance, DefragmentationBlockReason.RECOVERY)


def test_is_blocked_if_a_replica_has_claimed_a_snapshot_slot(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    claim_snapshot_slot(operator)

    assert_blocked(maintenance, DefragmentationBlockReason.SNAPSHOT)


def test_is_blocked_during_a_snapshot_upload(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    start_snapshot_upload(operator)

    assert_blocked(maintenance, DefragmentationBlockReason.SNAPSHOT)


def test_is_blocked_while_a_member_streams_a_snapshot(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.probe.metrics["m3"] = MemberMetrics(open_snapshot_streams=1)

    assert_blocked(maintenance, DefragmentationBlockReason.SNAPSHOT)


def test_is_blocked_while_another_process_defragments(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    start_defragmentation_elsewhere(operator)

    assert_blocked(maintenance, DefragmentationBlockReason.DEFRAGMENTATION)


def test_final_check_detects_a_voter_that_stopped_after_planning(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    maintenance.on_next_pause = operator.cluster["m3"].stop

    outcome = maintenance.defragmenter().defragment_next()

    assert outcome.reason is DefragmentationBlockReason.QUORUM
    assert maintenance.defragmented == []
    assert read_maintenance_record(operator.archive).in_progress is None


def test_final_check_detects_a_recovery_that_started_after_planning(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    maintenance.on_next_pause = lambda: acquire_recovery_lock(operator)

    outcome = maintenance.defragmenter().defragment_next()

    assert outcome.reason is DefragmentationBlockReason.RECOVERY
    assert maintenance.defragmented == []
    assert read_maintenance_record(operator.archive).in_progress is None


def test_leftovers_of_crashed_processes_expire(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    claim_snapshot_slot(operator)
    start_snapshot_upload(operator)
    start_defragmentation_elsewhere(operator, seconds=1e12)
    operator.clock.advance(1800)

    assert maintenance.defragmenter().defragment_next().freed_bytes == 9_000


def test_defragments_no_member_after_a_store_error_or_a_cancellation(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    operator.store.fail("put", StoreUnreachable("down"))
    with pytest.raises(StoreUnreachable):
        maintenance.defragmenter().defragment_next()

    operator.cancellation.cancel("SIGINT")
    with pytest.raises(Cancelled):
        maintenance.defragmenter().defragment_next()

    assert maintenance.defragmented == []
    assert read_maintenance_record(operator.archive).in_progress is None


def test_defragments_the_leader_last_even_after_an_election(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    """A NOSPACE alarm does not block defragmentation, which is the fix for it."""
    operator.cluster.raise_alarm("m2", "NOSPACE")
    maintenance.on_defragment = lambda: operator.cluster.elect("m3")

    blocker = maintenance.defragmenter().defragment_all(lambda _: None)

    assert blocker is None
    assert maintenance.defragmented == ["m2", "m1", "m3"]


def test_stops_if_a_defragmented_member_does_not_recover(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    blocker = maintenance.defragmenter().defragment_all(lambda _: operator.cluster["m2"].stop())

    assert blocker.reason is DefragmentationBlockReason.QUORUM
    assert maintenance.defragmented == ["m2"]


def test_operator_defragments_one_member_per_run_and_reports_the_freed_bytes(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    operator.cluster["m3"].db_in_use_bytes = 5_000

    assert run_job(operator, maintenance) == ["m2"]
    assert run_job(operator, maintenance) == ["m1"]
    assert run_job(operator, maintenance) == []
    assert operator.metric("etcd_dr_defragmentation_freed_bytes_total") == 18_000

    operator.restart()
    run_job(operator, maintenance)

    assert [record.freed_bytes for record in operator.scope.state.report.defragmented] == [9_000, 9_000]
    assert operator.metric("etcd_dr_last_defragmentation_freed_bytes", member="m1") == 9_000


def test_operator_reports_the_alarm_once_after_the_last_member(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    operator.cluster.raise_alarm("m2", "NOSPACE")
    assert run_job(operator, maintenance, times=3) == ["m2", "m3", "m1"]
    assert not operator.events.named("defragmentation.alarm_active")

    run_job(operator, maintenance, times=2)

    [event] = operator.events.named("defragmentation.alarm_active")
    assert "alarm disarm" in event.fields["next_step"]


def test_alarm_overrides_the_daily_limit(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    run_job(operator, maintenance, times=3)
    fragment_members(operator)
    operator.cluster.raise_alarm("m2", "NOSPACE")

    assert run_job(operator, maintenance, times=3) == ["m2", "m3", "m1"]


def test_disarming_is_not_advised_if_it_would_clear_a_corrupt_alarm(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    operator.cluster.raise_alarm("m2", "NOSPACE")
    operator.cluster.raise_alarm("m3", "CORRUPT")

    assert "alarm disarm" not in maintenance.defragmenter().plan().alarm.next_step


def test_request_that_was_not_sent_is_not_recorded_as_a_failure(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    error = MemberUnreachable("another member responds", context={"call": "Defragment", "reason": "wrong-member"})
    maintenance.on_defragment = Mock(side_effect=error)

    outcome = maintenance.defragmenter().defragment_next()

    assert outcome.reason is DefragmentationBlockReason.ENDPOINT
    assert read_maintenance_record(operator.archive) == MaintenanceRecord()


def test_standby_does_not_defragment(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    operator.leadership = FakeLeadership()
    operator.restart()

    assert run_job(operator, maintenance) == []


def test_never_overlaps_with_the_operators_snapshots_or_key_counts(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    with operator.scope.snapshot_lock:
        assert run_job(operator, maintenance, times=2) == []
        assert operator.metric("etcd_dr_defragmentation_put_off", reason="snapshot") == 1
    assert len(operator.events.named("defragmentation.put_off")) == 1
    was_key_count_locked = []

    def try_other_jobs() -> None:
        operator.check_schedule()
        was_key_count_locked.append(operator.scope.key_count_lock.locked())

    maintenance.on_defragment = try_other_jobs

    assert run_job(operator, maintenance) == ["m2"]
    assert was_key_count_locked == [True]
    assert operator.catalog.snapshots == ()
    assert len(operator.requested_checks) == 1
    assert operator.metric("etcd_dr_defragmentation_put_off", reason="snapshot") is None


def test_is_not_repeated_within_a_day_or_after_freeing_little_space(
    operator: OperatorHarness, maintenance: FakeMaintenance
) -> None:
    run_job(operator, maintenance, times=3)
    fragment_members(operator)
    assert run_job(operator, maintenance, then_advance_seconds=DAY) == []

    maintenance.size_after_bytes = 9_500
    assert len(run_job(operator, maintenance, times=3)) == 3
    assert run_job(operator, maintenance, times=3, then_advance_seconds=DAY) == []

    operator.cluster["m3"].database = bytes(20_000)
    assert run_job(operator, maintenance, times=2) == ["m3"]


def test_failure_postpones_all_members_for_a_day(operator: OperatorHarness, maintenance: FakeMaintenance) -> None:
    """After a timeout, the member may still be defragmenting, so other processes must keep waiting."""
    maintenance.on_defragment = Mock(side_effect=MemberTimeout("no response"))

    assert run_job(operator, maintenance) == ["m2"]
    assert read_maintenance_record(operator.archive).running(operator.clock.now()).member == "m2"
    assert operator.metric("etcd_dr_job_failing", task="upkeep") == 1
    assert operator.metric("etcd_dr_last_defragmentation_success", member="m2") == 0

    maintenance.on_defragment = None

    assert run_job(operator, maintenance, times=3, then_advance_seconds=DAY / 3) == []
    assert run_job(operator, maintenance) == ["m2"]


@pytest.mark.parametrize(
    ("pauses_until_finished", "expected_pauses"),
    [pytest.param(5, 5, id="until it finishes"), pytest.param(None, 90, id="until its record expires")],
)
def test_snapshot_waits_for_a_defragmentation_by_another_process(
    env: FakeEnvironment, pauses_until_finished: int | None, expected_pauses: int
) -> None:
    pauses = []

    def pause(seconds: float) -> None:
        env.clock.advance(seconds)
        pauses.append(seconds)
        assert "snapshot" not in {call for _, call in env.cluster.calls}
        if len(pauses) == pauses_until_finished:
            env.store.add_object(env.layout.maintenance, b"a damaged record is treated as empty")

    start_defragmentation_elsewhere(env, seconds=90)

    outcome = take_snapshot(TakeSnapshotRequest("on-demand", "test"), dependencies=replace(env.ports, pause=pause))

    assert outcome.snapshot.is_verified
    assert len(pauses) == expected_pauses


@pytest.mark.suite("integration")
def test_recovery_waits_for_the_member_that_is_being_defragmented(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    start_defragmentation_elsewhere(recovery, seconds=20)

    recovery.run(plan)

    assert recovery.events.names.index("defragmentation.awaited") < recovery.events.names.index("recovery.begun")
