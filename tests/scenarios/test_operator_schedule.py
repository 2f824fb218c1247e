"""The operator takes each scheduled snapshot and makes each drill once, whatever fails, restarts or comes late.

A row of LOOKS gives orders to an OperatorHarness at 03:00. It says how many snapshots there are then, and for which
times further looks were asked.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from threading import Thread

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.errors import StoreUnreachable
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.ports.operator import Term
from fakes.signers import Person, signatures_of
from rows import bend, rows


@pytest.fixture
def world(tmp_path: Path) -> OperatorHarness:
    return OperatorHarness(tmp_path, keys=100)


LOOKS = {
    "an empty store is filled at the first look": ("look_at_schedule", 1, "04:00"),
    "a second look within the slot takes nothing": ("look_at_schedule 2 then_seconds=600", 1, "04:00 04:00"),
    "a restart repeats nothing": ("look_at_schedule; restart; look_at_schedule", 1, "04:00 04:00"),
    "missed slots are made up for once": (
        "look_at_schedule then_seconds=18000; restart; look_at_schedule 2",
        2,
        "04:00 09:00 09:00",
    ),
    "a failed run is tried again, later each time": ("stop_etcd; look_at_schedule 3", 0, "03:01 03:02 03:04"),
}


@rows("orders, snapshots, looks", LOOKS)
def test_schedule_is_kept(world: OperatorHarness, orders: str, snapshots: int, looks: str) -> None:
    bend(world, orders)

    assert [each.manifest.reason for each in world.catalog.snapshots] == ["scheduled"] * snapshots
    assert [f"{look:%H:%M:%S}" for look in world.looks] == [f"{look}:00" for look in looks.split()]
    assert {told.fields["error_code"] for told in world.events.of("snapshot.failed")} == (
        set() if snapshots else {"etcd.no_usable_member"}
    )


def test_store_that_is_away_is_said_and_tried_again(world: OperatorHarness) -> None:
    """Not knowing what the store holds is no reason to upload blindly, nor to wait for an hour."""
    world.store.fail("list", StoreUnreachable("connection refused", subject="fake://"), times=10)

    world.look_at_schedule()

    assert (world.metric("store_probe_success"), world.looks) == (0, [world.clock.now() + timedelta(minutes=1)])


def test_retention_follows_each_snapshot(world: OperatorHarness) -> None:
    world.configure(retention=RetentionSection(keep_last=2))

    world.look_at_schedule(4, then_seconds=3600)

    assert (len(world.catalog.snapshots), world.metric("retention_total result=removed")) == (2, 2)


def test_snapshot_does_not_wait_for_a_verification_and_retention_is_made_up_for(world: OperatorHarness) -> None:
    """A long drill or verification of one cluster would hold a thread that takes the snapshots of all."""
    world.configure(retention=RetentionSection(keep_last=1, min_restore_points=1))
    world.look_at_schedule(then_seconds=3600)

    with world.scope.main.deletion_lock:  # as a verification holds it
        looking = Thread(target=world.look_at_schedule, daemon=True)
        looking.start()
        looking.join(60)
        assert not looking.is_alive()
    kept_meanwhile, again_at = len(world.catalog.snapshots), world.looks[-1]
    world.clock.advance((again_at - world.clock.now()).total_seconds())
    world.look_at_schedule()

    assert (kept_meanwhile, len(world.catalog.snapshots)) == (2, 1)
    assert world.looks[-1] - again_at > timedelta(minutes=30), "the next look is for the next slot"


def test_a_bug_in_a_job_is_told_and_the_schedule_goes_on(world: OperatorHarness) -> None:
    """An exception nobody foresaw must not silence backups for good."""
    world.cluster.hash_of = lambda revision, compact_revision: 1 // 0

    world.look_at_schedule()

    assert world.looks, "the run is looked at again"
    assert world.events.of("snapshot.failed")[0].fields["error_code"] == "internal"
    assert "ZeroDivisionError" in str(world.events.of("snapshot.failed")[0].fields["context_trace"])


def test_store_that_is_late_to_list_gets_no_row_of_snapshots(world: OperatorHarness) -> None:
    """The slot counts as unserved until the snapshot is listed; whoever looks at once takes one after the other."""
    list_all = world.store.list
    world.store.list = lambda prefix: iter(()) if prefix == world.layout.snapshots else list_all(prefix)

    world.look_at_schedule()

    world.store.list = list_all
    assert (len(world.catalog.snapshots), world.looks) == (1, [world.clock.now() + timedelta(minutes=1)])


def test_reading_that_was_under_way_hides_no_snapshot(world: OperatorHarness) -> None:
    """A slow listing that was begun before a snapshot was stored ends after it: who asks meanwhile gets a new one."""
    list_at_once, meanwhile = world.store.list, Thread(target=world.controller.refresh)

    def list_slowly(prefix: str) -> Iterator[StoreEntry]:
        world.store.list, found = list_at_once, list(list_at_once(prefix))
        world.take()
        meanwhile.start()
        return iter(found)

    world.store.list = list_slowly

    world.controller.refresh()
    meanwhile.join()

    assert world.scope.state.catalog.newest == world.catalog.snapshots[0]


def test_round_that_failed_does_not_count_as_one_that_hangs(world: OperatorHarness) -> None:
    """With rounds every ten minutes the pod would be started again for it, five minutes later."""
    world.clock.now = lambda: 1 // 0

    world.controller.check_health()

    assert world.events.of("health.failed")
    assert world.scope.state.health_check_started_at is None


def test_stop_in_the_middle_leaves_nothing_and_no_retry(world: OperatorHarness) -> None:
    bend(world, "cancellation.cancel SIGTERM; look_at_schedule")

    assert world.has_left_nothing
    assert (world.looks, world.events.of("snapshot.failed")[0].level) == ([], "info")


def test_look_that_comes_while_one_finds_nothing_to_do_is_made_up_for(world: OperatorHarness) -> None:
    """A replica comes to lead just after a look saw that it does not: the slot would wait for the next one."""

    class LeadingTooLate(SoleLeadership):
        @contextmanager
        def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
            world.look_at_schedule()
            yield None

    world.leadership = LeadingTooLate(["prod"], world.cancellation)
    world.restart()

    world.look_at_schedule()

    assert [again_at - world.clock.now() for again_at in world.looks] == [timedelta(seconds=5)]


def test_operator_without_a_key_takes_one_snapshot_for_each_slot(world: OperatorHarness, tmp_path: Path) -> None:
    """What it takes is not signed, so no rule chooses it; the schedule counts it all the same."""
    world.store.signatures = signatures_of(tmp_path, trusting=[Person(tmp_path, "owner")])

    world.look_at_schedule(3, then_seconds=120)

    assert len(world.catalog.unsigned) == 1
    assert (world.metric("restorable_points"), world.metric("snapshots_unsigned reason=older")) == (0, 1)


def fill(world: OperatorHarness, *, hours: int, **retention: int | timedelta) -> None:
    """Take a snapshot of each hour, and leave no room in the store for another one."""
    world.look_at_schedule(hours, then_seconds=3600)
    world.configure(retention=RetentionSection(**retention))
    world.store.faults.capacity_bytes = sum(len(world.store.body(key)) for key in world.store.keys) + 5_000


@pytest.mark.parametrize("keep_last", [2, 3, 5])
def test_full_store_gets_room_by_retention_and_the_snapshot_is_taken_at_once(
    world: OperatorHarness, keep_last: int
) -> None:
    """Else nothing would ever make room. Also in a store that has as many as are kept, and not one more."""
    fill(world, hours=5, keep_last=keep_last)
    newest = world.catalog.newest

    world.look_at_schedule()

    *older, taken = world.catalog.snapshots
    assert (older[-1], len(older), taken.taken_at) == (newest, keep_last - 1, world.clock.now())
    assert not world.events.of("snapshot.failed")


def test_full_store_gets_room_as_time_passes(world: OperatorHarness) -> None:
    """`keep_within` is measured from the newest one, which stays the newest for as long as the store is full."""
    fill(world, hours=6, keep_within=timedelta(hours=8))

    bend(world, "clock.advance 72000; look_at_schedule")

    assert not world.events.of("snapshot.failed")
    assert world.catalog.snapshots[-1].taken_at >= world.clock.now()


def test_store_that_others_fill_loses_no_more_than_a_snapshot_needs(world: OperatorHarness) -> None:
    """The new one may fail all the same, and then the old ones are all there is."""
    fill(world, hours=6, keep_within=timedelta(hours=8))
    before = world.catalog.snapshots

    bend(world, "store.faults.capacity_bytes=0; clock.advance 72000; look_at_schedule 3 then_seconds=600")

    assert (len(world.events.of("snapshot.failed")), world.catalog.snapshots) == (3, before[2:])


ADVICE = {
    "there is no policy": ({}, "retention: {keep_hourly: 24, keep_daily: 14}"),
    "the policy keeps all": ({"keep_last": 9}, "snapshot prune --cluster prod --dry-run"),
}


@rows("policy, said", ADVICE)
def test_full_store_of_which_nothing_may_go_says_what_to_do(world: OperatorHarness, policy: dict, said: str) -> None:
    """Nothing is removed that the policy keeps, and the run is not repeated for nothing."""
    fill(world, hours=3, **policy)

    bend(world, "store.calls.clear; look_at_schedule")

    assert len(world.catalog.snapshots) == 3
    assert said in str(world.events.of("snapshot.failed")[0].fields["next_step"])
    assert [operation for operation, _ in world.store.calls].count("begin_upload") == 1


def test_upload_that_a_killed_run_left_gives_its_room_to_the_next_one(world: OperatorHarness) -> None:
    """A process that is killed again and again would fill the store for a day."""
    fill(world, hours=1)
    left = world.layout.data(SnapshotId.create(world.clock.now(), "0" * 12))
    world.store.plant_unfinished(left, begun_at=world.clock.now() - timedelta(hours=2))

    world.look_at_schedule()

    assert not list(world.store.unfinished_uploads(""))
    assert world.events.of("upload.swept")
