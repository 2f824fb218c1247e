"""Copying with corrupted records, changed cluster IDs, archived objects and concurrent copiers."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid, StoreError
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.sync import sync_store
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.recovery.steps.registration import register_cluster_id
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.claim import claim_prefix
from etcd_dr.workflows.snapshots.index import update_index
from fakes.signers import SigningUser, make_signatures
from scenarios import memory_stores
from scenarios.copied_cluster import running_cluster
from scenarios.memory_stores import MemoryStore, forbid_overwrites

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main
offsite = memory_stores.offsite

NEW_ID = 0xABCDEF0123456789
MANIFEST_FIELDS = ["stored_digest", "plain_digest", "stored_size_bytes"]


@pytest.fixture
def unsigned(main: MemoryStore, offsite: MemoryStore) -> None:
    main.objects.signatures = offsite.objects.signatures = NO_SIGNATURES


def with_copy(main: MemoryStore, offsite: MemoryStore) -> Archive:
    return replace(main.archive, copies=(offsite.archive,))


def corrupt_manifest(store: MemoryStore, snapshot: Snapshot, field: str) -> None:
    """Change the last digit of a field, so that the manifest can still be parsed."""
    key = store.layout.manifest(snapshot.id)
    manifest = json.loads(store.objects.body(key))
    value = manifest[field]
    manifest[field] = value ^ 1 if isinstance(value, int) else f"{value[:-1]}{int(value[-1], 16) ^ 1:x}"
    store.objects.add_object(key, json.dumps(manifest).encode())


@pytest.mark.usefixtures("unsigned")
@pytest.mark.parametrize("field", MANIFEST_FIELDS)
def test_reads_prefer_the_intact_unsigned_manifest(main: MemoryStore, offsite: MemoryStore, field: str) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    corrupt_manifest(main, snapshot, field)

    combined = read_catalog(with_copy(main, offsite)).newest

    assert combined.manifest == snapshot.manifest
    assert combined.is_verified
    assert [location.store for location in combined.locations if location.damage] == ["main"]


@pytest.mark.parametrize("is_signed", [False, True])
@pytest.mark.parametrize("field", MANIFEST_FIELDS)
def test_manifest_that_failed_verification_is_repaired_and_the_failure_does_not_spread(
    main: MemoryStore, offsite: MemoryStore, field: str, is_signed: bool
) -> None:
    if not is_signed:
        main.objects.signatures = offsite.objects.signatures = NO_SIGNATURES
    snapshot = main.save()
    offsite.copy_from(main)
    corrupt_manifest(main, snapshot, field)
    assert main.verify(main.catalog.all_snapshots[0]).is_damaged

    main.copy_from(offsite)
    offsite.copy_from(main)

    for store in (offsite, main):
        assert store.catalog.newest.manifest == snapshot.manifest
        assert store.catalog.newest.is_verified


@pytest.mark.usefixtures("unsigned")
@pytest.mark.parametrize("field", MANIFEST_FIELDS)
def test_corrupted_manifest_does_not_replace_the_manifest_of_damaged_data(
    main: MemoryStore, offsite: MemoryStore, field: str
) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    corrupt_manifest(offsite, snapshot, field)
    main.corrupt(snapshot)
    main.verify(snapshot)

    main.repair_from(offsite, snapshot)

    assert main.catalog.all_snapshots[0].manifest == snapshot.manifest


def test_untrusted_manifest_is_not_used_for_a_repair(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    corrupt_manifest(offsite, snapshot, "plain_digest")
    main.objects.flip_bit(main.layout.manifest(snapshot.id), offset=0)
    before = main.contents

    outcome = main.repair_from(offsite, snapshot)

    assert outcome.problems
    assert main.contents == before


@pytest.mark.usefixtures("unsigned")
def test_repaired_manifest_supersedes_the_cache_and_the_index(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot, *_ = [main.save() for _ in range(25)]
    offsite.copy_from(main)
    corrupt_manifest(main, snapshot, "stored_digest")
    long_lived = main.archive
    update_index(long_lived)
    assert read_catalog(long_lived).snapshots[0].manifest != snapshot.manifest

    main.repair_from(offsite, snapshot)

    assert read_catalog(long_lived).snapshots[0].manifest == snapshot.manifest
    assert main.catalog.snapshots[0].manifest == snapshot.manifest


@pytest.mark.usefixtures("unsigned")
def test_snapshot_without_embedded_results_is_copied_and_gets_lost_results_back(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    snapshot = main.save()
    main.archive.write(main.layout.manifest(snapshot.id), snapshot.manifest.replace(verifications_at_commit={}))
    offsite.copy_from(main)
    assert offsite.catalog.newest.is_verified
    for entry in list(offsite.objects.list(offsite.layout.verifications(snapshot.id))):
        offsite.objects.lose(entry.key)

    offsite.copy_from(main)

    assert offsite.catalog.newest.is_verified


def test_unreadable_pin_does_not_replace_a_valid_pin(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    main.pin(snapshot)
    offsite.copy_from(main)
    offsite.objects.flip_bit(offsite.layout.pin(snapshot.id), offset=0)

    main.copy_from(offsite)

    assert main.catalog.newest.pin.by == "alice"


def test_data_that_another_copier_has_just_repaired_is_not_deleted(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    offsite.corrupt(snapshot)
    other_outcomes = []

    def run_other_copier(_operation, _key):
        main.objects.faults.on_chunk = None
        other_outcomes.append(offsite.repair_from(main, snapshot))
        offsite.objects.deleted.clear()

    main.objects.faults.on_chunk = run_other_copier
    outcome = offsite.repair_from(main, snapshot)

    assert len(other_outcomes) == 1
    assert not other_outcomes[0].problems
    assert not offsite.objects.deleted
    assert not outcome.problems


def test_second_copier_can_run_between_any_two_requests_of_the_first(
    main: MemoryStore, make_store: Callable[[str], MemoryStore], monkeypatch: pytest.MonkeyPatch
) -> None:
    # A slow request would start parallel reads, which make the order of the requests unpredictable.
    monkeypatch.setattr("etcd_dr.workflows.archive._SLOW_REQUEST_SECONDS", float("inf"))
    snapshot = main.save()
    main.pin(snapshot)
    reference = make_store("reference")
    reference.copy_from(main)

    def copy_with_overlap(store, request_number):
        begin = store.objects._begin

        def begin_after_other_copier(*request):
            if len(store.objects.calls) == request_number:
                monkeypatch.setattr(store.objects, "_begin", begin)
                store.copy_from(main)
            begin(*request)

        monkeypatch.setattr(store.objects, "_begin", begin_after_other_copier)
        outcome = store.copy_from(main)
        assert store.objects._begin == begin, "the other copier did not run"
        return outcome

    for request_number in range(len(reference.objects.calls)):
        store = make_store("offsite")
        assert not copy_with_overlap(store, request_number).problems
        assert not store.objects.deleted
        assert store.contents == main.contents


def test_archived_data_is_not_marked_as_damaged_and_does_not_affect_other_snapshots(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    archived, _skipped, newest = [main.save() for _ in range(3)]
    main.pin(archived)
    main.objects.fail_prefix(main.layout.data(archived.id), StoreError("the object is in the archive tier"))

    outcome = offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))

    assert [problem.item for problem in outcome.problems] == [str(archived.id)]
    assert all(snapshot.is_verified for snapshot in main.catalog.snapshots)
    assert offsite.ids == [newest.id]
    assert not offsite.catalog.vanished


def test_first_copy_of_several_weeks_covers_the_recovery_window_and_leaves_nothing_to_prune(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    changes = ChangeLogSection(enabled=True, retention="7d")
    period = timedelta(days=2).total_seconds()
    base = main.save()
    for number in range(12):
        main.env.clock.advance(period - 60)
        main.save()
        main.record(base, since_seconds=number * period, until_seconds=(number + 1) * period)

    sync_store([main.archive], CopyDestination(offsite.archive, RetentionPolicy(keep_last=1), changes))
    offsite.objects.deleted.clear()
    offsite.prune(changes, keep_last=1)

    (window,) = read_change_log(offsite.archive).recovery_windows(offsite.catalog.snapshots)
    assert window.until - window.since >= changes.retention
    assert not offsite.objects.deleted
    assert not offsite.catalog.vanished


def test_corrupted_marker_is_repaired(main: MemoryStore, offsite: MemoryStore) -> None:
    main.save()
    offsite.copy_from(main)
    offsite.objects.flip_bit(offsite.layout.marker, offset=0)
    main.save()

    outcome = offsite.copy_from(main)

    assert outcome.repaired == ["cluster.json"]
    assert offsite.contents == main.contents


def test_corrupted_marker_is_kept_if_the_stores_share_no_snapshot(main: MemoryStore, offsite: MemoryStore) -> None:
    main.save()
    offsite.save()
    offsite.objects.flip_bit(offsite.layout.marker, offset=0)

    with pytest.raises(ManifestInvalid):
        offsite.copy_from(main)


@pytest.mark.parametrize("has_signing_key", [True, False])
@pytest.mark.parametrize("unreachable", ["main", "offsite"])
@pytest.mark.parametrize("is_immutable", [False, True])
def test_store_that_missed_a_recovery_learns_the_new_cluster_id(
    main: MemoryStore,
    offsite: MemoryStore,
    signer: SigningUser,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    has_signing_key: bool,
    unreachable: str,
    is_immutable: bool,
) -> None:
    main.save()
    offsite.copy_from(main)
    late, reachable = (main, offsite) if unreachable == "main" else (offsite, main)
    if is_immutable:
        forbid_overwrites(offsite, monkeypatch)
    with monkeypatch.context() as recovery:
        recovery.setattr(late.objects.faults, "is_unreachable", True)
        if not has_signing_key:
            recovery.setattr(reachable.objects, "signatures", make_signatures(tmp_path, trusting=[signer]))
        register_cluster_id(with_copy(main, offsite), NEW_ID, by="alice")
    claim_prefix(reachable.archive, etcd_cluster_id=NEW_ID, claimed_by="the next snapshot")

    late.copy_from(reachable)

    assert read_combined_marker(late.archive).etcd_cluster_ids[-1] == f"{NEW_ID:x}"


def test_replaced_main_store_is_refilled_from_an_immutable_copy_after_a_recovery(
    main: MemoryStore, offsite: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = offsite.save()
    forbid_overwrites(offsite, monkeypatch)
    register_cluster_id(offsite.archive, NEW_ID, by="alice")
    claim_prefix(main.archive, etcd_cluster_id=NEW_ID, claimed_by="the next snapshot")

    listed = read_catalog(with_copy(main, offsite))
    main.copy_from(offsite)

    assert listed.newest.id == snapshot.id
    assert main.ids == [snapshot.id]
    assert read_combined_marker(main.archive).etcd_cluster_ids == (snapshot.summary.cluster_id, f"{NEW_ID:x}")


def test_cluster_ids_stay_in_order_if_a_store_lacks_the_first_id(main: MemoryStore, offsite: MemoryStore) -> None:
    for store, cluster_ids in ((offsite, (1, 2)), (main, (2, 3))):
        for cluster_id in cluster_ids:
            register_cluster_id(store.archive, cluster_id, by="alice")

    marker = read_combined_marker(with_copy(main, offsite))

    assert [int(cluster_id, 16) for cluster_id in marker.etcd_cluster_ids] == [1, 2, 3]


@pytest.mark.parametrize("name", ["cluster.json", "manifest.json"])
def test_verify_reports_and_repairs_a_corrupted_record(tmp_path: Path, name: str) -> None:
    with running_cluster(tmp_path) as cluster:
        cluster.save()
        (path,) = (tmp_path / "main").rglob(name)
        original = path.read_bytes()
        change = {"cluster": "prod2"} if name == "cluster.json" else {"plain_digest": "sha256:" + "0" * 64}
        path.write_text(json.dumps(json.loads(original) | change))

        verified = cluster.snapshot("verify", "--identity", cluster.identity_file)
        repaired = cluster.snapshot("verify", "--identity", cluster.identity_file, "--repair")

    assert verified.status == 1
    assert repaired.status == 0
    assert path.read_bytes() == original


def test_error_includes_the_hint_of_each_failed_store(main: MemoryStore, offsite: MemoryStore) -> None:
    main.objects.fail_prefix("", StoreError("no bucket", next_step="Create the bucket."))
    offsite.objects.fail_prefix("", StoreError("no key", next_step="Specify the key."))

    with pytest.raises(StoreError) as raised:
        read_catalog(with_copy(main, offsite))

    assert "Store main: Create the bucket." in raised.value.next_step
    assert "Store offsite: Specify the key." in raised.value.next_step
