"""Tests that every source of past keys returns what a real etcd contained."""

from __future__ import annotations

import io
import shlex
import shutil
from collections.abc import Callable, Iterator
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from builders.command_line import CommandLine
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.parameters import KeySourceOptions
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.process import Process
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import (
    KeyNotFound,
    MemberUnreachable,
    RevisionAmbiguous,
    SnapshotDamaged,
    SnapshotNotFound,
    UsageError,
)
from etcd_dr.workflows.history.sources import ClusterSource
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster, revision_of, to_base64
from real.recording_harness import LiveRecordingHarness, restart_from_snapshot
from real.slow_machine import LONG_ETCDCTL_TIMEOUTS

pytestmark = pytest.mark.suite("integration")

APP = KeyRange(b"/app/")
LEASE = 77


class KeySourceHarness:
    """A single etcd member, and a store that is used after the first snapshot."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        self.cluster = cluster
        self.directory = directory
        self.stderr = io.StringIO()
        self.options: dict[str, Any] = {}
        tls = cluster.client_tls
        self.environment = {
            "ETCDCTL_ENDPOINTS": cluster.endpoints[0],
            "ETCDCTL_CACERT": str(tls.ca),
            "ETCDCTL_CERT": str(tls.certificate),
            "ETCDCTL_KEY": str(tls.key),
            **LONG_ETCDCTL_TIMEOUTS,
        }

    def call(self, path: str, **body: object) -> int:
        with self.cluster.members[0].gateway(timeout_seconds=60) as gateway:
            return revision_of(gateway.call(f"/v3/{path}", body))

    def put(self, key: bytes, value: bytes, lease: int = 0) -> int:
        return self.call("kv/put", key=to_base64(key), value=to_base64(value), lease=lease)

    def delete(self, prefix: bytes) -> int:
        return self.call("kv/deleterange", key=to_base64(prefix), range_end=to_base64(KeyRange(prefix).end))

    def compact(self, revision: int) -> None:
        self.call("kv/compaction", revision=revision, physical=True)

    def populate(self) -> list[KeyVersion]:
        """Write a key that resembles a Kubernetes Event, an empty value, a leased key and a binary key."""
        self.call("lease/grant", ID=LEASE, TTL=3600)
        self.put(b"/app0", b"outside the prefix")
        versions = []
        for key, value, lease in [
            (b"/app/events/1", b"event", 0),
            (b"/app/flag", b"", 0),
            (b"/app/lock", b"held", LEASE),
            (b"/app/\xff", b"\0", 0),
        ]:
            revision = self.put(key, value, lease)
            versions.append(KeyVersion(key, revision, value, revision, 1, lease))
        return versions

    def save_snapshot(self) -> None:
        cli = CommandLine(self.directory, self.environment)
        result = cli("snapshot", "save", "--store", cli.store, "--cluster", "prod", "--no-encryption")
        assert result.status == 0, result.err
        self.options["store"] = cli.store

    def save_file(self) -> Path:
        return StockTools(self.cluster.binaries).save_snapshot(self.cluster, self.directory / "backup.db")

    def sources(self, **options: Any) -> KeySources:
        process = Process(self.environment, io.StringIO(), io.StringIO(), self.stderr, default_config_paths=())
        invocation = Invocation(GlobalOptions(**self.options), process)
        return KeySources(invocation, invocation.context(), KeySourceOptions(**options))

    def read(self, key_range: KeyRange = APP, **options: Any) -> list[KeyVersion]:
        """Return the selected keys, and check that the pinned query selects them again."""
        with self.sources(**options).open_past(key_range) as past:
            versions = list(past.keys)
        with self.sources(**asdict(past.pinned)).open_past(key_range) as again:
            assert list(again.keys) == versions
        return versions


@pytest.fixture
def harness(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> KeySourceHarness:
    return KeySourceHarness(fresh_cluster(size=1), tmp_path)


@pytest.fixture
def recording(harness: KeySourceHarness) -> Iterator[LiveRecordingHarness]:
    harness.put(b"/other", b"in the base snapshot")
    recording = LiveRecordingHarness(harness.cluster, harness.directory)
    harness.options = {"store": str(harness.directory / "store"), "identity": [recording.snapshots.identity_file]}
    operator = recording.start_operator()
    try:
        recording.wait_until_recording()
        yield recording
    finally:
        operator.stop()


def test_reads_a_deleted_prefix_from_etcd_without_a_store(harness: KeySourceHarness) -> None:
    expected = harness.populate()
    harness.delete(b"/app/")

    assert harness.read(before_deletion=True) == expected
    assert harness.read() == []
    assert [entry.version.value for entry in harness.sources().history(b"/app/events/1").entries] == [None, b"event"]
    assert harness.sources().history(b"/app/events/1", 1).is_truncated
    assert harness.stderr.getvalue() == ""
    with pytest.raises(UsageError, match="does not record when"):
        harness.read(at="10m")


def test_reads_a_snapshot_file_without_etcd(harness: KeySourceHarness) -> None:
    expected = harness.populate()
    harness.delete(b"/app/")
    file = str(harness.save_file())
    harness.environment.clear()

    assert harness.read(from_=file, before_deletion=True) == expected
    assert harness.read(from_=file, revision=expected[1].revision) == expected[:2]


def test_reads_a_compacted_deletion_from_the_wal_with_or_without_the_database(harness: KeySourceHarness) -> None:
    expected = harness.populate()
    harness.compact(harness.delete(b"/app/"))
    harness.cluster.stop()
    data_dir = harness.cluster.members[0].data_dir

    assert harness.read(from_=str(data_dir), before_deletion=True) == expected
    shutil.rmtree(data_dir / "member" / "snap")
    assert harness.read(from_=str(data_dir), before_deletion=True) == expected


def test_a_wal_that_starts_after_the_first_write_is_incomplete(harness: KeySourceHarness) -> None:
    harness.populate()
    restart_from_snapshot(harness.save_file(), harness.cluster)
    harness.put(b"/app/new", b"1")
    harness.put(b"/other", b"commits the previous entry")
    harness.cluster.stop()
    data_dir = harness.cluster.members[0].data_dir
    shutil.rmtree(data_dir / "member" / "snap")

    with harness.sources(from_=str(data_dir)).open_past(APP) as past:
        assert past.keys.sorted_keys() == [b"/app/new"]
        assert not past.is_complete


def test_infers_a_compacted_deletion_from_snapshots(harness: KeySourceHarness) -> None:
    expected = harness.populate()
    harness.save_snapshot()
    lost = harness.put(b"/app/flag", b"never backed up")
    harness.compact(harness.delete(b"/app/"))
    harness.save_snapshot()

    assert harness.read(before_deletion=True) == expected
    assert "unknown" in harness.stderr.getvalue()
    assert [(deletion.missing_count, deletion.is_exact) for deletion in harness.sources().deleted(APP).deletions] == [
        (3, False)
    ]
    assert [entry.is_exact for entry in harness.sources().history(b"/app/flag").entries] == [False, True]
    with pytest.raises(SnapshotNotFound):
        harness.read(revision=lost)


def test_joins_a_scripted_deletion_across_a_compaction(harness: KeySourceHarness) -> None:
    expected = harness.populate()
    first = harness.delete(b"/app/events/1")
    harness.save_snapshot()
    harness.compact(first)
    harness.delete(b"/app/flag")

    assert harness.read(before_deletion=True) == expected


def test_reads_the_version_of_a_key_that_compaction_kept(harness: KeySourceHarness) -> None:
    first, *_, last = harness.populate()
    harness.compact(last.revision)

    assert harness.read(KeyRange(first.key, is_single_key=True), revision=first.revision) == [first]


@pytest.mark.parametrize("by_revision", [True, False])
def test_continues_with_a_snapshot_if_etcd_compacts_during_the_read(
    harness: KeySourceHarness, monkeypatch: pytest.MonkeyPatch, by_revision: bool
) -> None:
    expected = harness.populate()
    harness.save_snapshot()
    deleted = harness.delete(b"/app/")
    state_at = ClusterSource.state_at

    def compact_first(source: ClusterSource, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        if revision == deleted - 1:
            harness.compact(deleted)
        return state_at(source, key_range, revision)

    monkeypatch.setattr(ClusterSource, "state_at", compact_first)
    sources = harness.sources(revision=deleted - 1) if by_revision else harness.sources(before_deletion=True)

    with sources.open_past(APP) as past:
        assert list(past.keys) == expected
        assert past.source.startswith("snapshot")


def test_does_not_use_a_history_that_a_cluster_restore_discarded(harness: KeySourceHarness) -> None:
    harness.populate()
    harness.save_snapshot()
    backup = harness.save_file()
    reused = harness.put(b"/app/flag", b"discarded")
    harness.delete(b"/app/events/1")
    harness.save_snapshot()
    restart_from_snapshot(backup, harness.cluster)
    for value in (b"1", b"2", b"3"):
        last = harness.put(b"/app/flag", value)
    harness.compact(last)

    with pytest.raises(KeyNotFound, match="different history"):
        harness.read(before_deletion=True)
    harness.read(revision=reused + 1)
    assert "not part of the running cluster's history" in " ".join(harness.stderr.getvalue().split())
    harness.save_snapshot()
    with pytest.raises(RevisionAmbiguous):
        harness.read(revision=reused)


@pytest.mark.suite("snapshots")
def test_reads_a_compacted_deletion_and_its_time_from_the_change_log(
    harness: KeySourceHarness, recording: LiveRecordingHarness
) -> None:
    expected = harness.populate()
    recording.wait_until_stored(expected[-1].revision)
    before = datetime.now(UTC)
    deleted = harness.delete(b"/app/")
    recording.wait_until_stored(deleted)
    while recording.log.spans[-1].until <= before:  # Segment names truncate times to the second.
        recording.wait_until_stored(harness.put(b"/other", b"extends the log"))
    [uncompacted] = harness.sources().deleted(APP).deletions
    harness.compact(deleted)

    [logged] = harness.sources().deleted(APP, before).deletions

    assert logged.source == "the change log"
    assert logged.first_revision == deleted
    assert logged.at == uncompacted.at >= before
    assert harness.sources().deleted(APP, datetime.now(UTC)).keys == ()
    assert harness.read(before_deletion=True) == expected
    assert harness.read(revision=deleted - 2) == expected[:-1]
    assert harness.read(at=before.isoformat()) == expected
    assert len(harness.read(KeyRange(b""), before_deletion=True)) == len(expected) + 2
    assert [entry.at is not None for entry in harness.sources().history(b"/app/events/1").entries] == [True, True]


@pytest.mark.suite("snapshots")
def test_a_damaged_change_log_is_not_reported_as_an_empty_result(
    harness: KeySourceHarness, recording: LiveRecordingHarness
) -> None:
    harness.populate()
    deleted = harness.delete(b"/app/")
    recording.wait_until_stored(deleted)
    recording.operators[0].stop()
    harness.compact(deleted)
    for segment in (harness.directory / "store").glob("v1/prod/changes/*/0*"):
        segment.write_bytes(segment.read_bytes()[:-1])

    with pytest.raises(SnapshotDamaged):
        harness.sources().deleted(APP)


def test_restore_does_not_select_an_older_deletion_if_etcds_history_is_unreadable(
    harness: KeySourceHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.populate()
    harness.delete(b"/app/flag")
    harness.save_snapshot()
    harness.delete(b"/app/")
    monkeypatch.setattr(ClusterSource, "changes", Mock(side_effect=MemberUnreachable("timed out")))
    cli = CommandLine(harness.directory, harness.environment)

    result = cli("keys", "restore", "--prefix", "/app/", "--before-deletion", "--yes", "--store", cli.store)

    assert result.status == 69
    assert "cannot determine the most recent deletion" in result.err
    assert harness.read(from_="now") == []


def test_restore_ends_with_one_command_for_the_keys_that_it_does_not_include(harness: KeySourceHarness) -> None:
    keys = [b"/app/old/%d" % number for number in range(6)]
    for key in keys:
        harness.put(key, b"1")
    for key in keys:
        harness.delete(key)
        harness.put(key.replace(b"old", b"new"), b"created during the deletion")
    cli = CommandLine(harness.directory, harness.environment)

    result = cli("keys", "restore", "--prefix", "/app/", "--before-deletion", "--yes", "--quiet")
    cli(*shlex.split(result.err.splitlines()[-1])[1:], "--yes")

    assert "does not include 5 missing keys" in result.err
    assert [version.key for version in harness.read(KeyRange(b"/app/old/"))] == keys
