"""Recoveries with a copy that belongs to another Kubernetes cluster with the same etcd cluster ID."""

from threading import Event

import pytest

from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.recovery.journal import RecoveryState
from etcd_dr.errors import RecoveryLocked, StoreUnreachable
from etcd_dr.workflows.journal.lock import acquire_lock, read_lock
from etcd_dr.workflows.snapshots.catalog import read_catalog
from scenarios.test_recovery_with_copies import OTHER_LOCK, LostCluster


@pytest.fixture
def cluster(tmp_path):
    return LostCluster(tmp_path)


def make_copy_foreign(cluster):
    for key in list(cluster.offsite_store.keys):
        if "/snapshots/" in key:
            cluster.offsite_store.lose(key)
    own = cluster.snapshot.manifest
    other = own.replace(id=own.id[:-4] + "ffff")
    cluster.offsite_store.plant(
        cluster.offsite.layout.data(other.snapshot_id), cluster.store.body(cluster.main.layout.data(own.snapshot_id))
    )
    for store, manifest in ((cluster.main, own), (cluster.offsite, other)):
        expects = manifest.expects.replace(content=ClusterFingerprint(namespaces=(store.name,)))
        store.write(store.layout.manifest(manifest.snapshot_id), manifest.replace(expects=expects))
    assert read_catalog(cluster.both).stores[1].failure.code == "etcd.foreign_cluster"
    cluster.offsite_store.calls.clear()


def writes_to_copy(cluster):
    return [key for operation, key in cluster.offsite_store.calls if operation in ("put", "begin_upload", "delete")]


@pytest.mark.parametrize("has_read_catalog", [True, False])
def test_recovery_does_not_write_to_the_foreign_copy(cluster, has_read_catalog):
    make_copy_foreign(cluster)
    ports = cluster.recovery_ports()
    if has_read_catalog:
        read_catalog(ports.shared_archive)

    outcome = cluster.run(ports=ports)

    assert outcome.state is RecoveryState.FINISHED
    assert writes_to_copy(cluster) == []
    assert not any("snapshot copy" in warning for warning in outcome.warnings)


@pytest.mark.parametrize("finish", [LostCluster.take_over, LostCluster.abort])
def test_later_run_does_not_write_to_the_foreign_copy(cluster, finish):
    make_copy_foreign(cluster)
    cluster.stop_at("place_data")

    assert finish(cluster).state.is_terminal
    assert writes_to_copy(cluster) == []


def test_journal_that_was_started_in_the_copy_is_completed(cluster):
    cluster.stop_at("place_data")
    make_copy_foreign(cluster)

    cluster.take_over()

    assert cluster.journal_length(cluster.offsite) == cluster.journal_length(cluster.main)
    assert read_lock(cluster.offsite) is None


def test_lock_in_the_foreign_copy_is_respected(cluster):
    make_copy_foreign(cluster)
    acquire_lock(cluster.offsite, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        cluster.run()


@pytest.mark.parametrize("hangs", [False, True])
def test_copy_is_used_if_its_owner_cannot_be_determined(cluster, monkeypatch, hangs):
    finished = Event()
    list_folders = cluster.offsite_store.list_folders

    def fail_for_snapshots(prefix):
        if prefix != cluster.offsite.layout.snapshots:
            return list_folders(prefix)
        if hangs:
            finished.wait()
        raise StoreUnreachable("timed out")

    monkeypatch.setattr(cluster.offsite_store, "list_folders", fail_for_snapshots)

    try:
        outcome = cluster.run()
    finally:
        finished.set()

    assert outcome.warnings == ()
    assert cluster.journal_length(cluster.offsite) == cluster.journal_length(cluster.main)
