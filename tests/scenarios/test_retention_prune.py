"""Pruning, pins, deletions by name, and the sweep of what interrupted runs left: what goes, and what stops it.

The store of `FourDays` has one snapshot of each day from the 17th to the 20th; in the rows the policy keeps two.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from functools import partial

import pytest

from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    Cancelled,
    ObjectLocked,
    SnapshotDamaged,
    SnapshotNotFound,
    StoreDenied,
    StoreUnreachable,
    UsageError,
)
from etcd_dr.workflows.snapshots.removal import (
    SnapshotDeletion,
    delete_snapshot,
    list_removal_records,
    pin_snapshot,
    read_removal_records,
    unpin_snapshot,
)
from etcd_dr.workflows.snapshots.sweep import SweepOutcome, sweep_uploads
from fakes.catalog import moment, snapshot
from fakes.object_store import FakeObjectStore
from rows import bend, rows
from scenarios.kept_world import NOON, KeptWorld

DAY = timedelta(days=1)


class FourDays(KeptWorld):
    def __init__(self) -> None:
        super().__init__()
        self.planted = self.plant_days(17, 18, 19, 20)

    def key(self, day: int, part: str) -> str:
        return getattr(self.layout, part)(self.planted[day].id)

    def keys_of(self, day: int) -> list[str]:
        return [key for key in self.store.keys if key.startswith(self.key(day, "folder"))]

    def lock(self, day: int, part: str, *, days: int) -> None:
        self.store.lock(self.key(day, part), until=NOON + days * DAY)

    def hold(self, day: int, part: str) -> None:
        """Put a legal hold on it, which shows only at the deletion."""
        self.store.lock(self.key(day, part), legal_hold=True)

    def protect(self, day: int, part: str) -> None:
        self.store.refuse_deletion(self.key(day, part), StoreDenied("not allowed"))

    def deny(self, operation: str, *, times: int = 1) -> None:
        self.store.fail(operation, StoreDenied("not allowed"), times=times)

    def fill(self, *, room: int) -> None:
        self.store.faults.capacity_bytes = sum(len(self.store.body(key)) for key in self.store.keys) + room


def days(ids: Iterable[SnapshotId]) -> list[int]:
    return [int(str(each)[6:8]) for each in ids]


def test_what_the_policy_does_not_keep_goes_with_its_manifest_first_and_leaves_a_line(world: FourDays) -> None:
    """A crash in between leaves data without a manifest, which is no snapshot any more, and never the reverse."""
    outcome = world.prune(keep_daily=2)

    deleted = [key for operation, key in world.store.calls if operation == "delete"]
    line, _ = read_removal_records(world.archive, list_removal_records(world.archive))
    assert deleted[:2] == [world.key(17, "manifest"), world.key(17, "data")]
    assert outcome.freed_bytes > 20
    assert world.events.names == ["retention.removed", "retention.removed", "retention.applied"]
    assert (line.removed.id, line.removed.removed_by) == (str(world.planted[17].id), "retention")
    assert {proof.level: proof.result for proof in line.removed.proofs} == {"stored": "passed", "intact": "passed"}
    assert not world.prune(keep_daily=2).removed
    world.clock.advance(401 * 86_400)
    sweep_uploads(world.archive, grace=DAY)
    assert list_removal_records(world.archive) == []


def test_dry_run_says_the_same_and_touches_nothing(world: FourDays) -> None:
    before = world.store.keys

    shown = world.prune(keep_daily=2, dry_run=True)

    assert (world.store.keys, shown.dry_run, days(each.id for each in shown.removed)) == (before, True, [17, 18])


DENIED, FULL_AND_HELD = {"error_code": "store.denied"}, "hold 17 data; hold 18 data; store.faults.capacity_bytes=0"
UNTIL = {"locked_until": format_rfc3339_exact(NOON + 30 * DAY)}
# Orders for the store; the days that go, those that a lock keeps, and an event with some of its fields.
OBSTACLES = {
    "none": ("", [17, 18], [], "retention.applied", {}),
    "locked data": ("lock 17 data days=30", [18], [17], "retention.locked", UNTIL),
    "a locked manifest": ("lock 17 manifest days=30", [18], [17], "retention.locked", UNTIL),
    "a lock that has ended is none": ("lock 17 data days=-1", [17, 18], [], "retention.applied", {}),
    "a hold on the data brings the manifest back": ("hold 17 data", [18], [17], "retention.locked", {}),
    "a hold on the manifest leaves the data alone": ("hold 17 manifest", [18], [17], "retention.locked", {}),
    "a refusal of one does not keep the others": ("deny delete", [18], [], "retention.refused", DENIED),
    "data that may not be deleted is still listed": ("protect 17 data", [18], [], "retention.refused", DENIED),
    "rights that only delete leave no line": ("deny put times=9", [17, 18], [], "removal.not_recorded", DENIED),
    "a store without room gets the line afterwards": ("fill room=10", [17, 18], [], "retention.applied", {}),
    "a full store keeps the manifest of held data": (FULL_AND_HELD, [], [17, 18], "retention.locked", {}),
}


@rows("orders, gone, locked, event, fields", OBSTACLES)
def test_snapshot_goes_whole_or_stays_whole_and_listed(
    world: FourDays, orders: str, gone: list[int], locked: list[int], event: str, fields: dict[str, object]
) -> None:
    whole = {day: [] if day in gone else world.keys_of(day) for day in world.planted}

    outcome = bend(world, orders).prune(keep_daily=2)

    assert days(each.id for each in outcome.removed) == gone
    assert days(each.snapshot_id for each in outcome.locked if each.lock) == locked
    assert fields != UNTIL or outcome.locked[0].lock.until == NOON + 30 * DAY
    assert isinstance(outcome.failure, StoreDenied if event == "retention.refused" else type(None))
    assert {day: world.keys_of(day) for day in world.planted} == whole
    assert days(each.id for each in world.catalog.snapshots if each.is_verified) == [day for day in whole if whole[day]]
    assert days(line.snapshot_id for line in list_removal_records(world.archive)) == ([] if "put" in orders else gone)
    assert fields.items() <= world.events.of(event)[0].fields.items()


def test_pin_counts_up_to_the_moment_of_deletion(world: FourDays) -> None:
    catalog = world.catalog
    world.store.plant(world.key(17, "pin"), b"not even JSON")

    outcome = world.prune(catalog, keep_daily=3)

    assert (outcome.removed, days(each.snapshot_id for each in outcome.skipped)) == ((), [17])
    assert len(world.ids) == 4


def test_proof_that_is_held_does_not_bring_a_deleted_snapshot_back(world: FourDays) -> None:
    """Once the data is gone, a manifest would be a lie."""
    proof = next(key for key in world.keys_of(17) if "/proofs/" in key)
    world.store.lock(proof, legal_hold=True)

    world.prune(keep_daily=2)

    assert (days(world.ids), world.keys_of(17)) == ([19, 20], [proof])


def test_run_that_dies_in_the_middle_leaves_only_what_the_sweep_removes(world: FourDays) -> None:
    world.store.fail("delete", StoreUnreachable("connection reset", subject="fake://store"))
    with pytest.raises(StoreUnreachable):
        world.prune(keep_daily=3)
    world.store.lose(world.key(17, "manifest"))  # as if the answer, not the deletion, had been lost

    again = world.prune(keep_daily=3)
    world.clock.advance(2 * 86_400)
    swept = sweep_uploads(world.archive, grace=DAY)

    assert not again.removed
    assert [leftover.name for leftover in swept.removed] == [str(world.planted[17].id)]
    assert days(world.ids) == [18, 19, 20]


@pytest.mark.parametrize("lose", [FakeObjectStore.lose, partial(FakeObjectStore.truncate, size_bytes=3)])
def test_nothing_is_pruned_when_the_newest_proven_snapshot_is_not_there(
    world: FourDays, lose: Callable[..., None]
) -> None:
    lose(world.store, world.key(20, "data"))

    with pytest.raises(SnapshotDamaged) as caught:
        world.prune(keep_daily=1)

    assert (caught.value.subject, len(world.ids)) == (str(world.planted[20].id), 4)


def test_stop_takes_effect_between_two_snapshots(world: FourDays) -> None:
    catalog = world.catalog
    world.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        world.prune(catalog, keep_daily=1)

    assert len(world.ids) == 4


def test_what_is_no_snapshot_of_ours_is_never_touched(world: FourDays) -> None:
    """Another cluster's, below its own prefix or copied below ours; what is unreadable; what is not committed."""
    ours = set(world.store.keys)
    for day in ("2026-08-01", "2026-08-02"):
        world.plant(snapshot(day, cluster="staging"), layout=ClusterLayout(prefix="backups", cluster="staging"))
    copied, broken = world.plant(snapshot("2026-08-03", cluster="staging")), "20260101T000000Z-aaaaaaaaaaaa"
    world.store.plant(f"{world.layout.snapshots}{broken}/manifest.json", b"{")
    world.store.plant(f"{world.layout.snapshots}20260102T000000Z-bbbbbbbbbbbb/data", b"data")
    others = set(world.store.keys) - ours

    outcome = world.prune(keep_daily=1)

    assert others <= set(world.store.keys)
    assert {entry.name for entry in outcome.plan.unreadable} == {broken, str(copied.id)}


