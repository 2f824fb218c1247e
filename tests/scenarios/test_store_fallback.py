"""Tests for the workflows that read from a main store and a copy."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, control_plane_file_name
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import EtcdDrError, ForeignCluster, ObjectMissing, SnapshotDamaged, StoreDenied, StoreUnreachable
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.changes.replay import ChangeReplay
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.control_plane_files import read_control_plane_files, store_control_plane_files
from etcd_dr.workflows.fallback import read_all_stores
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.drill import DrillOutcome, drill_restore
from etcd_dr.workflows.transfer import fetch_snapshot
from fakes.changes import RecordedLog
from fakes.member_host import FakeMemberHost
from fakes.object_store import FakeObjectStore
from fakes.restorer import FakeRestorer
from fakes.toolset import FakeToolset
from scenarios.recorded_cluster import RecordedCluster

Fault = Callable[[Archive, str], None]


def disconnect(archive: Archive, _path: str = "") -> None:
    archive.store.faults.is_unreachable = True


def deny(archive: Archive, _path: str) -> None:
    archive.store.fail_prefix(archive.layout.root, StoreDenied("access denied"))


def delete(archive: Archive, path: str) -> None:
    for entry in list(archive.store.list(archive.layout.root + path)):
        archive.store.delete(entry.key)


def corrupt(archive: Archive, path: str) -> None:
    key = archive.layout.root + path
    archive.store.flip_bit(key, offset=archive.store.head(key).size_bytes - 1)


def truncate(archive: Archive, path: str) -> None:
    key = archive.layout.root + path
    archive.store.add_object(key, archive.store.get(key, limit_bytes=1 << 20)[:-20])


def interrupt(archive: Archive, path: str) -> None:
    archive.store.faults.read_breaks_after_bytes = archive.store.head(archive.layout.root + path).size_bytes // 2


@dataclass(frozen=True, kw_only=True)
class ArchiveToolset(FakeToolset):
    archive_override: Archive

    @property
    def archive(self) -> Archive:
        return self.archive_override


class TwoStores:
    """Two stores with different prefixes. Both hold one snapshot, control-plane files and two change log segments."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.source = RecordedCluster(directory)
        self.snapshot = self.source.base
        self.control_plane_file = ControlPlaneFile(
            control_plane_file_name("cp1", "/etc/kubernetes/pki/ca.crt"), 0o600, b"certificate"
        )
        self.control_plane_file_facts = store_control_plane_files(
            self.source.env.archive,
            self.snapshot.id,
            GatheredFiles((self.control_plane_file,)),
            encoder=self.source.env.encoder,
        )
        self.main = self._create_store("main")
        self.offsite = self._create_store("offsite")
        self.archive = replace(self.main, copies=(self.offsite,))
        layout = self.source.env.layout
        self.data_path = layout.data(self.snapshot.id).removeprefix(layout.root)
        self.control_plane_files_path = layout.control_plane_files(self.snapshot.id).removeprefix(layout.root)
        self.segment_paths = [segment.key(layout).removeprefix(layout.root) for segment in self.source.segments]
        self.source.env.clock.advance(60)

    def _create_store(self, name: str) -> Archive:
        store = FakeObjectStore(now=self.source.env.clock.now, chunk_bytes=256)
        for key in self.source.env.store.keys:
            store.add_object(
                key.replace(self.source.env.layout.prefix, name, 1), self.source.env.store.get(key, limit_bytes=1 << 20)
            )
        return Archive(store, ClusterLayout(name, "prod"), self.source.env.context, name=name)

    def fetch(self) -> bytes:
        path = self.directory / "fetched.db"
        fetch_snapshot(
            self.archive,
            self.snapshot.manifest,
            path,
            decoder=self.source.env.decoder,
            files=AtomicFileSink(),
            overwrite=True,
        )
        return path.read_bytes()

    def plan_replay(self) -> ChangeReplay:
        restore_point = read_change_log(self.archive).latest([self.snapshot])
        assert restore_point is not None
        return ChangeReplay(restore_point, self.archive, self.source.env.decoder)

    def drill(self, archive: Archive, **options: bool) -> DrillOutcome:
        dependencies = ArchiveToolset(
            archive_override=archive,
            context=archive.context,
            decoder=self.source.env.decoder,
            files=AtomicFileSink(),
            directories=LocalScratchDirectories(self.directory),
            restorer=FakeRestorer(),
            host=FakeMemberHost(),
        )
        return drill_restore(self.snapshot, dependencies=dependencies, settings=DrillSection(sample_keys=5), **options)

    def reported_stores(self, event: str) -> list[object]:
        return [entry.fields["store"] for entry in self.source.env.events.named(event)]


