"""Any moment between two snapshots can be had again as an ordinary snapshot file, and a damaged log makes none."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.cluster import NEARLY_FULL_RATIO
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime
from etcd_dr.domain.snapshots.snapshot import DataPresence
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import ProofFailed, SnapshotDamaged, SnapshotNotFound, UsageError
from fakes.changes import RecordedLog
from scenarios.moments_world import SECOND, RecordedWorld


def at(world: RecordedWorld, seconds: int) -> str:
    return format_rfc3339(world.base.taken_at + seconds * SECOND)


@pytest.mark.parametrize("leases", [0, 1, 28, 400])
def test_a_second_before_a_deletion_is_built_as_it_was(tmp_path: Path, leases: int) -> None:
    """With etcd's trailer, and the leases of its snapshot however many: a key whose lease is unknown never expires."""
    world = RecordedWorld(tmp_path, leases=leases)

    built = world.build(world.moment(AtTime(world.base.taken_at + 12 * SECOND)))

    ours = boltdb.examine(built.path, with_hash_kv=True, check_trailer=True)
    then = boltdb.examine(world.state_then, with_hash_kv=True).status
    assert (ours.is_intact, ours.trailer.matches) == (True, True)
    assert (built.revision, built.at) == (world.written, world.written_at)
    assert (ours.status.hash_kv, ours.status.live_key_count) == (then.hash_kv, then.live_key_count)
    kept, granted = (list(boltdb.iter_records(each, b"lease")) for each in (built.path, world.state_then))
    assert (kept, len(kept)) == (granted, leases)


def test_each_revision_behind_a_snapshot_can_be_named(world: RecordedWorld) -> None:
    """Also the snapshot's own, for which no change is needed."""
    for behind, revision in enumerate(range(world.written - 1, world.deleted + 1)):
        built = world.build(world.moment(AtRevision(revision)), overwrite=True)

        assert (built.revision, built.changes) == (revision, behind)


def record_again(world: RecordedWorld) -> Segment:
    """Store all changes once more in one segment, as another replica does."""
    other = RecordedLog(world.archive, world.base, world.database, encoder=world.encoder)
    other.follow(at=world.written_at)
    return other.store(until=world.base.taken_at + 20 * SECOND)


def test_what_another_replica_recorded_takes_the_place_of_a_damaged_segment(world: RecordedWorld) -> None:
    record_again(world)
    key = world.key(world.moment(AtRevision(world.deleted)).segments[0])
    world.store.plant(key, world.store.body(key)[:-1] + b"?")

    built = world.build(world.moment(AtRevision(world.deleted)))

    assert boltdb.hash_kv(built.path) == boltdb.hash_kv(world.database.to_bytes())


def test_what_comes_later_in_a_damaged_segment_is_not_asked_for(world: RecordedWorld) -> None:
    world.store.delete(world.key(world.segments[-1]))
    both = record_again(world)
    world.store.plant(world.key(both), bytes(both.size_bytes))

    for wanted in (AtRevision(world.written), AtTime(world.base.taken_at + 9 * SECOND)):
        assert world.build(world.moment(wanted), overwrite=True).revision == world.written


def test_a_copied_or_missing_segment_makes_no_file(world: RecordedWorld) -> None:
    """The first one lies in the place of the second: the error names that, and the last revision that can be had."""
    first, second = world.segments
    with pytest.raises(SnapshotDamaged, match="missing"):
        world.build(replace(world.moment(AtRevision(world.deleted)), segments=(second,)))
    world.store.plant(world.key(second), world.store.body(world.key(first)))

    with pytest.raises(SnapshotDamaged) as refused:
        world.build(world.moment(AtRevision(world.deleted)))

    assert (str(second.name) in str(refused.value), refused.value.context["revision"]) == (True, world.written)
    assert not (world.directory / "then.db").exists()


def test_a_damaged_snapshot_says_nothing_against_a_moment(world: RecordedWorld) -> None:
    """What a corrupt member had at a revision is not what the cluster had."""
    moment, later = world.moment(AtRevision(world.deleted)), world.take().snapshot
    hashed = later.manifest.database.replace(hash_kv=HashKv(1, world.deleted, -1))
    other = later.with_records(manifest=later.manifest.replace(database=hashed))

    with pytest.raises(SnapshotDamaged, match="HashKV"):
        world.build(moment, known=(other,))
    assert world.build(moment, known=(replace(other, data=DataPresence.SIZE_DIFFERS),)).revision == world.deleted


