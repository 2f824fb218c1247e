"""Checks that a database rebuilt for a point in time has the cluster's records, versions, leases and hash.

A watch records puts, range deletes, nested transactions and expiring or revoked leases while etcd compacts. The tests
sample the member at arbitrary revisions, rebuild these revisions, and restore them with etcd's own tools.
"""

from __future__ import annotations

import os
import random
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.changes.payload import PayloadWriter
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.snapshots.selection import AtRevision
from etcd_dr.errors import Cancelled
from etcd_dr.workflows.changes.build import HistoryRetention
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.snapshots.attempt import SnapshotHooks
from real.peers.load_writer import EXPIRING_LEASE_SECONDS, LoadWriter
from real.peers.local_cluster import EtcdGateway, LocalCluster, to_base64
from real.recording_harness import build_revision, make_snapshot_harness, restart_from_snapshot
from real.snapshot_harness import LiveSnapshotHarness

pytestmark = pytest.mark.suite("snapshots")

FreshCluster = Callable[..., LocalCluster]
Keys = dict[str, tuple[str, ...]]
"""Each key with create and mod revision, version, lease and value."""
SECOND = timedelta(seconds=1)
MANUAL = Path(__file__).resolve().parents[2] / "docs" / "how-to" / "restore-without-etcd-dr.md"


def keys_of(gateway: EtcdGateway, revision: int = 0) -> Keys:
    everything = {"key": to_base64(b"\0"), "range_end": to_base64(b"\0"), "revision": str(revision)}
    entries = gateway.call("/v3/kv/range", everything).get("kvs", [])
    names = ("create_revision", "mod_revision", "version", "lease", "value")
    return {entry["key"]: tuple(str(entry.get(name, "")) for name in names) for entry in entries}


def write_nested(gateway: EtcdGateway, number: int) -> None:
    """Write a transaction within a transaction."""
    inner = {"success": [{"requestPut": {"key": to_base64(b"/nested/a"), "value": to_base64(b"%d" % number)}}]}
    outer = {"requestPut": {"key": to_base64(b"/nested/b"), "value": to_base64(b"%d" % number)}}
    gateway.call("/v3/kv/txn", {"success": [outer, {"requestTxn": inner}]})


def grant_leases(gateway: EtcdGateway, count: int) -> dict[int, int]:
    """Grant leases with one key each, and return their TTLs by ID."""
    granted = {int(gateway.call("/v3/lease/grant", {"TTL": 3600 + n})["ID"]): 3600 + n for n in range(count)}
    for lease in granted:
        gateway.call("/v3/kv/put", {"key": to_base64(b"/leased/%d" % lease), "value": "", "lease": lease})
    return granted


def leases_of(keys: Keys) -> set[int]:
    return {int(lease) for _, _, _, lease, _ in keys.values() if lease}


def granted_seconds(gateway: EtcdGateway, lease: int) -> int:
    """Return the TTL with which a lease was granted, or 0 if the lease does not exist."""
    return int(gateway.call("/v3/lease/timetolive", {"ID": lease}).get("grantedTTL", 0))


def has_expiring_keys(gateway: EtcdGateway) -> bool:
    return any(granted_seconds(gateway, lease) <= EXPIRING_LEASE_SECONDS for lease in leases_of(keys_of(gateway)))


def payload_of(events: dict[int, list[bytes]], leases: dict[int, int], *, at: datetime) -> PayloadWriter:
    writer = PayloadWriter()
    for lease, seconds in leases.items():
        writer.add_lease(lease, seconds)
    for batch in events.values():
        writer.add_revision(batch, received_ms=int(at.timestamp() * 1000))
    return writer


