"""Tests for building a snapshot file for a point in time from a snapshot and the change log."""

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
from etcd_dr.errors import SnapshotDamaged, SnapshotNotFound, SnapshotVerificationFailed, UsageError
from fakes.changes import RecordedLog
from scenarios.recorded_cluster import SECOND, RecordedCluster


@pytest.fixture
def recorded(tmp_path: Path) -> RecordedCluster:
    return RecordedCluster(tmp_path)


def timestamp_after_snapshot(recorded: RecordedCluster, seconds: int) -> str:
    return format_rfc3339(recorded.base.taken_at + seconds * SECOND)


@pytest.mark.parametrize("leases", [0, 1, 28, 400])
def test_builds_the_state_just_before_a_deletion(tmp_path: Path, leases: int) -> None:
    """The file needs etcd's checksum and all leases of the snapshot. A key with an unknown lease never expires."""
    recorded = RecordedCluster(tmp_path, leases=leases)

    built = recorded.build(recorded.restore_point(AtTime(recorded.base.taken_at + 12 * SECOND)))

    examination = boltdb.examine(built.path, with_hash_kv=True, check_trailer=True)
    expected = boltdb.examine(recorded.database_before_deletion, with_hash_kv=True).status
    assert examination.is_intact
    assert examination.trailer.matches
    assert built.revision == recorded.write_revision
    assert built.at == recorded.written_at
    assert examination.status.hash_kv == expected.hash_kv
    assert examination.status.live_key_count == expected.live_key_count
    built_leases = list(boltdb.iter_records(built.path, b"lease"))
    assert built_leases == list(boltdb.iter_records(recorded.database_before_deletion, b"lease"))
    assert len(built_leases) == leases


def test_builds_every_revision_from_the_snapshot_onward(recorded: RecordedCluster) -> None:
    for change_count, revision in enumerate(range(recorded.write_revision - 1, recorded.delete_revision + 1)):
        built = recorded.build(recorded.restore_point(AtRevision(revision)), overwrite=True)

        assert built.revision == revision
        assert built.changes == change_count


def record_on_second_replica(recorded: RecordedCluster) -> Segment:
    """Store all changes again, in a single segment."""
    other = RecordedLog(recorded.env.archive, recorded.base, recorded.env.database, encoder=recorded.env.encoder)
    other.receive_changes(at=recorded.written_at)
    return other.store(until=recorded.base.taken_at + 20 * SECOND)


def test_replaces_a_damaged_segment_with_a_segment_from_another_replica(recorded: RecordedCluster) -> None:
    record_on_second_replica(recorded)
    key = recorded.key(recorded.restore_point(AtRevision(recorded.delete_revision)).segments[0])
    recorded.env.store.add_object(key, recorded.env.store.body(key)[:-1] + b"?")

    built = recorded.build(recorded.restore_point(AtRevision(recorded.delete_revision)))

    assert boltdb.hash_kv(built.path) == boltdb.hash_kv(recorded.env.database.to_bytes())


def test_damage_after_the_restore_point_does_not_prevent_the_build(recorded: RecordedCluster) -> None:
    recorded.env.store.delete(recorded.key(recorded.segments[-1]))
    merged = record_on_second_replica(recorded)
    recorded.env.store.add_object(recorded.key(merged), bytes(merged.size_bytes))

    for selector in (AtRevision(recorded.write_revision), AtTime(recorded.base.taken_at + 9 * SECOND)):
        assert recorded.build(recorded.restore_point(selector), overwrite=True).revision == recorded.write_revision


def test_writes_no_file_if_a_segment_is_missing_or_substituted(recorded: RecordedCluster) -> None:
    """The error identifies the substituted segment and the last recoverable revision."""
    first, second = recorded.segments
    with pytest.raises(SnapshotDamaged, match="missing"):
        recorded.build(replace(recorded.restore_point(AtRevision(recorded.delete_revision)), segments=(second,)))
    recorded.env.store.add_object(recorded.key(second), recorded.env.store.body(recorded.key(first)))

    with pytest.raises(SnapshotDamaged) as raised:
        recorded.build(recorded.restore_point(AtRevision(recorded.delete_revision)))

    assert str(second.name) in str(raised.value)
    assert raised.value.context["revision"] == recorded.write_revision
    assert not (recorded.env.directory / "restore-point.db").exists()


def test_ignores_a_hash_mismatch_with_a_damaged_snapshot(recorded: RecordedCluster) -> None:
    """A snapshot of a corrupt member does not show the cluster's state at its revision."""
    point = recorded.restore_point(AtRevision(recorded.delete_revision))
    recorded.env.set_database(recorded.env.database)
    later = recorded.env.take_snapshot().snapshot
    hashed = later.manifest.database.replace(hash_kv=HashKv(1, recorded.delete_revision, -1))
    conflicting = later.with_records(manifest=later.manifest.replace(database=hashed))

    with pytest.raises(SnapshotDamaged, match="HashKV"):
        recorded.build(point, known=(conflicting,))
    assert (
        recorded.build(point, known=(replace(conflicting, data=DataPresence.SIZE_DIFFERS),)).revision
        == recorded.delete_revision
    )


