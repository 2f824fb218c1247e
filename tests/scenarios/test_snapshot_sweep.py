"""Sweeping what interrupted runs left: only what is old, only what is ours, never a snapshot."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.workflows.snapshots.retention import SweepOutcome, sweep_uploads
from fakes.catalogue import moment, snapshot
from scenarios.kept_world import KeptWorld

OLD, YOUNG = moment("2026-08-19 03:00"), moment("2026-08-20 11:00")
GRACE = timedelta(hours=24)


@pytest.fixture
def world() -> KeptWorld:
    return KeptWorld()


def sweep(world: KeptWorld, *, dry_run: bool = False) -> SweepOutcome:
    return sweep_uploads(world.archive, grace=GRACE, dry_run=dry_run)


def leave(world: KeptWorld, taken_at: str = "2026-08-19 03:00", *, at: datetime = OLD) -> SnapshotId:
    """Leave the data of a run that died before its manifest."""
    died = snapshot(taken_at).id
    world.store.plant(world.layout.data(died), b"x", modified_at=at)
    return died


def test_old_folder_without_manifest_is_removed_unless_it_is_a_dry_run(world: KeptWorld) -> None:
    died = leave(world)
    world.store.plant(f"{world.layout.proofs(died)}stored-x.json", b"x", modified_at=OLD)

    for dry_run, left, events in ((True, 2, []), (False, 0, ["upload.swept"])):
        assert [gone.name for gone in sweep(world, dry_run=dry_run).removed] == [str(died)]
        assert (len(world.store.keys), world.events.names) == (left, events)


def test_old_unfinished_upload_is_aborted_and_young_ones_are_left_alone(world: KeptWorld) -> None:
    """Parts cost money until they are aborted, but an upload under way looks the same as the remains of one."""
    busy = world.layout.data(leave(world, "2026-08-20 11:00", at=YOUNG))
    world.store.plant_unfinished(busy, begun_at=YOUNG)
    world.store.plant_unfinished(world.layout.data(snapshot("2026-08-19 03:00").id), begun_at=OLD)

    outcome = sweep(world)

    assert (len(outcome.removed), len(outcome.kept)) == (1, 2)
    assert world.store.keys == [each.key for each in world.store.unfinished_uploads("")] == [busy]


def test_snapshots_and_names_of_others_are_never_touched(world: KeptWorld) -> None:
    """A manifest makes it a snapshot, however old, damaged or unreadable."""
    world.plant(snapshot("2026-01-01 03:00", state="damaged"))
    world.store.plant(world.layout.manifest(leave(world)), b"garbled", modified_at=OLD)
    for key in (
        f"{world.layout.snapshots}notes/readme",
        "backups/v1/staging/snapshots/20260819T030000Z-0123456789ab/data",
    ):
        world.store.plant(key, b"x", modified_at=OLD)
        world.store.plant_unfinished(key, begun_at=OLD)
    before = world.store.keys

    assert sweep(world) == SweepOutcome((), (), ())
    assert (world.store.keys, len(list(world.store.unfinished_uploads("")))) == (before, 2)


def test_manifest_that_appears_meanwhile_saves_the_folder(world: KeptWorld) -> None:
    late, listing = leave(world), world.store.list

    def list_then_commit(prefix: str) -> object:
        found = list(listing(prefix))
        world.store.plant(world.layout.manifest(late), b"{}")
        return iter(found)

    world.store.list = list_then_commit  # type: ignore[method-assign, assignment]  # a commit between two calls

    assert sweep(world).removed == ()
    assert world.layout.data(late) in world.store.keys


def test_locked_leftover_is_reported_and_stops_nothing(world: KeptWorld) -> None:
    locked, other = leave(world, "2026-08-18 03:00"), leave(world)
    world.store.lock(world.layout.data(locked), until=moment("2026-12-01 00:00"))

    outcome = sweep(world)

    assert [kept.name for kept in outcome.locked] == [str(locked)]
    assert [gone.name for gone in outcome.removed] == [str(other)]