@contextmanager
def watch_changes(
    harness: LiveSnapshotHarness, leases: dict[int, int]
) -> Iterator[Callable[[int], dict[int, list[bytes]]]]:
    """Start a watch that adds lease TTLs to `leases`. Yield a function that returns the events up to a revision."""
    events: dict[int, list[bytes]] = {}

    def follow() -> None:
        with suppress(Cancelled):
            for changes in feed:
                leases.update(
                    {lease: feed.granted_seconds(lease, deadline=60) for lease in changes.leases - leases.keys()}
                )
                events.update(enumerate(changes.revisions, start=changes.first))

    def up_to(revision: int) -> dict[int, list[bytes]]:
        harness.cluster.members[0].wait_until(lambda: revision in events, deadline_seconds=60)
        return {number: list(batch) for number, batch in list(events.items()) if number <= revision}

    with (
        ThreadPoolExecutor(1) as pool,
        harness.connector.open_feed(harness.cluster.endpoints[0], since=None, deadline=60) as feed,
    ):
        following = pool.submit(follow)
        try:
            yield up_to
        finally:
            feed.cancel()
            following.result()


class RecordedCluster:
    """A single member with a snapshot, a change log recorded under load, and hashes sampled during the load.

    `revision` is the revision of the last sample, and `keys` is the key space at that revision. This sample is taken
    after the load has ended and its short leases have expired, so that a restored member's keys do not change.
    """

    def __init__(self, cluster: LocalCluster, directory: Path, *, seed: int, points: int) -> None:
        self.cluster = cluster
        self.snapshots = make_snapshot_harness(directory, cluster)
        self._random = random.Random(seed)
        self.hashes: list[HashKv] = []
        [member] = cluster.members
        with member.gateway() as gateway:
            snapshot_leases = grant_leases(gateway, 60)  # Too many for an inline bbolt bucket.
        self.leases = dict(snapshot_leases)
        with ExitStack() as writers:
            load = writers.enter_context(LoadWriter(cluster, seed=seed + 1))
            writers.enter_context(LoadWriter(cluster, seed=seed, retained_revisions=150)).wait_until_compacted()
            with watch_changes(self.snapshots, self.leases) as events_up_to, member.gateway() as gateway:
                self.base = self.snapshots.take().snapshot
                for number in range(points):
                    load.wait_for(self._random.randrange(20, 80))
                    write_nested(gateway, number)
                    if number == points - 1:
                        writers.close()
                        member.wait_until(lambda: not has_expiring_keys(gateway), deadline_seconds=60)
                    with closing(self.snapshots.connector.connect(member.endpoint)) as client:
                        self.hashes.append(client.hash_kv(revision=0, deadline=30))
                self.revision = self.hashes[-1].revision
                self.keys = keys_of(gateway, self.revision)
                events = events_up_to(self.revision)
        self._store(events, {lease: seconds for lease, seconds in self.leases.items() if lease not in snapshot_leases})

    def _store(self, events: dict[int, list[bytes]], leases: dict[int, int]) -> None:
        """Store the events as overlapping segments, as two replicas would."""
        manifest = self.base.manifest
        at = self.base.taken_at
        first = manifest.database.revision + 1
        while first <= self.revision:
            until = min(self.revision, first + self._random.randrange(5, 60))
            start = max(manifest.database.revision + 1, first - self._random.randrange(10))
            writer = payload_of(
                {revision: events[revision] for revision in range(start, until + 1)}, leases, at=at + SECOND
            )
            batch = RecordedBatch(
                start, until, at, at + SECOND, writer.changes, writer.payload(), manifest.source.cluster_id
            )
            store_segment(self.snapshots.archive, self.base.id, batch, encoder=self.snapshots.encoder, previous=None)
            at = at + SECOND
            first = until + 1

    def build_with_documented_commands(self, folder: Path, *programs: Path) -> Path:
        """Run the manual's commands for a point-in-time restore with docs/moment.py, as they are written."""
        self.snapshots.fetch(self.base, folder / "snapshot.db")
        shutil.copy(MANUAL.parents[1] / "moment.py", folder)
        _, _, manual = MANUAL.read_text("utf-8").partition("## Restore to a point in time")
        commands = manual.partition("```sh\n")[2].partition("```")[0]
        names = {"RECORDING": self.base.id, "KEY": self.snapshots.identity_file, "REVISION": self.revision}
        for name, value in {**names, "NEW-DIRECTORY": "new"}.items():
            commands = re.sub(rf"\b{name}\b", str(value), commands)
        path = os.pathsep.join([*(str(program.parent) for program in programs), os.environ["PATH"]])
        subprocess.run(["sh", "-euc", commands], check=True, cwd=folder, env={"PATH": path})
        assert (folder / "new" / "member").is_dir()
        return folder / "then.db"


