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
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.process import Process
from etcd_dr.commands import GlobalOptions, KeySourceOptions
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
from etcd_dr.workflows.keys.range_sources import ClusterRange
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster, encoded, revision_of
from real.recording_rig import RecordingRig, restart_on
from real.slow_machine import LONG_ETCDCTL_TIMEOUTS

APP = KeyRange(b"/app/")
LEASE = 77


class Site:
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
        return self.call("kv/put", key=encoded(key), value=encoded(value), lease=lease)

    def delete(self, prefix: bytes) -> int:
        return self.call("kv/deleterange", key=encoded(prefix), range_end=encoded(KeyRange(prefix).end))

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
def site(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Site:
    return Site(fresh_cluster(size=1), tmp_path)


@pytest.fixture
def recording(site: Site) -> Iterator[RecordingRig]:
    site.put(b"/other", b"in the base snapshot")
    rig = RecordingRig(site.cluster, site.directory)
    site.options = {"store": str(site.directory / "store"), "identity": [rig.snapshots.identity_file]}
    operator = rig.operator()
    try:
        rig.wait_until_recording()
        yield rig
    finally:
        operator.stop()


def test_reads_a_deleted_prefix_from_etcd_without_a_store(site: Site) -> None:
    expected = site.populate()
    site.delete(b"/app/")

    assert site.read(before_deletion=True) == expected
    assert site.read() == []
    assert [entry.version.value for entry in site.sources().history(b"/app/events/1").entries] == [None, b"event"]
    assert site.sources().history(b"/app/events/1", 1).is_truncated
    assert site.stderr.getvalue() == ""
    with pytest.raises(UsageError, match="does not record when"):
        site.read(at="10m")


def test_reads_a_snapshot_file_without_etcd(site: Site) -> None:
    expected = site.populate()
    site.delete(b"/app/")
    file = str(site.save_file())
    site.environment.clear()

    assert site.read(from_=file, before_deletion=True) == expected
    assert site.read(from_=file, revision=expected[1].revision) == expected[:2]


def test_reads_a_compacted_deletion_from_the_wal_with_or_without_the_database(site: Site) -> None:
    expected = site.populate()
    site.compact(site.delete(b"/app/"))
    site.cluster.stop()
    data_dir = site.cluster.members[0].data_dir

    assert site.read(from_=str(data_dir), before_deletion=True) == expected
    shutil.rmtree(data_dir / "member" / "snap")
    assert site.read(from_=str(data_dir), before_deletion=True) == expected


def test_a_wal_that_starts_after_the_first_write_is_incomplete(site: Site) -> None:
    site.populate()
    restart_on(site.save_file(), site.cluster)
    site.put(b"/app/new", b"1")
    site.put(b"/other", b"commits the previous entry")
    site.cluster.stop()
    data_dir = site.cluster.members[0].data_dir
    shutil.rmtree(data_dir / "member" / "snap")

    with site.sources(from_=str(data_dir)).open_past(APP) as past:
        assert past.keys.sorted_keys() == [b"/app/new"]
        assert not past.is_complete


def test_infers_a_compacted_deletion_from_snapshots(site: Site) -> None:
    expected = site.populate()
    site.save_snapshot()
    lost = site.put(b"/app/flag", b"never backed up")
    site.compact(site.delete(b"/app/"))
    site.save_snapshot()

    assert site.read(before_deletion=True) == expected
    assert "unknown" in site.stderr.getvalue()
    assert [(deletion.missing_count, deletion.is_exact) for deletion in site.sources().deleted(APP).deletions] == [
        (3, False)
    ]
    assert [entry.is_exact for entry in site.sources().history(b"/app/flag").entries] == [False, True]
    with pytest.raises(SnapshotNotFound):
        site.read(revision=lost)


def test_joins_a_scripted_deletion_across_a_compaction(site: Site) -> None:
    expected = site.populate()
    first = site.delete(b"/app/events/1")
    site.save_snapshot()
    site.compact(first)
    site.delete(b"/app/flag")

    assert site.read(before_deletion=True) == expected


def test_reads_the_version_of_a_key_that_compaction_kept(site: Site) -> None:
    first, *_, last = site.populate()
    site.compact(last.revision)

    assert site.read(KeyRange(first.key, is_single_key=True), revision=first.revision) == [first]


@pytest.mark.parametrize("by_revision", [True, False])
def test_continues_with_a_snapshot_if_etcd_compacts_during_the_read(
    site: Site, monkeypatch: pytest.MonkeyPatch, by_revision: bool
) -> None:
    expected = site.populate()
    site.save_snapshot()
    deleted = site.delete(b"/app/")
    state_at = ClusterRange.state_at

    def compact_first(source: ClusterRange, revision: int) -> Iterator[KeyVersion]:
        if revision == deleted - 1:
            site.compact(deleted)
        return state_at(source, revision)

    monkeypatch.setattr(ClusterRange, "state_at", compact_first)
    sources = site.sources(revision=deleted - 1) if by_revision else site.sources(before_deletion=True)

    with sources.open_past(APP) as past:
        assert list(past.keys) == expected
        assert past.source.startswith("snapshot")


def test_does_not_use_a_history_that_a_cluster_restore_discarded(site: Site) -> None:
    site.populate()
    site.save_snapshot()
    backup = site.save_file()
    reused = site.put(b"/app/flag", b"discarded")
    site.delete(b"/app/events/1")
    site.save_snapshot()
    restart_on(backup, site.cluster)
    for value in (b"1", b"2", b"3"):
        last = site.put(b"/app/flag", value)
    site.compact(last)

    with pytest.raises(KeyNotFound, match="different history"):
        site.read(before_deletion=True)
    site.read(revision=reused + 1)
    assert "not part of the running cluster's history" in " ".join(site.stderr.getvalue().split())
    site.save_snapshot()
    with pytest.raises(RevisionAmbiguous):
        site.read(revision=reused)


def test_reads_a_compacted_deletion_and_its_time_from_the_change_log(site: Site, recording: RecordingRig) -> None:
    expected = site.populate()
    recording.wait_until_stored(expected[-1].revision)
    before = datetime.now(UTC)
    deleted = site.delete(b"/app/")
    recording.wait_until_stored(deleted)
    while recording.log.spans[-1].until <= before:  # Segment names truncate times to the second.
        recording.wait_until_stored(site.put(b"/other", b"extends the log"))
    [uncompacted] = site.sources().deleted(APP).deletions
    site.compact(deleted)

    [logged] = site.sources().deleted(APP, before).deletions

    assert (logged.source, logged.first_revision) == ("the change log", deleted)
    assert logged.at == uncompacted.at >= before
    assert site.sources().deleted(APP, datetime.now(UTC)).keys == ()
    assert site.read(before_deletion=True) == expected
    assert site.read(revision=deleted - 2) == expected[:-1]
    assert site.read(at=before.isoformat()) == expected
    assert len(site.read(KeyRange(b""), before_deletion=True)) == len(expected) + 2
    assert [entry.at is not None for entry in site.sources().history(b"/app/events/1").entries] == [True, True]


def test_a_damaged_change_log_is_not_reported_as_an_empty_result(site: Site, recording: RecordingRig) -> None:
    site.populate()
    deleted = site.delete(b"/app/")
    recording.wait_until_stored(deleted)
    recording.operators[0].stop()
    site.compact(deleted)
    for segment in (site.directory / "store").glob("v1/prod/changes/*/0*"):
        segment.write_bytes(segment.read_bytes()[:-1])

    with pytest.raises(SnapshotDamaged):
        site.sources().deleted(APP)


def test_restore_does_not_select_an_older_deletion_if_etcds_history_is_unreadable(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.populate()
    site.delete(b"/app/flag")
    site.save_snapshot()
    site.delete(b"/app/")
    monkeypatch.setattr(ClusterRange, "changes", Mock(side_effect=MemberUnreachable("timed out")))
    cli = CommandLine(site.directory, site.environment)

    result = cli("keys", "restore", "--prefix", "/app/", "--before-deletion", "--yes", "--store", cli.store)

    assert result.status == 69
    assert "cannot determine the most recent deletion" in result.err
    assert site.read(from_="now") == []


def test_restore_ends_with_one_command_for_the_keys_that_it_does_not_include(site: Site) -> None:
    keys = [b"/app/old/%d" % number for number in range(6)]
    for key in keys:
        site.put(key, b"1")
    for key in keys:
        site.delete(key)
        site.put(key.replace(b"old", b"new"), b"created during the deletion")
    cli = CommandLine(site.directory, site.environment)

    result = cli("keys", "restore", "--prefix", "/app/", "--before-deletion", "--yes", "--quiet")
    cli(*shlex.split(result.err.splitlines()[-1])[1:], "--yes")

    assert "does not include 5 missing keys" in result.err
    assert [version.key for version in site.read(KeyRange(b"/app/old/"))] == keys