@pytest.fixture
def stores(tmp_path: Path) -> TwoStores:
    return TwoStores(tmp_path)


def failed_levels(archive: Archive) -> list[VerificationLevel]:
    [snapshot] = read_catalog(archive).snapshots
    return [level for level, newest in snapshot.newest_results.items() if newest.result is VerificationResult.FAILED]


def test_reads_the_stores_in_parallel(stores: TwoStores) -> None:
    barrier = threading.Barrier(2, timeout=60)

    results = read_all_stores(stores.archive, lambda _store: barrier.wait(), description="the test data")

    assert {result.value for result in results} == {0, 1}


def test_a_command_contacts_and_reports_an_unreachable_store_once(stores: TwoStores) -> None:
    stores.archive = stores.archive.with_context(replace(stores.archive.context, fail_fast=True))
    disconnect(stores.main)

    catalog = read_catalog(stores.archive)
    stores.source.env.clock.advance(3600)
    stores.fetch()
    list(stores.plan_replay())

    assert catalog.stores[0].failure.code == StoreUnreachable.code
    assert len(stores.main.store.calls) == 1
    assert stores.reported_stores("store.skipped") == ["main"]


def test_a_service_uses_a_store_again_after_its_outage(stores: TwoStores) -> None:
    disconnect(stores.main)
    read_catalog(stores.archive)
    stores.main.store.faults.is_unreachable = False
    stores.source.env.clock.advance(61)

    assert read_catalog(stores.archive).stores[0].failure is None


def test_a_read_can_be_retried_immediately_after_all_stores_were_unreachable(stores: TwoStores) -> None:
    disconnect(stores.main)
    disconnect(stores.offsite)
    with pytest.raises(StoreUnreachable, match=r"store main: .*store offsite: "):
        read_catalog(stores.archive)
    stores.offsite.store.faults.is_unreachable = False

    assert read_catalog(stores.archive).newest_verified is not None


def test_ignores_a_store_that_belongs_to_another_cluster(stores: TwoStores) -> None:
    delete(stores.main, "snapshots/")
    delete(stores.main, "changes/")
    stores.offsite.write(stores.offsite.layout.marker, read_marker(stores.offsite).replace(etcd_cluster_ids=("1234",)))

    catalog = read_catalog(stores.archive)

    assert catalog.stores[1].failure.code == ForeignCluster.code
    assert catalog.snapshots == ()
    assert read_change_log(stores.archive).spans == ()


def test_ignores_a_store_of_another_kubernetes_cluster_with_the_same_etcd_cluster_id(stores: TwoStores) -> None:
    delete(stores.main, "changes/")
    for store in stores.archive.per_store:
        delete(store, "snapshots/")
        manifest = stores.source.env.take_snapshot().snapshot.manifest
        expects = manifest.expects.replace(content=ClusterFingerprint(namespaces=(store.name,)))
        store.write(store.layout.manifest(manifest.snapshot_id), manifest.replace(expects=expects))

    catalog = read_catalog(stores.archive)

    assert catalog.snapshots == read_catalog(stores.main).snapshots
    assert read_change_log(stores.archive).spans == ()
    assert stores.reported_stores("store.skipped") == ["offsite"]


@pytest.mark.parametrize("fault", [disconnect, deny, delete, corrupt, truncate, interrupt])
def test_fetches_identical_data_from_the_copy(stores: TwoStores, fault: Fault) -> None:
    expected = stores.fetch()
    fault(stores.main, stores.data_path)

    assert stores.fetch() == expected
    assert stores.reported_stores("store.fallback") == ["main"]


def test_does_not_download_a_copy_that_the_catalog_shows_as_damaged(stores: TwoStores) -> None:
    truncate(stores.main, stores.data_path)
    read_catalog(stores.archive)
    stores.main.store.calls.clear()

    stores.fetch()

    assert stores.main.store.calls == []


@pytest.mark.parametrize(
    ("main_fault", "offsite_fault", "expected"),
    [
        (corrupt, disconnect, StoreUnreachable),
        (disconnect, corrupt, StoreUnreachable),
        (delete, disconnect, StoreUnreachable),
        (corrupt, deny, StoreDenied),
        (delete, corrupt, SnapshotDamaged),
        (delete, delete, ObjectMissing),
    ],
)
def test_reports_damage_only_if_every_store_was_read(
    stores: TwoStores, main_fault: Fault, offsite_fault: Fault, expected: type[EtcdDrError]
) -> None:
    main_fault(stores.main, stores.data_path)
    offsite_fault(stores.offsite, stores.data_path)

    with pytest.raises(expected, match=r"store main: .*store offsite: "):
        stores.fetch()

    assert list(stores.directory.glob("*fetched.db*")) == []


