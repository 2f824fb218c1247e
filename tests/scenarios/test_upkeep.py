"""Defragmentation: in which order, what forbids it, what waits for it, and that it does not go on for ever."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from builders.operator import OperatorHarness, scrape
from builders.recovery import RecoveryHarness
from etcd_dr.domain.defragmentation import Defragmentation, MaintenanceRecord
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.maintenance.plan import NodeLimits
from etcd_dr.domain.members.observation import MemberMetrics
from etcd_dr.domain.recovery.journal import RecoveryLock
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
from fakes.clock import UnhurriedClock
from fakes.leadership import FakeLeadership
from rows import rows

LIMITS = Thresholds(fragmented_min_bytes=100)
DAY = 24 * 3600


class UpkeepWorld(OperatorHarness):
    """Each member has 1,000 of 10,000 bytes in use, and keeps `shrinks_to`. `during` and `in_pause` happen meanwhile."""

    shrinks_to, free_bytes, liveness_seconds = 1_000, None, None

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=20)
        self.order: list[str] = []
        self.during = self.in_pause = lambda: None
        self.fragment()

    def fragment(self) -> None:
        for member in self.cluster.members:
            member.database, member.db_in_use_bytes = bytes(10_000), 1_000

    def upkeep_ports(self, context: Context, *_: object) -> MaintenancePorts:
        observer = ClusterObserver(self.connector, self.probe, clock=UnhurriedClock(self.clock))
        return MaintenancePorts(
            context=context,
            pause=self._pause,
            archive=self.archive,
            check_cluster=lambda: ClusterCheck(observer.observe(probe_peers=False), thresholds=LIMITS),
            connector=self.connector,
            open_admin=partial(_Admin, self),
            node_limits=lambda *_: NodeLimits(self.free_bytes, self.liveness_seconds),
        )

    def _pause(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.in_pause()

    @property
    def work(self) -> Defragmenter:
        return Defragmenter(self.upkeep_ports(self.context), by="ann", when_needed=False)

    def operate(self, looks: int = 1, *, then_seconds: float = 60) -> list[str]:
        """Let the operator look so many times, and return whom it defragmented."""
        self.order, self.scope.watch.thresholds = [], LIMITS
        for _ in range(looks):
            self.controller.refresh()
            self.controller.check_health()
            self.controller.defragment()
            self.clock.advance(then_seconds)
        return self.order

    def set(self, names: str, **fields: Any) -> None:
        for name in names.split():
            for field, value in fields.items():
                setattr(self.cluster[name], field, value)

    def lock(self) -> None:
        lock = RecoveryLock(recovery_id="r1", by="bob", place="/state", since=self.clock.now(), plan_digest="d")
        acquire_lock(self.archive, lock)

    def claim(self) -> None:
        term = Term("prod", self.cancellation, self.cancellation, holder="other")
        SlotArbiter(self.archive, now=self.clock.monotonic).acquire(
            self.clock.now(), term, lifetime=timedelta(minutes=15)
        )

    def upload(self) -> None:
        self.store.plant_unfinished(f"{self.layout.snapshots}x/data", begun_at=self.clock.now())


class _Admin:
    def __init__(self, world: UpkeepWorld, endpoint: str, member_id: int) -> None:
        self.world, self.member = world, next(each for each in world.cluster.members if each.endpoint == endpoint)
        assert self.member.id == member_id

    def defragment(self, *, deadline: float) -> None:
        self.world.order.append(self.member.name)
        self.world.during()
        self.member.database = bytes(self.world.shrinks_to)

    def close(self) -> None: ...


def begin_elsewhere(world: FakeEnvironment, seconds: float = 150) -> None:
    now = world.clock.now()
    begun = Defragmentation(member="m2", member_id="2", by="bob", begun_at=now, seconds=seconds, before_bytes=1)
    write_maintenance_record(world.archive, MaintenanceRecord(under_way=begun))


Bend = Callable[[UpkeepWorld], object]
FORBIDDEN: dict[str, tuple[Bend, str]] = {
    "a voter is down": (lambda w: w.cluster["m3"].stop(), "quorum"),
    "all are down": (UpkeepWorld.stop_etcd, "quorum"),
    "a voter is cut off": (lambda w: w.set("m3", is_partitioned=True), "quorum"),
    "a voter is far behind": (lambda w: w.set("m1 m2", raft_index=9_000, raft_applied_index=9_000), "quorum"),
    "two voters and a learner": (lambda w: w.set("m3", is_learner=True), "too-few-members"),
    "a patch release is rolled out": (lambda w: w.set("m3", version="3.5.31"), "upgrade"),
    "a release that a crash leaves inconsistent": (lambda w: w.set("m1 m2 m3", version="3.5.5"), "release"),
    "etcd found corruption": (lambda w: w.cluster.raise_alarm("m2", "CORRUPT"), "data"),
    "members diverged": (lambda w: w.set("m3", revision=5), "data"),
    "no room for the new file": (lambda w: setattr(w, "free_bytes", 1 << 20), "disk"),
    "the liveness probe would restart the member": (lambda w: setattr(w, "liveness_seconds", 0), "liveness-probe"),
    "a recovery holds the lock": (UpkeepWorld.lock, "recovery"),
    "a replica has claimed a slot": (UpkeepWorld.claim, "snapshot"),
    "a snapshot is uploaded": (UpkeepWorld.upload, "snapshot"),
    "a member streams": (lambda w: w.probe.metrics.update(m3=MemberMetrics(open_snapshot_streams=1)), "snapshot"),
    "another process defragments": (begin_elsewhere, "defragmentation"),
}


@rows("bend, reason", FORBIDDEN)
def test_no_member_is_touched_where(world: UpkeepWorld, bend: Bend, reason: str) -> None:
    bend(world)
    world.store.calls.clear()

    assert (world.work.defragment_next().reason, world.order) == (reason, [])
    assert "put" not in {call for call, _ in world.store.calls}


@rows("bend, reason", {name: FORBIDDEN[name] for name in ("a voter is down", "a recovery holds the lock")})
def test_last_look_sees_what_began_after_the_plan(world: UpkeepWorld, bend: Bend, reason: str) -> None:
    world.in_pause = lambda: (bend(world), setattr(world, "in_pause", lambda: None))

    assert (world.work.defragment_next().reason, world.order) == (reason, [])
    assert read_maintenance_record(world.archive).under_way is None


def test_what_dead_processes_left_runs_out(world: UpkeepWorld) -> None:
    world.claim()
    world.upload()
    begin_elsewhere(world, seconds=1e12)
    world.clock.advance(1800)

    assert world.work.defragment_next().freed_bytes == 9_000


def test_stop_and_a_silent_store_touch_no_member(world: UpkeepWorld) -> None:
    world.store.fail("put", StoreUnreachable("down"))
    with pytest.raises(StoreUnreachable):
        world.work.defragment_next()
    world.cancellation.cancel("SIGINT")
    with pytest.raises(Cancelled):
        world.work.defragment_next()

    assert (world.order, read_maintenance_record(world.archive).under_way) == ([], None)


def test_leader_comes_last_also_when_it_changes(world: UpkeepWorld) -> None:
    """And a full database is no obstacle: this is its remedy."""
    world.cluster.raise_alarm("m2", "NOSPACE")
    world.during = lambda: world.cluster.elect("m3")

    assert (world.work.defragment_all(lambda _: None), world.order) == (None, ["m2", "m1", "m3"])


def test_command_stops_when_a_member_does_not_come_back(world: UpkeepWorld) -> None:
    assert (world.work.defragment_all(lambda _: world.cluster["m2"].stop()).reason, world.order) == ("quorum", ["m2"])


def test_operator_takes_one_member_at_a_look_and_shows_what_it_brought(world: UpkeepWorld) -> None:
    world.set("m3", db_in_use_bytes=5_000)

    assert [world.operate() for _ in range(3)] == [["m2"], ["m1"], []]
    assert world.metric("defragmentation_freed_bytes_total") == 18_000
    world.restart()
    world.operate()
    assert [each.freed_bytes for each in world.scope.state.report.defragmented] == [9_000, 9_000]
    assert world.metric("last_defragmentation_freed_bytes member=m1") == 9_000


def test_operator_reports_the_alarm_once_after_the_last_member(world: UpkeepWorld) -> None:
    world.cluster.raise_alarm("m2", "NOSPACE")

    assert world.operate(3) == ["m2", "m3", "m1"]
    assert not world.events.of("defragmentation.alarm_active")
    world.operate(2)

    [event] = world.events.of("defragmentation.alarm_active")
    assert "alarm disarm" in event.fields["next_step"]


def test_alarm_overrides_the_daily_limit(world: UpkeepWorld) -> None:
    world.operate(3)
    world.fragment()
    world.cluster.raise_alarm("m2", "NOSPACE")

    assert world.operate(3) == ["m2", "m3", "m1"]


def test_disarming_is_not_advised_if_it_would_clear_a_corrupt_alarm(world: UpkeepWorld) -> None:
    world.cluster.raise_alarm("m2", "NOSPACE")
    world.cluster.raise_alarm("m3", "CORRUPT")

    assert "alarm disarm" not in world.work.plan().alarm.next_step


def test_request_that_was_not_sent_is_not_recorded_as_a_failure(world: UpkeepWorld) -> None:
    def reach_another_member() -> None:
        raise MemberUnreachable("another member responds", context={"call": "Defragment", "reason": "wrong-member"})

    world.during = reach_another_member

    assert world.work.defragment_next().reason == "endpoint"
    assert read_maintenance_record(world.archive) == MaintenanceRecord()


def test_replica_that_does_not_lead_does_nothing(world: UpkeepWorld) -> None:
    world.leadership = FakeLeadership()
    world.restart()

    assert world.operate() == []


def test_snapshots_and_counts_of_the_operator_are_never_beside_it(world: UpkeepWorld) -> None:
    with world.scope.snapshot_lock:
        assert (world.operate(2), world.metric("defragmentation_put_off reason=snapshot")) == ([], 1)
    assert len(world.events.of("defragmentation.put_off")) == 1

    counting = []
    world.during = lambda: (world.look_at_schedule(), counting.append(world.scope.key_count_lock.locked()))
    assert (world.operate(), counting, world.catalog.snapshots) == (["m2"], [True], ())
    assert (len(world.looks), world.metric("defragmentation_put_off reason=snapshot")) == (1, None)


def test_it_is_not_repeated_within_a_day_nor_where_it_brought_nothing(world: UpkeepWorld) -> None:
    world.operate(3)
    world.fragment()
    assert world.operate(then_seconds=DAY) == []

    world.shrinks_to = 9_500
    assert len(world.operate(3)) == 3
    assert world.operate(3, then_seconds=DAY) == []
    world.set("m3", database=bytes(20_000))
    assert world.operate(2) == ["m3"]


def test_failure_spares_all_members_for_a_day(world: UpkeepWorld) -> None:
    """After a timeout the member may still be at it, so others go on waiting."""

    def time_out() -> None:
        raise MemberTimeout("no answer")

    world.during = time_out
    assert world.operate() == ["m2"]
    assert read_maintenance_record(world.archive).running(world.clock.now()).member == "m2"
    shown = {"job_failing task=upkeep": 1, "last_defragmentation_success member=m2": 0}
    assert scrape(world.scope, shown) == shown

    world.during = lambda: None
    assert world.operate(3, then_seconds=DAY / 3) == []
    assert world.operate() == ["m2"]


@pytest.mark.parametrize(
    ("ends_after", "waits"),
    [pytest.param(5, 5, id="until it is done"), pytest.param(None, 90, id="until its time is over")],
)
def test_snapshot_of_another_process_waits(tmp_path: Path, ends_after: int | None, waits: int) -> None:
    world, pauses = FakeEnvironment(tmp_path, keys=20), []

    def pause(seconds: float) -> None:
        pauses.append(world.clock.advance(seconds))
        assert "snapshot" not in {call for _, call in world.cluster.calls}
        if len(pauses) == ends_after:
            world.store.plant(world.layout.maintenance, b"damaged, which tells of none")

    begin_elsewhere(world, seconds=90)
    taken = take_snapshot(TakeSnapshotRequest("on-demand", "test"), dependencies=replace(world.ports, pause=pause))

    assert (taken.snapshot.is_verified, len(pauses)) == (True, waits)


@pytest.mark.slow
def test_recovery_waits_for_the_member_that_is_being_defragmented(tmp_path: Path) -> None:
    world = RecoveryHarness(tmp_path)
    plan = world.restore_plan()
    begin_elsewhere(world, seconds=20)

    world.run(plan)

    assert world.events.names.index("defragmentation.awaited") < world.events.names.index("recovery.begun")