def test_fetch_prints_restore_instructions(recorded: RecordedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the changes grew the database beyond the default quota, etcd would reject writes until it is defragmented."""
    file = recorded.env.directory / "x.db"
    arguments = ("snapshot", "download", "--at", timestamp_after_snapshot(recorded, 12), "--overwrite", "--to", file)

    result = recorded.run(*arguments, "-o", "json")
    before = recorded.run(*arguments)
    monkeypatch.setattr("etcd_dr.domain.cluster.DEFAULT_QUOTA_BYTES", int(file.stat().st_size / NEARLY_FULL_RATIO))
    grown = recorded.run(*arguments)

    assert result.status == 0
    assert result.document["moment"]["revision"] == recorded.write_revision
    assert "--bump-revision" in result.document["restore_command"]
    assert "etcdctl defrag" not in before.out
    assert "etcdctl defrag" in grown.out
    with boltdb.open_versions(file) as versions:
        assert versions.versions_at({b"/registry/configmaps/shop/settings": recorded.write_revision})


def test_status_and_verify_accept_a_point_in_time(recorded: RecordedCluster) -> None:
    status = recorded.run("snapshot", "status", "--at-revision", recorded.write_revision, "-o", "json").document
    verified = recorded.run("snapshot", "verify", "--at", timestamp_after_snapshot(recorded, 12), "-o", "json").document

    assert status["status"]["revision"] == verified["status"]["hash_kv"]["revision"] == recorded.write_revision
    assert verified["is_intact"]


def test_list_shows_the_recovery_window(recorded: RecordedCluster) -> None:
    """The last segment is months old, so the recording is reported as stopped."""
    shown = recorded.run("snapshot", "list")
    listed = recorded.run("snapshot", "list", "-o", "json")

    revisions = {"first_revision": recorded.write_revision, "last_revision": recorded.delete_revision}
    covered = {
        "since": timestamp_after_snapshot(recorded, 0),
        "until": timestamp_after_snapshot(recorded, 20),
        **revisions,
    }
    assert "the change log covers any point in time from" in shown.out
    assert listed.document["changes"] == {"is_recorded": False, "covered": [covered]}


@pytest.mark.parametrize(
    ("time", "status", "message"),
    [
        pytest.param(
            "2026-08-20T03:00:00Z",
            SnapshotNotFound.exit_status,
            "point in time is --at 2026-08-20T03:01:00Z",
            id="before the first snapshot",
        ),
        pytest.param(
            "2026-08-20T03:02:00Z",
            0,
            "Using 2026-08-20T03:01:20Z, which is 40 s earlier",
            id="after the end of the log",
        ),
        pytest.param("2099-01-01T00:00:00Z", UsageError.exit_status, "--at 2026-08-20T03:01:20Z", id="in the future"),
        pytest.param("00:00", 0, "(assuming UTC, today)", id="time without a date"),
    ],
)
def test_explains_a_time_outside_the_recovery_window(
    recorded: RecordedCluster, time: str, status: int, message: str
) -> None:
    result = recorded.run("snapshot", "show", "--at", time)

    assert result.status == status, result.err
    assert message in result.err, result.err


def write_and_record(recorded: RecordedCluster, *, value: bytes, logged_value: bytes) -> None:
    """Write a key to the cluster, and store a segment in which the key has `logged_value`."""
    recorded.env.database.put(b"/registry/configmaps/shop/other", value)
    record = recorded.env.database.records[-1]
    recorded.env.database.records[-1] = record._replace(stored=record.stored.replace(value, logged_value))
    recorded.log.receive_changes(at=recorded.base.taken_at + 25 * SECOND)
    recorded.log.store(until=recorded.base.taken_at + 30 * SECOND)
    recorded.env.database.records[-1] = record
    recorded.env.set_database(recorded.env.database)


def test_verify_passes_if_replaying_the_log_reproduces_the_next_snapshot(recorded: RecordedCluster) -> None:
    write_and_record(recorded, value=b"one", logged_value=b"one")
    snapshot = recorded.env.take_snapshot().snapshot

    result = recorded.run("snapshot", "verify", snapshot.id, "-o", "json")

    [verified] = result.document["verified"]
    assert result.status == 0
    assert not verified["is_damaged"]
    assert verified["changes"]["result"] == "passed"
    assert verified["changes"]["changes"] == 3


def test_verify_fails_the_log_but_not_the_snapshot_if_their_hashes_differ(recorded: RecordedCluster) -> None:
    write_and_record(recorded, value=b"one", logged_value=b"two")
    snapshot = recorded.env.take_snapshot().snapshot

    result = recorded.run("snapshot", "verify", snapshot.id, "-o", "json")

    [verified] = result.document["verified"]
    assert result.status == SnapshotVerificationFailed.exit_status
    assert not verified["is_damaged"]
    assert verified["changes"]["result"] == "failed"
    assert "HashKV" in verified["changes"]["detail"]


def test_cleanup_scripts_without_a_configuration_keep_the_base_of_the_log(recorded: RecordedCluster) -> None:
    recorded.env.set_database(recorded.env.database)
    recorded.env.take_snapshot()

    pruned = recorded.run("snapshot", "prune", "--keep-last", "1", "--yes", "-o", "json")
    deleted = recorded.run("snapshot", "delete", recorded.base.id, "--yes")

    assert [reason["code"] for reason in pruned.document["decisions"][-1]["reasons"]] == ["keep.changes"]
    assert "the change log depends on this snapshot" in deleted.err
    assert recorded.base.id in recorded.env.stored_snapshot_ids


def test_delete_lists_the_lost_recovery_window(recorded: RecordedCluster) -> None:
    recorded.env.set_database(recorded.env.database)
    newer = recorded.env.take_snapshot().snapshot

    deleted = recorded.run("snapshot", "delete", recorded.base.id, "--dry-run", "-o", "json")
    other = recorded.run("snapshot", "delete", newer.id, "--force", "--dry-run", "-o", "json")

    assert deleted.document["moments_lost"] == [
        {"since": timestamp_after_snapshot(recorded, 0), "until": timestamp_after_snapshot(recorded, 20)}
    ]
    assert "point-in-time recovery will no longer be possible" in deleted.err
    assert other.document["moments_lost"] == []
