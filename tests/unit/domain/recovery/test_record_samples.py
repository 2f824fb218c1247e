"""Comparisons of histories, on samples that are read from database files."""

from __future__ import annotations

import pytest

from etcd_dr.boltdb.peek import FileVersions, records_up_to
from etcd_dr.boltdb.single_pages import ReadAt
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint, ClusterMatch
from etcd_dr.domain.recovery.record_samples import compare_samples, missing_revisions, record_revision
from fakes.etcd_database import EtcdDatabase


def reader(database: EtcdDatabase) -> ReadAt:
    body = database.to_bytes()
    return lambda offset, count: body[offset : offset + count]


def with_writes(database: EtcdDatabase, count: int, value: bytes) -> EtcdDatabase:
    """Return a copy of the database after `count` writes to one key."""
    database = database.copy()
    for _ in range(count):
        database.put(b"/lease", value)
    return database


def compare(older: EtcdDatabase, newer: EtcdDatabase) -> ClusterMatch:
    """Sample both databases at their last common revision, and add the records that the older sample lacks."""
    newer_sample = records_up_to(reader(newer), [older.revision])
    older_sample = records_up_to(reader(older), [older.revision])
    missing = missing_revisions(older_sample, [newer_sample], revision=older.revision)
    return compare_samples(older_sample | records_up_to(reader(older), missing), newer_sample)


@pytest.fixture
def base() -> EtcdDatabase:
    return EtcdDatabase.with_keys(300)


@pytest.mark.parametrize("revision", [2, 3, 150, 301])
def test_a_sample_ends_at_the_requested_revision(base: EtcdDatabase, revision: int) -> None:
    assert max(map(record_revision, records_up_to(reader(base), [revision]))) == revision


def test_there_are_no_records_before_the_first_write(base: EtcdDatabase) -> None:
    assert records_up_to(reader(base), [1]) == {}


@pytest.mark.parametrize("lag", [0, 1, 200])
def test_a_lagging_copy_has_the_same_history(base: EtcdDatabase, lag: int) -> None:
    assert compare(base, with_writes(base, lag, b"new")) is ClusterMatch.SAME


@pytest.mark.parametrize("length", [1, 2, 200])
def test_a_fork_of_any_length_is_another_history(base: EtcdDatabase, length: int) -> None:
    assert compare(with_writes(base, length, b"one"), with_writes(base, 250, b"two")) is ClusterMatch.DIFFERENT


def test_a_compaction_does_not_hide_the_common_history(base: EtcdDatabase) -> None:
    older = with_writes(base, 100, b"same")
    newer = with_writes(older, 100, b"same")
    newer.compact(newer.revision)

    assert compare(older, newer) is ClusterMatch.SAME


def test_the_history_is_unknown_if_no_common_record_is_left() -> None:
    older = with_writes(EtcdDatabase.with_keys(0), 10, b"same")
    newer = with_writes(older, 10, b"same")
    newer.compact(newer.revision)

    assert compare(older, newer) is ClusterMatch.UNKNOWN


def test_one_changed_byte_is_damage_instead_of_a_fork(base: EtcdDatabase) -> None:
    assert compare(with_writes(base, 1, b"value"), with_writes(base, 1, b"valuE")) is ClusterMatch.SAME


def test_two_records_with_a_changed_byte_are_a_fork(base: EtcdDatabase) -> None:
    assert compare(with_writes(base, 2, b"v1"), with_writes(base, 2, b"v2")) is ClusterMatch.DIFFERENT


@pytest.mark.parametrize(("value", "expected"), [(b"one", ClusterMatch.SAME), (b"two", ClusterMatch.DIFFERENT)])
def test_a_kubernetes_fingerprint_reveals_a_fork(base: EtcdDatabase, value: bytes, expected: ClusterMatch) -> None:
    records = FileVersions(reader(with_writes(base, 3, b"one"))).spread_records(32)
    fingerprint = ClusterFingerprint.of(["uid"], records, cluster="prod")
    member = with_writes(base, 50, value)

    sample = records_up_to(reader(member), fingerprint.revisions_to_compare(up_to=member.revision))

    assert fingerprint.compare_history(sample, cluster="prod") is expected