def pin(world: KeptWorld, target: Snapshot, reason: str = "before the upgrade") -> None:
    pin_snapshot(world.archive, target.id, Pin(at=NOON, by="ops", reason=reason))


def delete(world: FourDays, day: int, *, force: bool = False) -> SnapshotDeletion:
    return delete_snapshot(world.archive, world.planted[day], world.catalog, force=force)


def test_newest_pin_keeps_a_snapshot_until_it_is_taken_away(world: FourDays) -> None:
    for reason in ("first", "second"):
        pin(world, world.planted[18], reason)

    world.prune(keep_daily=1)
    pinned, _ = world.catalog.snapshots
    was_pinned = [unpin_snapshot(world.archive, pinned.id) for _ in range(2)]
    world.prune(keep_daily=1)

    assert (pinned.id, pinned.pin) == (world.planted[18].id, Pin(at=NOON, by="ops", reason="second"))
    assert (was_pinned, days(world.ids)) == ([True, False], [20])


def test_what_does_not_exist_cannot_be_pinned() -> None:
    world, absent = KeptWorld(), snapshot("2026-08-01")

    with pytest.raises(SnapshotNotFound):
        pin(world, absent)
    with pytest.raises(SnapshotNotFound):
        unpin_snapshot(world.archive, absent.id)

    assert world.store.keys == []


