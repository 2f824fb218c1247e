"""In-memory stores of one fake cluster, with fixtures for tests that copy between them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import ObjectLocked
from etcd_dr.ports.signatures import Signatures
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.copies.changes import copy_changes
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.repair import repair_snapshot
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from etcd_dr.workflows.snapshots.retention import apply_retention
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser, make_signatures
from fakes.toolset import FakeToolset


class MemoryStore:
    """One store of a fake cluster. Each use of `archive` starts with an empty cache, like a new process."""

    def __init__(self, env: FakeEnvironment, name: str, signatures: Signatures) -> None:
        self.env = env
        self.name = name
        self.layout = ClusterLayout(prefix=f"{name}-prefix", cluster="prod")
        self.objects = FakeObjectStore(now=env.clock.now, chunk_bytes=200)
        self.objects.signatures = signatures

    @property
    def archive(self) -> Archive:
        return Archive(self.objects, self.layout, self.env.context, name=self.name)

    @property
    def catalog(self) -> Catalog:
        return read_catalog(self.archive)

    @property
    def ids(self) -> list[SnapshotId]:
        return [snapshot.id for snapshot in self.catalog.all_snapshots]

    @property
    def contents(self) -> dict[str, bytes]:
        return {key.removeprefix(self.layout.root): self.objects.body(key) for key in self.objects.keys}

    @property
    def segments(self) -> list[Segment]:
        return list_changes(self.archive)

    def save(self, control_plane_files: ControlPlaneFileRequest | None = None) -> Snapshot:
        self.env.clock.advance(60)
        request = TakeSnapshotRequest(reason="on-demand", taken_by="test")
        return take_snapshot(
            request, dependencies=replace(self._tools(), control_plane_files=control_plane_files)
        ).snapshot

    def save_after(self, *, days: float) -> None:
        """Let time pass that counts toward expiry. Two equal intervals establish the schedule, and the third counts."""
        for _ in range(3):
            self.env.clock.advance(days * 86400)
            self.save()
        self.save()

    def verify(self, snapshot: Snapshot) -> VerifyOutcome:
        self.env.clock.advance(60)
        return verify_snapshot(snapshot, up_to=VerificationLevel.INTACT, dependencies=self._tools())

    def pin(self, snapshot: Snapshot) -> None:
        pin_snapshot(self.archive, snapshot.id, Pin(at=self.env.clock.now(), by="alice"))

    def prune(self, changes: ChangeLogSection | None = None, **rules: Any) -> None:
        apply_retention(self.archive, self.catalog, policy=RetentionPolicy(**rules), changes=changes)

    def corrupt(self, snapshot: Snapshot) -> None:
        self.objects.flip_bit(self.layout.data(snapshot.id), offset=200)

    def record(self, base: Snapshot, *, since_seconds: int, until_seconds: int) -> Segment:
        """Store a segment that states that no writes occurred in a period after the snapshot."""
        revision = base.summary.revision
        batch = RecordedBatch(
            first=revision + 1,
            last=revision,
            since=base.taken_at + timedelta(seconds=since_seconds),
            until=base.taken_at + timedelta(seconds=until_seconds),
            changes=0,
            payload=b"",
            cluster_id=base.summary.cluster_id,
        )
        return store_segment(self.archive, base.id, batch, encoder=self.env.encoder, previous=None)[0]

    def copy_from(
        self,
        *sources: MemoryStore,
        policy: RetentionPolicy | None = None,
        requires_trust: bool = False,
        may_claim: bool = True,
        **options: Any,
    ) -> CopyOutcome:
        self.env.clock.advance(60)
        destination = CopyDestination(self.archive, policy or RetentionPolicy(), None, requires_trust, may_claim)
        return copy_snapshots([source.archive for source in sources], destination, **options)

    def copy_changes_from(self, source: MemoryStore, changes: ChangeLogSection | None = None) -> CopyOutcome:
        return copy_changes([source.archive], CopyDestination(self.archive, changes=changes))

    def repair_from(self, source: MemoryStore, snapshot: Snapshot) -> CopyOutcome:
        self.env.clock.advance(60)
        return repair_snapshot([source.archive], self.archive, snapshot.id)

    def _tools(self) -> FakeToolset:
        return replace(self.env.ports, store=self.objects, layout=self.layout)


@pytest.fixture
def signer(tmp_path: Path) -> SigningUser:
    return SigningUser(tmp_path, "operator")


@pytest.fixture
def make_store(tmp_path: Path, signer: SigningUser) -> Callable[[str], MemoryStore]:
    env = FakeEnvironment(tmp_path, keys=20)
    return lambda name: MemoryStore(env, name, make_signatures(tmp_path, signing=signer, trusting=[signer]))


@pytest.fixture
def main(make_store: Callable[[str], MemoryStore]) -> MemoryStore:
    return make_store("main")


@pytest.fixture
def offsite(make_store: Callable[[str], MemoryStore]) -> MemoryStore:
    return make_store("offsite")


def forbid_overwrites(store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> None:
    put = store.objects.put

    def put_once(key, body, *, if_absent):
        if not if_absent and key in store.objects.keys:
            raise ObjectLocked("the object is immutable")
        return put(key, body, if_absent=if_absent)

    monkeypatch.setattr(store.objects, "put", put_once)
