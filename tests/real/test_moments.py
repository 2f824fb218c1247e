"""What is built for a moment is what the live cluster had then: every record, version and lease, and HashKV.

Writers put, delete ranges, write transactions, also nested ones, attach keys to leases that expire or are revoked, and
compact, while a watch records. At revisions that the test does not choose the member is asked for all it has;
each is built afterwards, and restored with etcd's own tools.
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
from contextlib import closing, contextmanager, suppress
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
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import EtcdGateway, LocalCluster, encoded
from real.recording_rig import build, restart_on, snapshots_in
from real.snapshot_rig import SnapshotRig

FreshCluster = Callable[..., LocalCluster]
Keys = dict[str, tuple[str, ...]]
"""Each key with create and mod revision, version, lease and value."""
SECOND = timedelta(seconds=1)
MANUAL = Path(__file__).resolve().parents[2] / "docs" / "how-to" / "restore-without-etcd-dr.md"


def keys_of(gateway: EtcdGateway, revision: int = 0) -> Keys:
    everything = {"key": encoded(b"\0"), "range_end": encoded(b"\0"), "revision": str(revision)}
    told = gateway.call("/v3/kv/range", everything).get("kvs", [])
    names = ("create_revision", "mod_revision", "version", "lease", "value")
    return {each["key"]: tuple(str(each.get(name, "")) for name in names) for each in told}


def write_nested(gateway: EtcdGateway, number: int) -> None:
    """Write a transaction within a transaction."""
    inner = {"success": [{"requestPut": {"key": encoded(b"/nested/a"), "value": encoded(b"%d" % number)}}]}
    outer = {"requestPut": {"key": encoded(b"/nested/b"), "value": encoded(b"%d" % number)}}
    gateway.call("/v3/kv/txn", {"success": [outer, {"requestTxn": inner}]})


def grant_leases(gateway: EtcdGateway, count: int) -> dict[int, int]:
    """Attach some keys to a lease each, and return the seconds of these: so many that their bucket is no inline one."""
    granted = {int(gateway.call("/v3/lease/grant", {"TTL": 3600 + n})["ID"]): 3600 + n for n in range(count)}
    for lease in granted:
        gateway.call("/v3/kv/put", {"key": encoded(b"/leased/%d" % lease), "value": "", "lease": lease})
    return granted


def payload_of(events: dict[int, list[bytes]], leases: dict[int, int], *, at: datetime) -> PayloadWriter:
    writer = PayloadWriter()
    for lease, seconds in leases.items():
        writer.add_lease(lease, seconds)
    for each in events.values():
        writer.add_revision(each, received_ms=int(at.timestamp() * 1000))
    return writer


@contextmanager
def watched(rig: SnapshotRig, leases: dict[int, int]) -> Iterator[Callable[[int], dict[int, list[bytes]]]]:
    """Watch from now on, note the seconds of leases, and lend what returns the events up to a revision."""
    events: dict[int, list[bytes]] = {}

    def follow() -> None:
        with suppress(Cancelled):
            for changes in feed:
                leases.update(
                    {each: feed.granted_seconds(each, deadline=60) for each in changes.leases - leases.keys()}
                )
                events.update(enumerate(changes.revisions, start=changes.first))

    def up_to(revision: int) -> dict[int, list[bytes]]:
        rig.cluster.members[0].wait_until(lambda: revision in events, deadline_seconds=60)
        return {number: list(each) for number, each in list(events.items()) if number <= revision}

    with (
        ThreadPoolExecutor(1) as pool,
        rig.connector.open_feed(rig.cluster.endpoints[0], since=None, deadline=60) as feed,
    ):
        following = pool.submit(follow)
        try:
            yield up_to
        finally:
            feed.cancel()
            following.result()


class RecordedCluster:
    """One member under load, with a snapshot, a log of changes behind it, and the hashes that it said on the way.

    `keys` are what it had at the last of them, which is of `revision`.
    """

    def __init__(self, cluster: LocalCluster, directory: Path, *, seed: int, points: int) -> None:
        self.cluster, self.rig, self._random = cluster, snapshots_in(directory, cluster), random.Random(seed)
        self.hashes: list[HashKv] = []
        [member] = cluster.members
        with member.gateway() as gateway:
            of_the_snapshot = grant_leases(gateway, 60)
        self.leases = dict(of_the_snapshot)
        with LoadWriter(cluster, seed=seed, keeps=150) as first, LoadWriter(cluster, seed=seed + 1) as second:
            first.wait_until_compacted()
            with watched(self.rig, self.leases) as up_to, member.gateway() as gateway:
                self.base = self.rig.take().snapshot
                for number in range(points):
                    second.wait_for(self._random.randrange(20, 80))
                    write_nested(gateway, number)
                    with closing(self.rig.connector.connect(member.endpoint)) as asked:
                        self.hashes.append(asked.hash_kv(revision=0, deadline=30))
                self.revision = self.hashes[-1].revision
                self.keys = keys_of(gateway, self.revision)
                events = up_to(self.revision)
        self._store(events, {lease: seconds for lease, seconds in self.leases.items() if lease not in of_the_snapshot})

    def _store(self, events: dict[int, list[bytes]], leases: dict[int, int]) -> None:
        """Store what was recorded as segments that overlap, as two replicas would."""
        manifest = self.base.manifest
        at, first = self.base.taken_at, manifest.database.revision + 1
        while first <= self.revision:
            until = min(self.revision, first + self._random.randrange(5, 60))
            begin = max(manifest.database.revision + 1, first - self._random.randrange(10))
            writer = payload_of({each: events[each] for each in range(begin, until + 1)}, leases, at=at + SECOND)
            piece = RecordedBatch(
                begin, until, at, at + SECOND, writer.changes, writer.payload(), manifest.source.cluster_id
            )
            store_segment(self.rig.archive, self.base.id, piece, encoder=self.rig.encoder, previous=None)
            at, first = at + SECOND, until + 1

    def build_by_the_manual(self, folder: Path, *programs: Path) -> Path:
        """Run the manual's commands for a point-in-time restore with docs/moment.py, as they are written."""
        self.rig.fetch(self.base, folder / "snapshot.db")
        shutil.copy(MANUAL.parents[1] / "moment.py", folder)
        _, _, manual = MANUAL.read_text("utf-8").partition("## Restore to a point in time")
        commands = manual.partition("```sh\n")[2].partition("```")[0]
        names = {"RECORDING": self.base.id, "KEY": self.rig.identity_file, "REVISION": self.revision}
        for name, value in {**names, "NEW-DIRECTORY": "new"}.items():
            commands = re.sub(rf"\b{name}\b", str(value), commands)
        path = os.pathsep.join([*(str(program.parent) for program in programs), os.environ["PATH"]])
        subprocess.run(["sh", "-euc", commands], check=True, cwd=folder, env={"PATH": path})
        assert (folder / "new" / "member").is_dir()
        return folder / "then.db"