@pytest.mark.parametrize("fault", [disconnect, delete, corrupt])
def test_reads_control_plane_files_from_the_copy(stores: TwoStores, fault: Fault) -> None:
    fault(stores.main, stores.control_plane_files_path)

    files = read_control_plane_files(
        stores.archive, stores.snapshot.id, stores.control_plane_file_facts, decoder=stores.source.env.decoder
    )

    assert files == (stores.control_plane_file,)


@pytest.mark.parametrize("fault", [delete, corrupt, truncate])
def test_replays_a_change_log_that_is_complete_in_neither_store(stores: TwoStores, fault: Fault) -> None:
    fault(stores.main, stores.segment_paths[0])
    fault(stores.offsite, stores.segment_paths[1])

    assert [change.revision for change in stores.plan_replay()] == [
        stores.source.write_revision,
        stores.source.delete_revision,
    ]


def test_replays_unmerged_segments_if_the_store_with_the_merged_segment_fails(stores: TwoStores) -> None:
    merged = RecordedLog(stores.main, stores.snapshot, stores.source.env.database, encoder=stores.source.env.encoder)
    merged.receive_changes(at=stores.source.written_at)
    merged.store(until=stores.snapshot.taken_at + timedelta(seconds=20))
    replay = stores.plan_replay()
    disconnect(stores.main)

    assert [change.revision for change in replay] == [stores.source.write_revision, stores.source.delete_revision]


def test_a_segment_in_an_unreachable_store_is_not_reported_as_damaged(stores: TwoStores) -> None:
    delete(stores.offsite, stores.segment_paths[1])
    replay = stores.plan_replay()
    disconnect(stores.main)

    with pytest.raises(StoreUnreachable) as raised:
        list(replay)

    assert f"--at-revision {stores.source.write_revision}" in raised.value.next_step


@pytest.mark.parametrize("fault", [corrupt, delete])
def test_a_drill_passes_and_records_the_damage_in_the_affected_store(stores: TwoStores, fault: Fault) -> None:
    fault(stores.main, stores.data_path)

    outcome = stores.drill(stores.archive)

    assert outcome.is_restorable
    assert failed_levels(stores.main) == [VerificationLevel.STORED]
    assert read_catalog(stores.offsite).snapshots[0].level is VerificationLevel.RESTORABLE


@pytest.mark.parametrize("fault", [disconnect, delete])
def test_a_drill_is_recorded_only_in_a_store_that_holds_the_snapshot(stores: TwoStores, fault: Fault) -> None:
    fault(stores.main, "snapshots/")
    main_keys = list(stores.main.store.keys)

    outcome = stores.drill(stores.archive)

    assert outcome.store_error is None
    assert read_catalog(stores.offsite).snapshots[0].drill == outcome.verification
    assert list(stores.main.store.keys) == main_keys


def test_a_drill_is_recorded_in_the_copy_if_the_main_store_is_read_only(stores: TwoStores) -> None:
    stores.main.store.fail("put", StoreDenied("access denied"))

    outcome = stores.drill(stores.archive)

    assert read_catalog(stores.offsite).snapshots[0].drill == outcome.verification


def test_a_drill_without_recording_does_not_record_damage(stores: TwoStores) -> None:
    corrupt(stores.main, stores.data_path)

    stores.drill(stores.archive, record=False)

    assert failed_levels(stores.main) == []


def test_a_drill_fails_if_every_copy_is_damaged(stores: TwoStores) -> None:
    corrupt(stores.main, stores.data_path)
    corrupt(stores.offsite, stores.data_path)

    outcome = stores.drill(stores.archive)

    assert outcome.verification.result is VerificationResult.FAILED
    assert failed_levels(stores.main) == failed_levels(stores.offsite) == [VerificationLevel.STORED]


def test_a_drill_has_no_result_if_the_only_good_copy_is_unreachable(stores: TwoStores) -> None:
    corrupt(stores.main, stores.data_path)
    disconnect(stores.offsite)

    with pytest.raises(StoreUnreachable):
        stores.drill(stores.archive)

    assert failed_levels(stores.main) == [VerificationLevel.STORED]


def test_a_drill_of_one_damaged_store_does_not_disqualify_the_other_copies(stores: TwoStores) -> None:
    corrupt(stores.offsite, stores.data_path)

    outcome = stores.drill(stores.offsite, has_other_stores=True)

    assert not outcome.is_restorable
    assert failed_levels(stores.offsite) == [VerificationLevel.STORED]
