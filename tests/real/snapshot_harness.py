"""Runs the snapshot workflows with a real cluster, store, encryption key and scratch directory."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pyrage

from etcd_dr.adapters.codec.age import parse_recipients, read_identity_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.context import CancellationSwitch, SystemClock, SystemTokens
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import EtcdError
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, MemberGuard, SnapshotHooks
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.take import SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot
from etcd_dr.workflows.transfer import FetchedSnapshot, fetch_snapshot
from fakes.etcd_section import etcd_section
from fakes.events import RecordingEvents, RecordingProgress
from fakes.toolset import FakeToolset
from real.peers.local_cluster import EtcdGateway, EtcdProcess, LocalCluster, is_transient_error


class TriggeredProgress(RecordingProgress):
    """Calls `trigger` once after `after_bytes` of a phase, so that a test can inject a fault in mid-stream."""

    def __init__(self, trigger: Callable[[], object], *, after_bytes: int) -> None:
        super().__init__()
        self._trigger: Callable[[], object] | None = trigger
        self._after_bytes = after_bytes

    def advance(self, count_bytes: int) -> None:
        super().advance(count_bytes)
        if self._trigger is not None and self.count_bytes >= self._after_bytes:
            trigger = self._trigger
            self._trigger = None
            trigger()


class LiveSnapshotHarness:
    def __init__(
        self, cluster: LocalCluster, store: ObjectStore, directory: Path, *, endpoints: Sequence[str] | None = None
    ) -> None:
        tls = cluster.client_tls
        clock = SystemClock()
        tokens = SystemTokens()
        identity = pyrage.x25519.Identity.generate()
        scratch = directory / "scratch"
        scratch.mkdir(exist_ok=True)
        self.cluster = cluster
        self.store = store
        self.recipient = str(identity.to_public())
        self.identity_file = directory / "identity.txt"
        self.identity_file.write_text(f"{identity}\n")
        self.connector: EtcdConnector = GrpcEtcdConnector(
            etcd_section(endpoints or cluster.endpoints, tls), clock=clock
        )
        self.encoder = EnvelopeEncoder(zstd_level=1, recipients=parse_recipients((self.recipient,)))
        self.decoder = EnvelopeDecoder(read_identity_files([self.identity_file]))
        self.scratch = DirectoryScratch(scratch)
        self.scratch_directory = scratch
        self.clock = clock
        self.tokens = tokens
        self.events = RecordingEvents()
        self.progress = RecordingProgress()
        self.cancellation = CancellationSwitch()
        self.guard = MemberGuard()
        self.layout = ClusterLayout(prefix="backups", cluster="prod")
        self.limits = SnapshotLimits(call_deadline=15.0)  # Allows for a busy machine.

    def take(
        self,
        *,
        endpoint: str | None = None,
        control_plane_files: ControlPlaneFileRequest | None = None,
        hooks: SnapshotHooks = NO_HOOKS,
    ) -> SnapshotOutcome:
        request = TakeSnapshotRequest(reason="on-demand", taken_by="test", endpoint=endpoint)
        ports = FakeToolset(
            connector=self.connector,
            store=self.store,
            encoder=self.encoder,
            scratch=self.scratch,
            guard=self.guard,
            limits=self.limits,
            context=self.context,
            control_plane_files=control_plane_files,
        )
        return take_snapshot(request, dependencies=ports, hooks=hooks)

    @property
    def context(self) -> Context:
        return Context(self.clock, self.tokens, self.events, self.progress, self.cancellation)

    @property
    def archive(self) -> Archive:
        return Archive(self.store, self.layout, self.context)

    def verify(self, snapshot: Snapshot, *, up_to: VerificationLevel = VerificationLevel.INTACT) -> VerifyOutcome:
        ports = FakeToolset(
            store=self.store, decoder=self.decoder, scratch=self.scratch, context=self.context, etcd=self.connector
        )
        return verify_snapshot(snapshot, up_to=up_to, dependencies=ports)

    def fetch(self, snapshot: Snapshot, destination: Path) -> FetchedSnapshot:
        return fetch_snapshot(
            self.archive, snapshot.manifest, destination, decoder=self.decoder, files=AtomicFileSink()
        )

    @property
    def catalog(self) -> Catalog:
        return read_catalog(self.archive)

    @property
    def stored_keys(self) -> list[str]:
        """The keys of all objects under the cluster's snapshot prefix."""
        return [stored.key for stored in self.store.list(self.layout.snapshots)]

    @property
    def unfinished_uploads(self) -> list[str]:
        return [upload.key for upload in self.store.unfinished_uploads(self.layout.snapshots)]

    @property
    def scratch_files(self) -> list[str]:
        return sorted(path.name for path in self.scratch_directory.iterdir())

    def assert_no_leftovers(self) -> None:
        assert self.stored_keys == [], self.stored_keys
        assert self.unfinished_uploads == [], self.unfinished_uploads
        assert self.scratch_files == [], self.scratch_files


def wait_until_applied(member: EtcdProcess, revision: int) -> None:
    """Wait until a voter or learner has applied a revision. etcd acknowledges a write as soon as a majority has it."""

    def has_applied() -> bool:
        response = gateway.call("/v3/maintenance/status", {})
        return int(response["header"].get("revision", 0)) >= revision

    with member.gateway() as gateway:
        member.wait_until(has_applied, deadline_seconds=60)


def compact_with_retries(gateway: EtcdGateway, revision: int, *, deadline_seconds: float = 60.0) -> None:
    """Run a physical compaction. Retry if an election interrupts the request, which may still have been applied."""
    deadline = time.monotonic() + deadline_seconds
    while True:
        try:
            gateway.call("/v3/kv/compaction", {"revision": str(revision), "physical": True})
        except EtcdError as failure:
            if "has been compacted" in failure.message:
                return
            if not is_transient_error(failure) or time.monotonic() >= deadline:
                raise
            time.sleep(0.05)
        else:
            return


def fill(cluster: LocalCluster, *, megabytes: int) -> None:
    """Write incompressible values, so that a snapshot takes a while to stream."""
    randomness = random.Random(megabytes)
    with cluster.gateway() as gateway:
        for number in range(megabytes * 2):
            gateway.put_with_retries(b"/fill/%06d" % number, randomness.randbytes(500_000))


def open_directory(path: Path) -> ObjectStore:
    path.mkdir()
    return DirectoryObjectStore(DirectorySection(path=path), clock=SystemClock(), tokens=SystemTokens())