@pytest.mark.quick
@pytest.mark.every_etcd
def test_every_moment_is_as_the_cluster_was_also_by_the_manual(
    fresh_cluster: FreshCluster, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    """HashKV of each built file is the member's own; the last one restored has its keys, versions and leases."""
    world = RecordedCluster(cluster := fresh_cluster(size=1), tmp_path, seed=32, points=4)

    for theirs in world.hashes:
        built = build(world.rig, AtRevision(theirs.revision)).path
        assert boltdb.hash_kv(built, revision=theirs.revision, compact_revision=theirs.compact_revision) == theirs
    if cluster.binaries.release >= (3, 5):  # the manual needs etcdutl
        programs = Path(sys.executable), cluster.binaries.etcd, stock_program("age"), stock_program("zstd")
        by_hand = world.build_by_the_manual(tmp_path / "store" / world.rig.layout.root, *programs)
        assert boltdb.examine(by_hand, check_trailer=True).is_intact
        assert list(boltdb.iter_records(by_hand, b"key")) == list(boltdb.iter_records(built, b"key"))

    restart_on(built, cluster)
    with cluster.gateway() as gateway:
        assert keys_of(gateway) == world.keys
        for lease in {lease for _, _, _, lease, _ in world.keys.values() if lease}:
            granted = gateway.call("/v3/lease/timetolive", {"ID": lease}).get("grantedTTL", 0)
            assert int(granted) == (world.leases[int(lease)] or 60)


@pytest.mark.every_etcd
def test_what_was_superseded_long_ago_is_left_out(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """The file is smaller, has the same keys and hash, and etcd counts their versions on as before."""
    world = RecordedCluster(fresh_cluster(size=1), tmp_path, seed=64, points=3)
    whole = build(world.rig, AtRevision(world.revision)).path.rename(tmp_path / "whole.db")

    built = build(world.rig, AtRevision(world.revision), history=HistoryRetention(2 * SECOND, min_compacted_bytes=0))

    hashed = boltdb.hash_kv(built.path)
    assert built.size_bytes < whole.stat().st_size
    assert hashed.compact_revision > world.hashes[-1].compact_revision
    assert hashed == boltdb.hash_kv(whole, compact_revision=hashed.compact_revision)
    restart_on(built.path, world.cluster)
    with world.cluster.gateway() as gateway:
        assert keys_of(gateway) == world.keys
        puts = [{"requestPut": {"key": key, "value": ""}} for key in world.keys]
        for at in range(0, len(puts), 100):  # all are written before the shortest leases end
            gateway.call("/v3/kv/txn", {"success": puts[at : at + 100]})
        counted = {key: (created, int(version)) for key, (created, _, version, *_) in keys_of(gateway).items()}
    assert counted == {key: (created, int(version) + 1) for key, (created, _, version, *_) in world.keys.items()}


@pytest.mark.every_etcd
def test_each_snapshot_proves_the_log_that_leads_to_it(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """Whatever was written and compacted meanwhile. One lost event is found, and no more is."""
    cluster = fresh_cluster(size=1)
    rig, digests = snapshots_in(tmp_path, cluster), ChangeDigests(tmp_path)
    base = rig.take().snapshot
    digests.reset(base.id, after=(after := base.manifest.database.revision))

    with watched(rig, {}) as up_to:
        for agrees in (True, True, False):
            with LoadWriter(cluster, seed=after, keeps=100) as load:
                load.wait_until_compacted()
                load.wait_for(100)
            with closing(rig.connector.connect(cluster.endpoints[0])) as member:
                last = member.status(deadline=60).revision
            new = {revision: events for revision, events in up_to(last).items() if revision > after}
            if not agrees:
                [events for events in new.values() if len(events) > 1][-1].pop()
            digests.add_payload(payload_of(new, {}, at=base.taken_at).payload(), after + 1)

            compared, after = rig.take(hooks=SnapshotHooks(changes=digests)).snapshot.manifest.changes, last

            assert (compared.agrees, compared.records > 20) == (agrees, True), compared.detail
