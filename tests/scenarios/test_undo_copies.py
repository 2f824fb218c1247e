"""Copying and retention of undo records."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.errors import SnapshotDamaged, StoreUnreachable
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.sync import StoreSync, sync_store
from etcd_dr.workflows.snapshots.retention import apply_retention
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from etcd_dr.workflows.undo_folders import list_undo_folders
from scenarios import memory_stores
from scenarios.copied_cluster import running_cluster
from scenarios.memory_stores import MemoryStore
from scenarios.undo_runs import save_undo_run

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main
offsite = memory_stores.offsite

DAY_SECONDS = 86400
OBJECT_NAMES = ("data", "record.json", "finished.json")


@pytest.fixture
def run_id(main: MemoryStore) -> str:
    """A run between the main store's first two snapshots."""
    main.save()
    undo_id = save_undo_run(main.env, main.archive)
    main.save()
    return undo_id


def copy(source: MemoryStore, destination: MemoryStore, *, dry_run: bool = False) -> StoreSync:
    target = CopyDestination(destination.archive, requires_trust=destination.name == "main")
    return sync_store([source.archive], target, dry_run=dry_run)


def run_ids(store: MemoryStore) -> list[str]:
    return sorted(list_undo_folders(store.archive))


@pytest.mark.usefixtures("run_id")
def test_dry_run_counts_the_records_and_copies_nothing(main: MemoryStore, offsite: MemoryStore) -> None:
    assert copy(main, offsite, dry_run=True).outcome.records == 2
    assert offsite.contents == {}


@pytest.mark.parametrize("name", OBJECT_NAMES)
def test_truncated_object_is_replaced(main: MemoryStore, offsite: MemoryStore, run_id: str, name: str) -> None:
    copy(main, offsite)
    expected = main.contents
    offsite.objects.truncate(f"{offsite.layout.undo}{run_id}/{name}", size_bytes=5)

    assert copy(offsite, main).first_error is None
    assert copy(main, offsite).first_error is None

    assert offsite.contents == main.contents == expected


def test_damaged_data_is_reported_and_not_copied(main: MemoryStore, offsite: MemoryStore, run_id: str) -> None:
    main.objects.flip_bit(main.layout.undo_data(run_id), offset=-1)

    sync = copy(main, offsite)

    assert [problem.item for problem in sync.problems] == [f"undo/{run_id}/"]
    assert run_ids(offsite) == []


def test_interrupted_copy_is_invisible_until_it_is_resumed(
    main: MemoryStore, offsite: MemoryStore, run_id: str
) -> None:
    offsite.objects.fail_key("finished.json", StoreUnreachable("connection reset"))
    copy(main, offsite)
    assert offsite.layout.undo_record(run_id) not in offsite.objects.keys

    copy(main, offsite)

    assert offsite.contents == main.contents


def test_untrusted_record_does_not_enter_the_main_store(main: MemoryStore, offsite: MemoryStore, run_id: str) -> None:
    copy(main, offsite)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        save_undo_run(offsite.env, offsite.archive)

    copy(offsite, main)

    assert run_ids(main) == [run_id]


@pytest.mark.parametrize(
    ("days", "keep_last", "is_kept"),
    [
        pytest.param(8, 1, False, id="expired"),
        pytest.param(6, 1, True, id="younger than a week"),
        pytest.param(8, 5, True, id="no later snapshot was deleted"),
        pytest.param(800, 0, True, id="no policy"),
    ],
)
def test_record_follows_the_snapshots(main: MemoryStore, run_id: str, days: int, keep_last: int, is_kept: bool) -> None:
    main.save_after(days=days)
    main.env.clock.advance(100 * DAY_SECONDS)  # The current time must not matter.

    main.prune(keep_last=keep_last)

    assert (run_id in run_ids(main)) is is_kept


def prune_while_the_newest_snapshot_is_lost(store: MemoryStore) -> None:
    catalog = store.catalog
    store.objects.truncate(store.layout.data(catalog.newest.id), size_bytes=5)
    apply_retention(store.archive, catalog, policy=RetentionPolicy(keep_last=3))