@pytest.mark.suite("quick")
@pytest.mark.every_etcd
def test_rebuilt_revisions_match_the_cluster_and_the_manual_procedure(
    fresh_cluster: FreshCluster, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    recording = RecordedCluster(cluster := fresh_cluster(size=1), tmp_path, seed=32, points=4)

    for expected in recording.hashes:
        built = build_revision(recording.snapshots, AtRevision(expected.revision)).path
        assert boltdb.hash_kv(built, revision=expected.revision, compact_revision=expected.compact_revision) == expected
    if cluster.binaries.release >= (3, 5):  # the manual needs etcdutl
        programs = Path(sys.executable), cluster.binaries.etcd, stock_program("age"), stock_program("zstd")
        manually_built = recording.build_with_documented_commands(
            tmp_path / "store" / recording.snapshots.layout.root, *programs
        )
        assert boltdb.examine(manually_built, check_trailer=True).is_intact
        assert list(boltdb.iter_records(manually_built, b"key")) == list(boltdb.iter_records(built, b"key"))

    restart_from_snapshot(built, cluster)
    with cluster.gateway() as gateway:
        assert keys_of(gateway) == recording.keys
        for lease in leases_of(recording.keys):
            assert granted_seconds(gateway, lease) == (recording.leases[lease] or 60)


@pytest.mark.every_etcd
def test_rebuild_compacts_old_superseded_versions(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """The smaller file has the same keys and hash, and etcd continues their version counters."""
    recording = RecordedCluster(fresh_cluster(size=1), tmp_path, seed=64, points=3)
    uncompacted = build_revision(recording.snapshots, AtRevision(recording.revision)).path.rename(tmp_path / "whole.db")

    built = build_revision(
        recording.snapshots, AtRevision(recording.revision), history=HistoryRetention(2 * SECOND, min_compacted_bytes=0)
    )

    hashed = boltdb.hash_kv(built.path)
    assert built.size_bytes < uncompacted.stat().st_size
    assert hashed.compact_revision > recording.hashes[-1].compact_revision
    assert hashed == boltdb.hash_kv(uncompacted, compact_revision=hashed.compact_revision)
    restart_from_snapshot(built.path, recording.cluster)
    with recording.cluster.gateway() as gateway:
        assert keys_of(gateway) == recording.keys
        puts = [{"requestPut": {"key": key, "value": ""}} for key in recording.keys]
        for start in range(0, len(puts), 100):  # A transaction can have at most 128 operations.
            gateway.call("/v3/kv/txn", {"success": puts[start : start + 100]})
        versions = {key: (created, int(version)) for key, (created, _, version, *_) in keys_of(gateway).items()}
    assert versions == {key: (created, int(version) + 1) for key, (created, _, version, *_) in recording.keys.items()}


@pytest.mark.every_etcd
def test_each_snapshot_verifies_the_preceding_change_log(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """A single lost event is detected. Writes and compactions cause no false alarms."""
    cluster = fresh_cluster(size=1)
    harness = make_snapshot_harness(tmp_path, cluster)
    digests = ChangeDigests(tmp_path)
    base = harness.take().snapshot
    digests.reset(base.id, after=(after := base.manifest.database.revision))

    with watch_changes(harness, {}) as events_up_to:
        for agrees in (True, True, False):
            with LoadWriter(cluster, seed=after, retained_revisions=100) as load:
                load.wait_until_compacted()
                load.wait_for(100)
            with closing(harness.connector.connect(cluster.endpoints[0])) as member:
                last = member.status(deadline=60).revision
            new = {revision: events for revision, events in events_up_to(last).items() if revision > after}
            if not agrees:
                [events for events in new.values() if len(events) > 1][-1].pop()
            digests.add_payload(payload_of(new, {}, at=base.taken_at).payload(), after + 1)

            comparison = harness.take(hooks=SnapshotHooks(changes=digests)).snapshot.manifest.changes
            after = last

            assert comparison.agrees == agrees, comparison.detail
            assert comparison.records > 20
