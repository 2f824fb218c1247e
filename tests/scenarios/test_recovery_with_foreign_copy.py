"""Recoveries with a copy that belongs to another Kubernetes cluster with the same etcd cluster ID."""

from collections.abc import Callable
from threading import Event

import pytest

from builders.recovery import OTHER_LOCK, RecoveryHarness
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.errors import RecoveryLocked, StoreUnreachable
from etcd_dr.workflows.journal.lock import acquire_lock, read_lock
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.snapshots.catalog import read_catalog


@pytest.fixture
def recovery(recovery: RecoveryHarness) -> RecoveryHarness:
    recovery.add_offsite_store()
    recovery.plan = recovery.restore_plan()
    return recovery


def make_copy_foreign(recovery: RecoveryHarness) -> None:
    for key in list(recovery.offsite_store.keys):
        if "/snapshots/" in key:
            recovery.offsite_store.lose(key)
    own = recovery.snapshot.manifest
    other = own.replace(id=own.id[:-4] + "ffff")
    recovery.offsite_store.add_object(
        recovery.offsite_archive.layout.data(other.snapshot_id),
        recovery.store.body(recovery.main_archive.layout.data(own.snapshot_id)),
    )
    for store, manifest in ((recovery.main_archive, own), (recovery.offsite_archive, other)):
        expects = manifest.expects.replace(content=ClusterFingerprint(namespaces=(store.name,)))
        store.write(store.layout.manifest(manifest.snapshot_id), manifest.replace(expects=expects))
    assert read_catalog(recovery.combined_archive).stores[1].failure.code == "etcd.foreign_cluster"
    recovery.offsite_store.calls.clear()


def writes_to_copy(recovery: RecoveryHarness) -> list[str]:
    return [key for operation, key in recovery.offsite_store.calls if operation in ("put", "begin_upload", "delete")]


@pytest.mark.parametrize("has_read_catalog", [True, False])
def test_recovery_does_not_write_to_the_foreign_copy(recovery: RecoveryHarness, has_read_catalog: bool) -> None:
    make_copy_foreign(recovery)
    ports = recovery.recovery_ports()
    if has_read_catalog:
        read_catalog(ports.shared_archive)

    outcome = recovery.run(ports=ports)

    assert outcome.state is RecoveryState.FINISHED
    assert writes_to_copy(recovery) == []
    assert not any("snapshot copy" in warning for warning in outcome.warnings)


@pytest.mark.parametrize("finish", [RecoveryHarness.take_over, RecoveryHarness.abort])
def test_later_run_does_not_write_to_the_foreign_copy(
    recovery: RecoveryHarness, finish: Callable[[RecoveryHarness], RecoveryOutcome]
) -> None:
    make_copy_foreign(recovery)
    recovery.run_until_node_fails("place_data")

    assert finish(recovery).state.is_terminal
    assert writes_to_copy(recovery) == []


def test_journal_that_was_started_in_the_copy_is_completed(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("place_data")
    make_copy_foreign(recovery)

    recovery.take_over()

    assert recovery.journal_length(recovery.offsite_archive) == recovery.journal_length(recovery.main_archive)
    assert read_lock(recovery.offsite_archive) is None


def test_lock_in_the_foreign_copy_is_respected(recovery: RecoveryHarness) -> None:
    make_copy_foreign(recovery)
    acquire_lock(recovery.offsite_archive, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        recovery.run()


@pytest.mark.parametrize("hangs", [False, True])
def test_copy_is_used_if_its_owner_cannot_be_determined(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    finished = Event()
    list_folders = recovery.offsite_store.list_folders

    def fail_for_snapshots(prefix):
        if prefix != recovery.offsite_archive.layout.snapshots:
            return list_folders(prefix)
        if hangs:
            finished.wait()
        raise StoreUnreachable("timed out")

    monkeypatch.setattr(recovery.offsite_store, "list_folders", fail_for_snapshots)

    try:
        outcome = recovery.run()
    finally:
        finished.set()

    assert outcome.warnings == ()
    assert recovery.journal_length(recovery.offsite_archive) == recovery.journal_length(recovery.main_archive)