def test_lost_newest_snapshot_keeps_the_record_even_if_no_snapshot_has_expired(main: MemoryStore, run_id: str) -> None:
    main.save_after(days=6)
    main.prune(keep_last=1)
    main.save_after(days=2)

    with pytest.raises(SnapshotDamaged):
        prune_while_the_newest_snapshot_is_lost(main)

    assert run_ids(main) == [run_id]


def test_lost_newest_snapshot_is_no_error_if_nothing_has_expired(main: MemoryStore, run_id: str) -> None:
    prune_while_the_newest_snapshot_is_lost(main)

    assert run_ids(main) == [run_id]


def test_pinned_earlier_snapshot_keeps_the_record(main: MemoryStore, run_id: str) -> None:
    main.pin(main.catalog.snapshots[0])
    main.save_after(days=8)

    main.prune(keep_last=1)

    assert run_ids(main) == [run_id]


def test_pruned_record_is_not_copied_back_without_a_policy(
    main: MemoryStore, offsite: MemoryStore, run_id: str
) -> None:
    main.save_after(days=8)
    copy(main, offsite)
    main.prune(keep_last=1)

    sync = copy(offsite, main)

    assert sync.first_error is None
    assert (run_ids(main), run_ids(offsite)) == ([], [run_id])


@pytest.mark.parametrize("is_readable", [True, False])
def test_job_is_kept_until_its_last_run_expires(main: MemoryStore, run_id: str, is_readable: bool) -> None:
    main.env.clock.advance(DAY_SECONDS / 2)
    resumed_id = save_undo_run(main.env, main.archive, resumes=run_id)
    if not is_readable:
        main.objects.truncate(main.layout.undo_record(resumed_id), size_bytes=5)
    main.save_after(days=6.75)

    main.prune(keep_last=1)

    assert run_ids(main) == [run_id, resumed_id]


def test_locked_run_keeps_the_entire_job(main: MemoryStore, run_id: str) -> None:
    resumed_id = save_undo_run(main.env, main.archive, resumes=run_id)
    main.save()
    main.save_after(days=8)
    main.objects.lock(main.layout.undo_outcome(resumed_id), until=main.env.clock.now() + timedelta(days=1))

    main.prune(keep_last=1)
    assert run_ids(main) == [run_id, resumed_id]
    main.env.clock.advance(2 * DAY_SECONDS)
    main.prune()
    assert run_ids(main) == [run_id, resumed_id]
    main.prune(keep_last=1)
    assert run_ids(main) == []


def test_run_under_a_legal_hold_stays_complete(main: MemoryStore, run_id: str) -> None:
    main.save_after(days=8)
    main.objects.lock(main.layout.undo_data(run_id), legal_hold=True)

    main.prune(keep_last=1)

    assert set(list_undo_folders(main.archive)[run_id].sizes) == set(OBJECT_NAMES)


def test_remains_of_an_interrupted_run_are_deleted(main: MemoryStore, run_id: str) -> None:
    main.objects.lose(main.layout.undo_record(run_id))
    main.objects.add_unfinished_upload(main.layout.undo_data(run_id), started_at=main.env.clock.now())
    main.save_after(days=8)

    main.prune(keep_last=1)
    sweep_uploads(main.archive, grace=timedelta(days=1))

    assert run_ids(main) == list(main.objects.unfinished_uploads("")) == []


def test_prune_previews_the_records_that_it_deletes(tmp_path: Path) -> None:
    old_id = "20200101T000000Z-000000000001"
    with running_cluster(tmp_path) as cluster:
        cluster.save()
        cluster.save()
        data = tmp_path / "main/v1/prod/undo" / old_id / "data"
        data.parent.mkdir(parents=True)
        data.write_bytes(b"old")

        preview = cluster.snapshot("prune", "--keep-last", 1, "--dry-run")
        assert f"undo record {old_id}" in preview.out
        assert data.exists()
        result = cluster.snapshot("prune", "--keep-last", 1, "--yes", "-o", "json")

    assert result.document["undo_records"] == [{"id": old_id, "size_bytes": 3}]
    assert not data.exists()
