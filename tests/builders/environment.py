"""A fake clock, store, codec and three-member etcd cluster, connected to the real workflows.

    env = FakeEnvironment(tmp_path)
    env.cluster["m2"].stream_fault = WrongTrailer()
    outcome = env.take_snapshot()

Everything is healthy until a test injects a fault. Components are created on first use, so a test only pays for those
that it needs. To replace a component, assign it before its first use:

    env.store = FakeObjectStore(put_if_absent=False)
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
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationLevel, VerificationName
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, MemberGuard, SnapshotHooks
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, apply_retention
from etcd_dr.workflows.snapshots.take import SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot
from etcd_dr.workflows.transfer import FetchedSnapshot, fetch_snapshot
from fakes.change_feed import FakeChangeFeeds
from fakes.clock import START_TIME, CountingTokens, FakeClock
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.context import fake_context
from fakes.etcd import FakeCluster, FakeEtcdConnector
from fakes.etcd_admin import FakeAdminConnector
from fakes.etcd_database import EtcdDatabase
from fakes.events import RecordingEvents, RecordingProgress
from fakes.local_files import FakeScratch
from fakes.member_probe import FakeMemberProbe
from fakes.object_store import FakeObjectStore
from fakes.toolset import FakeToolset

ALICE = "age1alice"


class FakeEnvironment:
    """The dependencies of the snapshot workflows.

    `directory` is required only if the test uses files. `keys` is the number of keys in the database.
    """

    layout = ClusterLayout(prefix="backups", cluster="prod")
    limits = SnapshotLimits()

    def __init__(self, directory: Path | None = None, *, keys: int = 200, now: datetime = START_TIME) -> None:
        self._directory = directory
        self._keys = keys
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
        assert self._directory is not None, "this test uses files: pass a directory to FakeEnvironment"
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
        return EtcdDatabase.with_keys(self._keys)

    @cached_property
    def cluster(self) -> FakeCluster:
        """A cluster of m1 (the leader), m2 and m3, which all serve `database`."""
        cluster = FakeCluster.of_three(advance=self.clock.advance)
        cluster.hash_of = self._true_hash
        _load_database(cluster, self.database)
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
    def stored_snapshot_ids(self) -> list[SnapshotId]:
        """The IDs in the catalog, oldest first."""
        return [snapshot.id for snapshot in self.catalog.snapshots]

    def catalog_at(self, now: datetime) -> Catalog:
        """Read the catalog as a machine whose clock shows `now`."""
        return read_catalog(self.archive.with_context(fake_context(clock=FakeClock(now))))

    @property
    def ports(self) -> FakeToolset:
        return FakeToolset(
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

    def set_database(self, database: EtcdDatabase) -> None:
        """Replace the database of every member."""
        self.database = database
        _load_database(self.cluster, database)

    def add_stored_snapshot(
        self, snapshot: Snapshot, *, layout: ClusterLayout | None = None, data: bytes | None = None
    ) -> Snapshot:
        """Write a snapshot from `fakes.catalog` directly to the store, with the manifest last."""
        layout = layout or self.layout
        self.store.add_object(
            layout.data(snapshot.id), b"x" * snapshot.manifest.stored_size_bytes if data is None else data
        )
        for verification in snapshot.verifications:
            self.add_stored_verification(snapshot, verification, layout=layout)
        if snapshot.pin is not None:
            self.store.add_object(layout.pin(snapshot.id), canonical_json(snapshot.pin))
        self.store.add_object(layout.manifest(snapshot.id), canonical_json(snapshot.manifest))
        return snapshot

    def add_stored_verification(
        self, snapshot: Snapshot, verification: Verification, *, layout: ClusterLayout | None = None
    ) -> None:
        name = VerificationName(verification.level, verification.at, self.tokens.token())
        self.store.add_object(
            f"{(layout or self.layout).verifications(snapshot.id)}{name}", canonical_json(verification)
        )

    def take_snapshot(
        self, *, labels: Mapping[str, str] | None = None, hooks: SnapshotHooks = NO_HOOKS, **options: object
    ) -> SnapshotOutcome:
        """Advance the clock by a minute and take a snapshot. `options` are fields of `TakeSnapshotRequest`."""
        self.clock.advance(60)
        request = TakeSnapshotRequest(
            taken_by="test", labels=labels or {}, fencing=7, **{"reason": "on-demand"} | options
        )
        return take_snapshot(request, dependencies=self.ports, hooks=hooks)

    def verify(
        self,
        snapshot: Snapshot,
        *,
        up_to: VerificationLevel = VerificationLevel.INTACT,
        live: bool = False,
        record: bool = True,
    ) -> VerifyOutcome:
        self.clock.advance(60)
        dependencies = replace(self.ports, etcd=self.connector if live else None)
        return verify_snapshot(snapshot, up_to=up_to, dependencies=dependencies, record=record)

    def fetch(self, snapshot: Snapshot, destination: Path, *, overwrite: bool = False) -> FetchedSnapshot:
        return fetch_snapshot(
            self.archive,
            snapshot.manifest,
            destination,
            decoder=self.decoder,
            files=AtomicFileSink(),
            overwrite=overwrite,
        )

    def apply_retention(
        self,
        policy: RetentionPolicy,
        *,
        catalog: Catalog | None = None,
        dry_run: bool = False,
        changes: ChangeLogSection | None = None,
    ) -> RetentionOutcome:
        """Prune the store. Pass `catalog` to use a listing that was read earlier."""
        return apply_retention(self.archive, catalog or self.catalog, policy=policy, dry_run=dry_run, changes=changes)

    @property
    def has_no_leftovers(self) -> bool:
        """Whether no snapshot objects, unfinished uploads, scratch files, streams or connections remain."""
        return not (
            [key for key in self.store.keys if key.startswith(self.layout.snapshots)]
            or list(self.store.unfinished_uploads(""))
            or self.scratch.leftover_files
            or +self.cluster.open_streams
            or +self.cluster.open_connections
        )

    def _true_hash(self, revision: int, compact_revision: int) -> int:
        """Return the HashKV result of a member that has this database."""
        body = self.database.to_bytes()
        database_compact_revision = self.database.compact_revision
        return boltdb.hash_kv(
            body, revision=revision, compact_revision=max(compact_revision, database_compact_revision)
        ).hash


def _load_database(cluster: FakeCluster, database: EtcdDatabase) -> None:
    cluster.live_keys = {b"/registry/pods/": len(database.live_keys())}
    with cluster.changed:
        cluster.set_history(database)
        for member in cluster.members:
            member.database = database.to_bytes()
            member.raft_index = member.raft_applied_index = database.applied_index