def test_fetched_moment_says_how_it_is_restored(world: RecordedWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the changes took it above the default quota, it would refuse the first write."""
    file = world.directory / "x.db"
    words = ("snapshot", "fetch", "--at", at(world, 12), "--overwrite", "--to", file)

    done, before = world.run(*words, "-o", "json"), world.run(*words)
    monkeypatch.setattr("etcd_dr.domain.cluster.DEFAULT_QUOTA_BYTES", int(file.stat().st_size / NEARLY_FULL_RATIO))
    grown = world.run(*words)

    assert (done.status, done.document["moment"]["revision"]) == (0, world.written)
    assert "--bump-revision" in done.document["restore_command"]
    assert ("etcdctl defrag" in before.out, "etcdctl defrag" in grown.out) == (False, True)
    with boltdb.open_versions(file) as versions:
        assert versions.versions_at({b"/registry/configmaps/shop/settings": world.written})


def test_status_and_verify_examine_a_moment(world: RecordedWorld) -> None:
    status = world.run("snapshot", "status", "--at-revision", world.written, "-o", "json").document
    verified = world.run("snapshot", "verify", "--at", at(world, 12), "-o", "json").document

    assert status["status"]["revision"] == verified["status"]["hash_kv"]["revision"] == world.written
    assert verified["is_intact"]


def test_list_says_of_which_time_every_moment_can_be_had(world: RecordedWorld) -> None:
    """And that nothing is recorded any more: the last word is months old."""
    shown, listed = world.run("snapshot", "list"), world.run("snapshot", "list", "-o", "json")

    revisions = {"first_revision": world.written, "last_revision": world.deleted}
    covered = {"since": at(world, 0), "until": at(world, 20), **revisions}
    assert "the change log covers any point in time from" in shown.out
    assert listed.document["changes"] == {"is_recorded": False, "covered": [covered]}


@pytest.mark.parametrize(
    ("moment", "status", "said"),
    [
        pytest.param(
            "2026-08-20T03:00:00Z",
            SnapshotNotFound.exit_status,
            "point in time is --at 2026-08-20T03:01:00Z",
            id="before all",
        ),
        pytest.param(
            "2026-08-20T03:02:00Z",
            0,
            "Using 2026-08-20T03:01:20Z, which is 40 s earlier",
            id="behind the end of the log",
        ),
        pytest.param("2099-01-01T00:00:00Z", UsageError.exit_status, "--at 2026-08-20T03:01:20Z", id="in the future"),
        pytest.param("00:00", 0, "(assuming UTC, today)", id="a time of day"),
    ],
)
def test_moment_that_is_not_covered_is_answered(world: RecordedWorld, moment: str, status: int, said: str) -> None:
    done = world.run("snapshot", "show", "--at", moment)

    assert (done.status, said in done.err) == (status, True), done.err


@pytest.mark.parametrize(("recorded", "result"), [(b"one", "passed"), (b"two", "failed")])
def test_log_is_proven_to_lead_to_the_next_snapshot(world: RecordedWorld, recorded: bytes, result: str) -> None:
    """By HashKV. Where it leads elsewhere, both snapshots are sound all the same."""
    world.database.put(b"/registry/configmaps/shop/other", b"one")
    record = world.database.records[-1]
    world.database.records[-1] = record._replace(stored=record.stored.replace(b"one", recorded))
    world.log.follow(at=world.base.taken_at + 25 * SECOND)
    world.log.store(until=world.base.taken_at + 30 * SECOND)
    world.database.records[-1] = record
    world.share(world.database)

    done = world.run("snapshot", "verify", world.take().snapshot.id, "-o", "json")

    [verified], has_failed = done.document["verified"], result == "failed"
    assert (done.status, verified["is_damaged"]) == (ProofFailed.exit_status * has_failed, False)
    assert verified["changes"]["result"] == result
    assert "HashKV" in verified["changes"]["detail"] if has_failed else verified["changes"]["changes"] == 3


def test_a_person_is_told_which_moments_go_with_a_snapshot(world: RecordedWorld) -> None:
    """Also by a machine whose configuration does not record: it cannot know how long they are to be had."""
    newer = world.take().snapshot

    deleted = world.run("snapshot", "delete", world.base.id, "--dry-run", "-o", "json")
    pruned = world.run("snapshot", "prune", "--keep-last", "1", "--dry-run")
    other = world.run("snapshot", "delete", newer.id, "--force", "--dry-run", "-o", "json")

    assert deleted.document["moments_lost"] == [{"since": at(world, 0), "until": at(world, 20)}]
    assert "point-in-time recovery will no longer be possible" in deleted.err
    assert "specify the operator's configuration" in pruned.err
    assert other.document["moments_lost"] == []
