"""The world of every story over fakes: a clock, a store, an etcd of three members, and what workflows work with.

    world = FakeEnvironment(tmp_path)
    world.cluster["m2"].stream_fault = WrongTrailer()
    outcome = world.take()
    assert world.has_left_nothing

- Everything is sound until a test bends it.
- A part is made when it is first used, so a story pays for nothing else. A part that is assigned before that takes its
  place in all that is made of it: `world.store = FakeObjectStore(put_if_absent=False)`.
- A capability adds its verbs in a subclass, and makes no clock, store or members of its own.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from functools import cached_property
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationLevel, VerificationName
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, MemberGuard, SnapshotHooks
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.take import SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot
from etcd_dr.workflows.transfer import FetchedSnapshot, fetch_snapshot
from fakes.change_feed import FakeChangeFeeds
from fakes.clock import MORNING, CountingTokens, FakeClock
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.etcd import FakeCluster, FakeEtcdConnector
from fakes.etcd_admin import FakeAdminConnector
from fakes.etcd_database import EtcdDatabase
from fakes.events import RecordingEvents, RecordingProgress
from fakes.local_files import FakeScratch
from fakes.member_probe import FakeMemberProbe
from fakes.object_store import FakeObjectStore
from fakes.toolset import GivenToolset

ALICE = "age1alice"


class FakeEnvironment:
    """`directory` is needed only by stories that use files. The database has `keys` keys; a snapshot costs by them."""

    layout = ClusterLayout(prefix="backups", cluster="prod")
    limits = SnapshotLimits()

    def __init__(self, directory: Path | None = None, *, keys: int = 200, now: datetime = MORNING) -> None:
        self._directory, self._keys = directory, keys
        self.clock = FakeClock(now)
        self.tokens = CountingTokens()
        self.events = RecordingEvents()
        self.progress = RecordingProgress()
        self.cancellation = CancellationSwitch()
        self.guard = MemberGuard()
        self.encoder: Encoder = FakeEncoder(recipients=(ALICE,))
        self.decoder: Decoder = FakeDecoder(identities=(ALICE,))

    @cached_property
    def directory(self) -> Path:
        assert self._directory is not None, "this story uses files: give its world a directory"
        return self._directory

    @cached_property
    def scratch(self) -> FakeScratch:
        (self.directory / "scratch").mkdir()
        return FakeScratch(self.directory / "scratch")

    @cached_property
    def store(self) -> FakeObjectStore:
        return FakeObjectStore(now=self.clock.now)

    @cached_property
    def database(self) -> EtcdDatabase:
        return EtcdDatabase.of_keys(self._keys)

    @cached_property
    def cluster(self) -> FakeCluster:
        """m1 (the leader), m2 and m3, each with the database."""
        cluster = FakeCluster.of_three(advance=self.clock.advance)
        cluster.hash_of = self._true_hash
        _give(cluster, self.database)
        return cluster

    @cached_property
    def connector(self) -> FakeEtcdConnector:
        return FakeEtcdConnector(self.cluster)

    @cached_property
    def admins(self) -> FakeAdminConnector:
        return FakeAdminConnector(self.cluster, now=self.clock.now)

    @cached_property
    def feeds(self) -> FakeChangeFeeds:
        return FakeChangeFeeds(self.cluster)

    @cached_property
    def probe(self) -> FakeMemberProbe:
        return FakeMemberProbe(self.cluster, now=self.clock.now)

    @property
    def context(self) -> Context:
        return Context(self.clock, self.tokens, self.events, self.progress, self.cancellation)

    @property
    def archive(self) -> Archive:
        return Archive(self.store, self.layout, self.context)

    @property
    def catalog(self) -> Catalog:
        return read_catalog(self.archive)

    @property
    def ports(self) -> GivenToolset:
        return GivenToolset(
            connector=self.connector,
            store=self.store,
            layout=self.layout,
            encoder=self.encoder,
            decoder=self.decoder,
            scratch=self.scratch,
            context=self.context,
            guard=self.guard,
            limits=self.limits,
        )

    def share(self, database: EtcdDatabase) -> None:
        """Give every member this database."""
        self.database = database
        _give(self.cluster, database)

    def plant(self, planted: Snapshot, *, layout: ClusterLayout | None = None, data: bytes | None = None) -> Snapshot:
        """Put a made-up snapshot (`fakes.catalog.snapshot`) into the store, in the order of the pipeline."""
        layout = layout or self.layout
        self.store.plant(layout.data(planted.id), b"x" * planted.manifest.stored_size_bytes if data is None else data)
        for proof in planted.verifications:
            self.plant_proof(planted, proof, layout=layout)
        if planted.pin is not None:
            self.store.plant(layout.pin(planted.id), canonical_json(planted.pin))
        self.store.plant(layout.manifest(planted.id), canonical_json(planted.manifest))
        return planted

    def plant_proof(self, snapshot: Snapshot, proof: Verification, *, layout: ClusterLayout | None = None) -> None:
        name = VerificationName(proof.level, proof.at, self.tokens.token())
        self.store.plant(f"{(layout or self.layout).verifications(snapshot.id)}{name}", canonical_json(proof))

    def take(
        self, *, labels: Mapping[str, str] | None = None, hooks: SnapshotHooks = NO_HOOKS, **order: object
    ) -> SnapshotOutcome:
        """Take a snapshot a minute later; `order` are fields of `SnapshotOrder`."""
        self.clock.advance(60)
        asked = TakeSnapshotRequest(reason="on-demand", taken_by="test", labels=labels or {}, fencing=7, **order)
        return take_snapshot(asked, dependencies=self.ports, hooks=hooks)

    def verify(
        self,
        snapshot: Snapshot,
        *,
        up_to: VerificationLevel = VerificationLevel.INTACT,
        live: bool = False,
        record: bool = True,
    ) -> VerifyOutcome:
        self.clock.advance(60)
        ports = replace(self.ports, etcd=self.connector if live else None)
        return verify_snapshot(snapshot, up_to=up_to, dependencies=ports, record=record)

    def fetch(self, snapshot: Snapshot, destination: Path, *, overwrite: bool = False) -> FetchedSnapshot:
        return fetch_snapshot(
            self.archive,
            snapshot.manifest,
            destination,
            decoder=self.decoder,
            files=AtomicFileSink(),
            overwrite=overwrite,
        )

    @property
    def has_left_nothing(self) -> bool:
        """Whether nothing of a snapshot is visible, under way, in scratch, or open."""
        return not (
            [key for key in self.store.keys if key.startswith(self.layout.snapshots)]
            or list(self.store.unfinished_uploads(""))
            or self.scratch.left_behind
            or +self.cluster.open_streams
            or +self.cluster.open_connections
        )

    def _true_hash(self, revision: int, compact_revision: int) -> int:
        """Answer HashKV as a member with this database would."""
        body = self.database.to_bytes()
        own = self.database.compact_revision
        return boltdb.hash_kv(body, revision=revision, compact_revision=max(compact_revision, own)).hash


def _give(cluster: FakeCluster, database: EtcdDatabase) -> None:
    cluster.live_keys = {b"/registry/pods/": len(database.live_keys())}
    with cluster.changed:
        cluster.hold(database)
        for member in cluster.members:
            member.database = database.to_bytes()
            member.raft_index = member.raft_applied_index = database.entries
