"""Invariants of copying, checked over seeded random histories of two or three in-memory stores."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.errors import SnapshotDamaged, StoreUnreachable
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures
from etcd_dr.workflows.archive import Archive, RecordCache
from etcd_dr.workflows.changes.read import read_change_log, read_stored_segment
from etcd_dr.workflows.changes.store import RecordedBatch, RecordingWriter
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.repair import repair_changes, repair_snapshot
from etcd_dr.workflows.copies.sync import sync_store
from etcd_dr.workflows.snapshots.retention import apply_retention
from fakes.signers import SigningUser, make_signatures
from scenarios.memory_stores import MemoryStore

CHANGES = ChangeLogSection(enabled=True, retention="1d")
POLICIES = [
    RetentionPolicy(),
    RetentionPolicy(keep_last=1),
    RetentionPolicy(keep_last=3),
    RetentionPolicy(keep_daily=2),
]


class SimulatedStore(MemoryStore):
    """A store with a retention policy and the expected state. The copier keeps its cache, as the operator does."""

    def __init__(self, env: FakeEnvironment, name: str, signatures: Signatures, policy: RetentionPolicy) -> None:
        super().__init__(env, name, signatures)
        self.policy = policy
        self.cache = RecordCache()
        self.pruned_ids = set()
        self.pinned_ids = set()
        self.corrupted_paths = set()

    @property
    def cached_archive(self) -> Archive:
        return replace(self.archive, cache=self.cache)

    @contextmanager
    def outage(self, *, after_requests: int) -> Iterator[None]:
        requests = count()
        begin = self.objects._begin

        def begin_or_fail(*request):
            self.objects.faults.is_unreachable = next(requests) >= after_requests
            begin(*request)

        with patch.object(self.objects, "_begin", begin_or_fail), suppress(StoreUnreachable):
            yield
        self.objects.faults.is_unreachable = False


class Simulation:
    def __init__(self, directory: Path, seed: int) -> None:
        self.random = Random(seed)
        self.env = FakeEnvironment(directory, keys=5)
        signer = SigningUser(directory, "operator")
        self.stores = []
        for name in ["main", "offsite", "vault"][: self.random.choice([2, 3])]:
            signatures = make_signatures(directory, signing=signer, trusting=[signer]) if seed % 2 else NO_SIGNATURES
            self.stores.append(SimulatedStore(self.env, name, signatures, self.random.choice(POLICIES)))
        self.main = self.stores[0]
        self.original_bodies = {}
        base = self.main.save()
        self.writer = RecordingWriter(self.env.scratch, base_snapshot_id=base.id)
        self.cluster_id = base.summary.cluster_id
        self.recorded_until = base.taken_at

    def step(self) -> None:
        weights = {
            self.save: 3,
            self.fail_over: 1,
            self.record: 4,
            self.wait: 2,
            self.copy: 2,
            self.copy_during_outage: 4,
            self.prune: 3,
            self.pin: 1,
            self.corrupt: 2,
            self.repair: 1,
        }
        (action,) = self.random.choices(list(weights), list(weights.values()))
        action(self.random.choice(self.stores))

    def save(self, _store: SimulatedStore) -> None:
        self.fail_over(self.main)

    def fail_over(self, store: SimulatedStore) -> None:
        self.env.set_database(self.env.database)
        store.save()

    def record(self, _store: SimulatedStore) -> None:
        database = self.env.database
        for _ in range(self.random.randint(1, 4)):
            self.env.clock.advance(100)
            database.put(b"/counter", b"value")
            now = self.env.clock.now()
            revision = database.revision
            self.writer.add(RecordedBatch(revision, revision, self.recorded_until, now, 1, b"put", self.cluster_id))
            self.recorded_until = now
            while self.writer.store_next(self.main.archive, self.env.encoder):
                pass

    def wait(self, store: SimulatedStore) -> None:
        self.env.clock.advance(timedelta(hours=self.random.choice([5, 30, 170])).total_seconds())
        self.record(store)

    def copy(self, store: SimulatedStore) -> CopyOutcome:
        self.env.clock.advance(1)
        is_main = store is self.main
        destination = CopyDestination(store.cached_archive, store.policy, CHANGES, is_main, may_claim=not is_main)
        return sync_store(self.sources_for(store), destination)

    def copy_during_outage(self, store: SimulatedStore) -> None:
        with self.random.choice(self.stores).outage(after_requests=self.random.randrange(60)):
            self.copy(store)

    def prune(self, store: SimulatedStore) -> None:
        with suppress(SnapshotDamaged):
            outcome = apply_retention(store.archive, store.catalog, policy=store.policy, changes=CHANGES)
            store.pruned_ids |= {decision.id for decision in outcome.removed}

    def pin(self, store: SimulatedStore) -> None:
        if snapshots := store.catalog.snapshots:
            snapshot = self.random.choice(snapshots)
            store.pin(snapshot)
            store.pinned_ids.add(snapshot.id)

    def corrupt(self, store: SimulatedStore) -> None:
        """Corrupt an object that a store without a retention policy can replace."""
        complete_stores = [other for other in self.stores if other is not store and other.policy.is_empty]
        paths = set(self.immutable_objects(store)) & set().union(*map(self.committed_paths, complete_stores))
        paths -= set().union(*(other.corrupted_paths for other in self.stores))
        if paths:
            path = self.random.choice(sorted(paths))
            store.objects.flip_bit(store.layout.root + path, offset=0 if path.endswith(".json") else -1)
            store.corrupted_paths.add(path)

    def repair(self, store: SimulatedStore) -> None:
        self.env.clock.advance(1)
        for snapshot_id in sorted({snapshot_id for other in self.stores for snapshot_id in other.ids}):
            if any(path.startswith(f"snapshots/{snapshot_id}/") for path in store.corrupted_paths):
                repair_snapshot(self.sources_for(store), store.cached_archive, snapshot_id)
        repair_changes(self.sources_for(store), store.cached_archive, store.segments)

    def run_round(self) -> None:
        for action in (self.repair, self.copy, self.prune):
            for store in self.stores:
                action(store)

    def sources_for(self, store: SimulatedStore) -> list[Archive]:
        return [other.cached_archive for other in self.stores if other is not store]

    def immutable_objects(self, store: SimulatedStore) -> dict[str, bytes]:
        return {
            path: body
            for path, body in store.contents.items()
            if path.startswith("changes/") or path.endswith(("/data", "/manifest.json"))
        }

    def committed_paths(self, store: SimulatedStore) -> set[str]:
        paths = self.immutable_objects(store)
        return {path for path in paths if path.replace("/data", "/manifest.json") in paths}

    def assert_safe(self) -> None:
        for store in self.stores:
            objects = self.immutable_objects(store)
            changed = {path for path, body in objects.items() if self.original_bodies.setdefault(path, body) != body}
            assert changed <= store.corrupted_paths, "a damaged object was copied"
            store.corrupted_paths -= objects.keys() - changed
            visible = {path.split("/")[1] for path in objects if path.endswith("/manifest.json")}
            # An interrupted repair may have deleted the corrupted data.
            assert {f"snapshots/{name}/data" for name in visible} <= objects.keys() | store.corrupted_paths
            assert visible.issuperset(map(str, store.pinned_ids))
            assert visible.isdisjoint(map(str, store.pruned_ids))


def newest_restorable_revision(store: SimulatedStore) -> int:
    catalog = store.catalog
    point = read_change_log(store.archive).latest(catalog.snapshots)
    if point is None:
        return catalog.newest_verified.summary.revision
    for segment in point.segments:
        read_stored_segment(store.archive, segment)
    return point.revision


@pytest.mark.parametrize("seed", range(8))
def test_stores_stay_safe_and_converge(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # A slow request would start parallel reads, which make the order of the requests unpredictable.
    monkeypatch.setattr("etcd_dr.workflows.archive._SLOW_REQUEST_SECONDS", float("inf"))
    simulation = Simulation(tmp_path, seed)

    for _ in range(50):
        simulation.assert_safe()
        simulation.step()
    for _ in range(2):
        simulation.run_round()
    for store in simulation.stores:
        store.objects.calls.clear()
    simulation.run_round()
    simulation.writer.close()

    simulation.assert_safe()
    pinned_ids = set().union(*(store.pinned_ids for store in simulation.stores))
    for store in simulation.stores:
        catalog = store.catalog
        assert not [call for call in store.objects.calls if call[0] in ("put", "begin_upload", "delete")]
        assert not catalog.vanished
        assert not catalog.unreadable
        assert all(snapshot.is_verified for snapshot in catalog.all_snapshots)
        assert all(snapshot.is_pinned == (snapshot.id in pinned_ids) for snapshot in catalog.all_snapshots)
        assert newest_restorable_revision(store) == simulation.env.database.revision