def test_pin_that_meets_a_deletion_leaves_nothing_and_says_so() -> None:
    world = KeptWorld(put_if_absent=False)
    going = world.plant_days(20)[20]
    world.store.faults.between_look_and_put = lambda _: world.store.lose(world.layout.manifest(going.id))

    with pytest.raises(SnapshotNotFound):
        pin(world, going)

    assert world.layout.pin(going.id) not in world.store.keys


def test_named_snapshot_is_deleted_whole_also_by_two_who_have_the_same_idea(world: FourDays) -> None:
    assert [delete(world, 19).is_deleted for _ in range(2)] == [True, True]

    assert (days(world.ids), world.keys_of(19)) == ([17, 18, 20], [])
    assert world.events.of("snapshot.deleted")[0].level == "warning"


@pytest.mark.parametrize(("day", "way_on"), [(20, "--force"), (18, "unpin")], ids=["newest proven", "pinned"])
def test_deletion_needs_force(world: FourDays, day: int, way_on: str) -> None:
    """A newer damaged one replaces nothing; the pin is looked for in the store, not only in the catalogue."""
    world.plant(snapshot("2026-08-20 09:00", state="damaged"))
    pin(world, world.planted[18])

    with pytest.raises(UsageError) as caught:
        delete(world, day)

    assert way_on in caught.value.next_step
    assert delete(world, day, force=True).is_deleted
    assert world.planted[day].id not in world.ids


def test_locked_one_cannot_be_forced(world: FourDays) -> None:
    world.lock(19, "data", days=30)
    before = world.store.keys

    with pytest.raises(ObjectLocked) as caught:
        delete(world, 19, force=True)

    assert (caught.value.context["locked_until"], world.store.keys) == (UNTIL["locked_until"], before)


OLD, YOUNG = moment("2026-08-19 03:00"), moment("2026-08-20 11:00")


def sweep(world: KeptWorld, *, dry_run: bool = False) -> SweepOutcome:
    return sweep_uploads(world.archive, grace=DAY, dry_run=dry_run)


def leave(world: KeptWorld, taken_at: str = "2026-08-19 03:00", *, at: datetime = OLD) -> SnapshotId:
    """Leave the data of a run that died before its manifest."""
    died = snapshot(taken_at).id
    world.store.plant(world.layout.data(died), b"x", modified_at=at)
    return died


@pytest.fixture
def empty() -> KeptWorld:
    return KeptWorld()


def test_old_folder_without_manifest_is_removed_unless_it_is_a_dry_run(empty: KeptWorld) -> None:
    died = leave(empty)
    empty.store.plant(f"{empty.layout.verifications(died)}stored-x.json", b"x", modified_at=OLD)

    for dry_run, left, events in ((True, 2, []), (False, 0, ["upload.swept"])):
        assert [gone.name for gone in sweep(empty, dry_run=dry_run).removed] == [str(died)]
        assert (len(empty.store.keys), empty.events.names) == (left, events)


def test_old_unfinished_upload_is_aborted_and_young_ones_are_left_alone(empty: KeptWorld) -> None:
    """Parts cost money until they are aborted, but an upload under way looks the same as the remains of one."""
    busy = empty.layout.data(leave(empty, "2026-08-20 11:00", at=YOUNG))
    empty.store.plant_unfinished(busy, begun_at=YOUNG)
    empty.store.plant_unfinished(empty.layout.data(snapshot("2026-08-19 03:00").id), begun_at=OLD)

    outcome = sweep(empty)

    assert (len(outcome.removed), len(outcome.retained)) == (1, 2)
    assert empty.store.keys == [each.key for each in empty.store.unfinished_uploads("")] == [busy]


def test_snapshots_and_names_of_others_are_never_touched(empty: KeptWorld) -> None:
    """A manifest makes it a snapshot, however old, damaged or unreadable."""
    empty.plant(snapshot("2026-01-01 03:00", state="damaged"))
    empty.store.plant(empty.layout.manifest(leave(empty)), b"garbled", modified_at=OLD)
    for key in (
        f"{empty.layout.snapshots}notes/readme",
        "backups/v1/staging/snapshots/20260819T030000Z-0123456789ab/data",
    ):
        empty.store.plant(key, b"x", modified_at=OLD)
        empty.store.plant_unfinished(key, begun_at=OLD)
    before = empty.store.keys

    assert sweep(empty) == SweepOutcome((), (), ())
    assert (empty.store.keys, len(list(empty.store.unfinished_uploads("")))) == (before, 2)


def test_manifest_that_appears_meanwhile_saves_the_folder(empty: KeptWorld) -> None:
    late, listing = leave(empty), empty.store.list

    def list_then_commit(prefix: str) -> object:
        found = list(listing(prefix))
        empty.store.plant(empty.layout.manifest(late), b"{}")
        return iter(found)

    empty.store.list = list_then_commit  # type: ignore[method-assign, assignment]  # a commit between two calls

    assert sweep(empty).removed == ()
    assert empty.layout.data(late) in empty.store.keys


def test_locked_leftover_is_reported_and_stops_nothing(empty: KeptWorld) -> None:
    locked, other = leave(empty, "2026-08-18 03:00"), leave(empty)
    empty.store.lock(empty.layout.data(locked), until=moment("2026-12-01 00:00"))

    outcome = sweep(empty)

    assert [kept.name for kept in outcome.locked] == [str(locked)]
    assert [gone.name for gone in outcome.removed] == [str(other)]
