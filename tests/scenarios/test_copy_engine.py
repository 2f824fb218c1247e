"""Copying snapshots and the change log between two in-memory stores, and repairing one store from the other."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from itertools import count
from pathlib import Path

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource
from etcd_dr.config.cluster import ChangeLogSection, ControlPlaneFilesSection
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ForeignCluster, ObjectLocked, SnapshotDamaged, StoreDenied, StoreUnreachable
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.copies.chain import copy_removal_history
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.recoveries import copy_recoveries
from etcd_dr.workflows.copies.repair import repair_changes
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.journal.lock import acquire_lock
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.claim import claim_prefix
from etcd_dr.workflows.snapshots.commit import record_verifications
from etcd_dr.workflows.snapshots.removal import list_removal_records, unpin_snapshot
from fakes.object_store import FakeObjectStore
from scenarios import memory_stores
from scenarios.memory_stores import MemoryStore

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main
offsite = memory_stores.offsite


def test_copy_is_identical_and_needs_no_keys(main: MemoryStore, offsite: MemoryStore) -> None:
    main.pin(main.save())
    main.save()
    main.objects.signatures = offsite.objects.signatures = NO_SIGNATURES

    outcome = offsite.copy_from(main)

    assert offsite.contents == main.contents
    assert outcome.copied == [str(snapshot_id) for snapshot_id in reversed(main.ids)]
    assert not outcome.problems


def test_stores_that_are_up_to_date_are_not_written_to_and_no_data_is_read(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    main.pin(main.save())
    main.save()
    offsite.copy_from(main)
    main.objects.calls.clear()
    offsite.objects.calls.clear()

    offsite.copy_from(main)
    main.copy_from(offsite)

    assert {operation for operation, _ in main.objects.calls + offsite.objects.calls} <= {"get", "list", "list_folders"}


def test_dry_run_writes_nothing(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()

    outcome = offsite.copy_from(main, dry_run=True)

    assert outcome.copied == [str(snapshot.id)]
    assert outcome.size_bytes == snapshot.stored_bytes
    assert not offsite.contents


class Killed(BaseException):
    pass


def kill_after(objects: FakeObjectStore, requests: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every request after the first `requests` fail, so that the copy cannot clean up either."""
    numbers = count()

    def check(operation, key):
        if next(numbers) >= requests:
            raise Killed

    monkeypatch.setattr(objects, "_raise_injected_fault", check)


def test_kill_at_any_request_leaves_no_partial_snapshot_and_the_next_run_completes(
    main: MemoryStore, make_store: Callable[[str], MemoryStore]
) -> None:
    pinned = main.save()
    main.pin(pinned)
    main.save()

    for requests in count():
        offsite = make_store("offsite")
        try:
            with pytest.MonkeyPatch.context() as monkeypatch:
                kill_after(offsite.objects, requests, monkeypatch)
                offsite.copy_from(main)
            break
        except Killed:
            pass

        for snapshot_id in offsite.ids:
            expected = {path: body for path, body in main.contents.items() if f"/{snapshot_id}/" in path}
            assert expected.items() <= offsite.contents.items()
        offsite.copy_from(main)
        assert offsite.contents == main.contents
    assert requests > 50


def test_resumed_copy_does_not_upload_complete_data_again(main: MemoryStore, offsite: MemoryStore) -> None:
    main.save()
    offsite.objects.fail_key("manifest.json", StoreUnreachable("connection reset"))
    with pytest.raises(StoreUnreachable):
        offsite.copy_from(main)

    outcome = offsite.copy_from(main)

    assert len(outcome.copied) == 1
    assert outcome.size_bytes == 0


def test_snapshot_that_fails_the_read_back_is_not_committed(
    main: MemoryStore, offsite: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = main.save()
    commit = offsite.objects._place_upload

    def commit_and_corrupt(upload):
        entry = commit(upload)
        offsite.corrupt(snapshot)
        return entry

    with monkeypatch.context() as patch:
        patch.setattr(offsite.objects, "_place_upload", commit_and_corrupt)
        outcome = offsite.copy_from(main)

    assert [problem.item for problem in outcome.problems] == [str(snapshot.id)]
    assert not offsite.ids
    offsite.copy_from(main)
    assert offsite.contents == main.contents


def test_damaged_data_is_not_copied_and_is_marked_in_the_source(main: MemoryStore, offsite: MemoryStore) -> None:
    good = main.save()
    damaged = main.save()
    main.corrupt(damaged)

    outcome = offsite.copy_from(main)

    assert offsite.ids == [good.id]
    assert not offsite.catalog.uncommitted
    assert [(problem.item, type(problem.error)) for problem in outcome.problems] == [(str(damaged.id), SnapshotDamaged)]
    assert main.catalog.newest.is_damaged


def assert_third_store_gets_a_complete_copy(main: MemoryStore, offsite: MemoryStore, third: MemoryStore) -> None:
    outcome = third.copy_from(main, offsite)

    assert third.contents == offsite.contents
    assert not outcome.problems


def test_another_source_is_used_if_the_first_has_corrupted_data(
    main: MemoryStore, offsite: MemoryStore, make_store: Callable[[str], MemoryStore]
) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)

    assert_third_store_gets_a_complete_copy(main, offsite, make_store("third"))


def test_another_source_is_used_if_the_connection_to_the_first_breaks(
    main: MemoryStore, offsite: MemoryStore, make_store: Callable[[str], MemoryStore]
) -> None:
    main.save()
    offsite.copy_from(main)
    main.objects.faults.read_breaks_after_bytes = 200

    assert_third_store_gets_a_complete_copy(main, offsite, make_store("third"))


def test_another_source_is_used_if_the_first_is_unreachable(
    main: MemoryStore, offsite: MemoryStore, make_store: Callable[[str], MemoryStore]
) -> None:
    main.save()
    offsite.copy_from(main)
    main.objects.faults.is_unreachable = True

    assert_third_store_gets_a_complete_copy(main, offsite, make_store("third"))


def test_deletions_do_not_propagate_in_either_direction(main: MemoryStore, offsite: MemoryStore) -> None:
    old = main.save()
    new = main.save()
    offsite.copy_from(main)
    main.prune(keep_last=1)

    outcome = main.copy_from(offsite)
    offsite.copy_from(main)

    assert outcome.expired == [str(old.id)]
    assert main.ids == [new.id]
    assert offsite.ids == [old.id, new.id]
    assert not list_removal_records(offsite.archive)


def test_deleted_snapshot_is_copied_again_on_request(main: MemoryStore, offsite: MemoryStore) -> None:
    old = main.save()
    main.save()
    offsite.copy_from(main)
    main.prune(keep_last=1)

    main.copy_from(offsite, only=[str(old.id)])

    assert main.contents == offsite.contents


def test_snapshots_that_retention_would_delete_are_skipped_and_not_reported_as_vanished(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    snapshots = [main.save() for _ in range(5)]
    main.pin(snapshots[1])

    outcome = offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))

    assert offsite.ids == [snapshots[1].id, snapshots[4].id]
    assert len(outcome.expired) == 3
    assert not offsite.catalog.vanished


def test_older_snapshot_takes_the_place_of_one_that_turns_out_to_be_damaged(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    good = main.save()
    main.corrupt(main.save())

    offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))
    offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))

    assert offsite.ids == [good.id]


def test_snapshot_pruned_before_it_was_copied_is_not_reported_as_vanished(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    for _ in range(3):
        main.save()
    main.prune(keep_last=1)

    offsite.copy_from(main)

    assert not offsite.catalog.vanished
    copy_removal_history([main.archive], CopyDestination(offsite.archive))
    assert offsite.contents == main.contents


def test_removal_record_of_another_store_does_not_hide_a_loss(main: MemoryStore, offsite: MemoryStore) -> None:
    lost = main.save()
    offsite.copy_from(main)
    offsite.objects.lose(offsite.layout.manifest(lost.id))
    main.save()
    main.prune(keep_last=1)

    offsite.copy_from(main)
    copy_removal_history([main.archive], CopyDestination(offsite.archive))

    assert offsite.catalog.lost_ids == {str(lost.id)}


def test_backlog_can_be_interrupted_after_the_newest_snapshot(main: MemoryStore, offsite: MemoryStore) -> None:
    old = main.save()
    new = main.save()

    outcome = offsite.copy_from(main, should_stop=lambda: True)

    assert outcome.copied == [str(new.id)]
    assert outcome.pending == [str(old.id)]


def test_snapshot_pruned_while_it_waits_in_a_backlog_is_not_reported_as_vanished(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    main.save()
    main.save()
    destination = CopyDestination(offsite.archive)
    copy_snapshots([main.archive], destination, should_stop=lambda: True)
    main.prune(keep_last=1)

    copy_snapshots([main.archive], destination)

    assert offsite.contents == main.contents


def test_only_trusted_snapshots_are_copied_back(main: MemoryStore, offsite: MemoryStore) -> None:
    first = main.save()
    offsite.copy_from(main)
    during_outage = offsite.save()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        offsite.save()

    main.copy_from(offsite, requires_trust=True)

    assert main.ids == [first.id, during_outage.id]


def test_pin_in_any_store_is_copied(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    offsite.pin(snapshot)

    main.copy_from(offsite)

    assert main.catalog.newest.pin.by == "alice"


def test_pin_that_is_removed_during_the_copy_does_not_survive(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    main.pin(snapshot)
    offsite.objects.faults.on_chunk = lambda *_: unpin_snapshot(main.archive, snapshot.id)

    offsite.copy_from(main)

    assert not offsite.catalog.newest.is_pinned


def test_damage_in_one_store_does_not_mark_the_other(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)
    main.verify(snapshot)

    offsite.copy_from(main)

    assert offsite.catalog.newest.is_verified


@pytest.mark.parametrize(("finding", "is_damaged"), [("drill.hash: differs", True), ("drill.stored: missing", False)])
def test_failed_drill_is_copied_only_if_it_describes_the_content(
    main: MemoryStore, offsite: MemoryStore, finding: str, is_damaged: bool
) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    failure = snapshot.verifications[0].replace(
        level=VerificationLevel.RESTORABLE, result=VerificationResult.FAILED, findings=(finding,)
    )
    record_verifications(main.archive, snapshot.id, [failure])

    offsite.copy_from(main)

    assert offsite.catalog.newest.is_damaged is is_damaged


@pytest.mark.parametrize("name", ["/data", "/manifest.json", "/proofs/stored-", "/proofs/intact-"])
def test_copy_restores_a_missing_object(main: MemoryStore, offsite: MemoryStore, name: str) -> None:
    main.save()
    offsite.copy_from(main)
    (key,) = (key for key in offsite.objects.keys if name in key)
    offsite.objects.lose(key)

    offsite.copy_from(main)

    assert offsite.contents == main.contents


@pytest.mark.parametrize(
    ("name", "near"),
    [("/data", b""), ("/manifest.json", b"{"), ("/manifest.json", b"on-demand"), ("/proofs/intact-", b"{")],
)
def test_repair_replaces_a_corrupted_object(main: MemoryStore, offsite: MemoryStore, name: str, near: bytes) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    (key,) = (key for key in offsite.objects.keys if name in key)
    offsite.objects.flip_bit(key, offset=offsite.objects.body(key).index(near))

    outcome = offsite.repair_from(main, snapshot)

    assert outcome.repaired == [key.removeprefix(offsite.layout.root)]
    assert offsite.contents == main.contents


def test_repaired_snapshot_counts_as_verified_again(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)
    assert main.verify(snapshot).is_damaged

    main.copy_from(offsite)

    assert main.catalog.newest.is_verified
    assert not main.verify(snapshot).is_damaged


def test_damaged_data_is_kept_if_the_other_copy_is_damaged_too(main: MemoryStore, offsite: MemoryStore) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)
    offsite.corrupt(snapshot)

    outcome = main.repair_from(offsite, snapshot)

    assert outcome.problems
    assert not main.objects.deleted


def test_locked_damage_stays_visible_after_the_other_store_passes_verification(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    snapshot = main.save()
    offsite.copy_from(main)
    offsite.corrupt(snapshot)
    offsite.objects.lock(offsite.layout.data(snapshot.id), until=snapshot.taken_at + timedelta(days=30))
    offsite.verify(snapshot)
    main.verify(snapshot)

    outcome = offsite.copy_from(main)

    assert [type(problem.error) for problem in outcome.problems] == [ObjectLocked]
    assert offsite.catalog.newest.is_damaged


def test_append_only_store_with_damage_still_receives_new_snapshots(main: MemoryStore, offsite: MemoryStore) -> None:
    old = main.save()
    offsite.copy_from(main)
    offsite.objects.truncate(offsite.layout.data(old.id), size_bytes=10)
    offsite.objects.fail_deletion(offsite.layout.data(old.id), StoreDenied("access denied"))
    new = main.save()

    outcome = offsite.copy_from(main)

    assert outcome.copied == [str(new.id)]
    assert len(outcome.problems) == 1


def test_store_of_another_cluster_is_rejected(main: MemoryStore, offsite: MemoryStore) -> None:
    main.save()
    claim_prefix(offsite.archive, etcd_cluster_id=0xBAD, claimed_by="staging")

    with pytest.raises(ForeignCluster):
        offsite.copy_from(main)

    assert list(offsite.contents) == ["cluster.json"]


def test_copy_does_not_claim_an_empty_main_store(main: MemoryStore, offsite: MemoryStore) -> None:
    offsite.save()

    main.copy_from(offsite, may_claim=False)

    assert not main.contents


def test_new_cluster_id_is_copied(main: MemoryStore, offsite: MemoryStore) -> None:
    main.save()
    offsite.copy_from(main)
    claim_prefix(offsite.archive, etcd_cluster_id=0xABC, claimed_by="recovery", accept_new_cluster_id=True)

    offsite.copy_from(main)
    main.copy_from(offsite)

    assert read_marker(main.archive).etcd_cluster_ids[-1] == "abc"


def test_merged_segment_replaces_the_small_segments_in_the_copy(main: MemoryStore, offsite: MemoryStore) -> None:
    base = main.save()
    offsite.copy_from(main)
    small = [main.record(base, since_seconds=start, until_seconds=start + 10) for start in (0, 10)]
    offsite.copy_changes_from(main)
    merged = main.record(base, since_seconds=0, until_seconds=30)
    assert small[-1] in offsite.segments

    offsite.copy_changes_from(main)

    assert offsite.segments == [merged]
    assert offsite.copy_changes_from(main).segments == 0


def test_small_segment_is_copied_if_the_merged_segment_is_damaged(main: MemoryStore, offsite: MemoryStore) -> None:
    base = main.save()
    small = main.record(base, since_seconds=0, until_seconds=10)
    merged = main.record(base, since_seconds=0, until_seconds=30)
    main.objects.flip_bit(merged.key(main.layout), offset=-1)

    outcome = offsite.copy_changes_from(main)

    assert offsite.segments == [small]
    assert len(outcome.problems) == 1


def test_expired_segments_are_not_copied_again(main: MemoryStore, offsite: MemoryStore) -> None:
    changes = ChangeLogSection(enabled=True, retention=timedelta(days=1))
    main.record(main.save(), since_seconds=0, until_seconds=10)
    offsite.copy_from(main)
    assert offsite.copy_changes_from(main, changes).segments == 1
    main.save_after(days=3)
    offsite.copy_from(main)
    offsite.prune(changes, keep_last=1)

    offsite.copy_changes_from(main, changes)

    assert len(main.segments) == 1
    assert offsite.segments == []


def test_copy_without_change_log_settings_receives_the_base_of_the_log(main: MemoryStore, offsite: MemoryStore) -> None:
    base = main.save()
    main.record(base, since_seconds=0, until_seconds=10)
    main.save()
    newest = main.save()

    offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))

    assert offsite.ids == [base.id, newest.id]


def test_corrupted_segment_is_repaired(main: MemoryStore, offsite: MemoryStore) -> None:
    segment = main.record(main.save(), since_seconds=0, until_seconds=10)
    offsite.copy_from(main)
    offsite.copy_changes_from(main)
    offsite.objects.flip_bit(segment.key(offsite.layout), offset=-1)

    outcome = repair_changes([main.archive], offsite.archive, offsite.segments)

    assert len(outcome.repaired) == 1
    assert offsite.contents == main.contents


@pytest.mark.parametrize("missing_bytes", [1, 500])
def test_truncated_segment_is_replaced_and_not_copied_back(
    main: MemoryStore, offsite: MemoryStore, missing_bytes: int
) -> None:
    segment = main.record(main.save(), since_seconds=0, until_seconds=10)
    offsite.copy_from(main)
    offsite.copy_changes_from(main)
    expected = main.contents
    offsite.objects.truncate(segment.key(offsite.layout), size_bytes=segment.size_bytes - missing_bytes)

    main.copy_changes_from(offsite)
    offsite.copy_changes_from(main)

    assert offsite.contents == main.contents == expected


@pytest.fixture
def control_plane_files(tmp_path: Path) -> ControlPlaneFileRequest:
    (tmp_path / "ca.key").write_text("private key")
    return ControlPlaneFileRequest(
        [LocalControlPlaneFileSource([str(tmp_path / "ca.key")])], ControlPlaneFilesSection()
    )


def test_control_plane_files_are_copied_and_repaired(
    main: MemoryStore, offsite: MemoryStore, control_plane_files: ControlPlaneFileRequest
) -> None:
    snapshot = main.save(control_plane_files)
    offsite.copy_from(main)
    offsite.objects.flip_bit(offsite.layout.control_plane_files(snapshot.id), offset=-1)

    offsite.repair_from(main, snapshot)

    assert offsite.contents == main.contents


def test_database_is_copied_without_its_damaged_control_plane_files(
    main: MemoryStore, offsite: MemoryStore, control_plane_files: ControlPlaneFileRequest
) -> None:
    snapshot = main.save(control_plane_files)
    main.objects.flip_bit(main.layout.control_plane_files(snapshot.id), offset=-1)

    outcome = offsite.copy_from(main)

    assert offsite.catalog.newest.is_verified
    assert main.contents.keys() - offsite.contents.keys() == {problem.item for problem in outcome.problems} != set()


def test_write_once_store_receives_snapshots_without_problems(
    main: MemoryStore, offsite: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    main.save()
    offsite.copy_from(main)
    main.save()
    claim_prefix(main.archive, etcd_cluster_id=0xABC, claimed_by="recovery", accept_new_cluster_id=True)
    put = offsite.objects.put

    def put_once(key, body, *, if_absent):
        if key in offsite.objects.keys:
            raise ObjectLocked("the container is immutable")
        return put(key, body, if_absent=if_absent)

    monkeypatch.setattr(offsite.objects, "put", put_once)

    outcome = offsite.copy_from(main)

    assert offsite.ids == main.ids
    assert outcome.problems == []
    assert read_combined_marker(offsite.archive) == read_marker(main.archive)


def write_recovery(store: MemoryStore, *kinds: EntryKind, is_locked: bool = False) -> None:
    plan = make_empty_plan()
    now = store.env.clock.now()
    journal = StoreJournal(store.archive)
    journal.create(plan)
    for number, kind in enumerate(kinds, start=1):
        journal.append(JournalEntry(recovery_id=plan.recovery_id, number=number, at=now, kind=kind))
    if is_locked:
        acquire_lock(store.archive, RecoveryLock(recovery_id=plan.recovery_id, by="alice", place="/state", since=now))


def test_finished_recovery_is_copied(main: MemoryStore, offsite: MemoryStore) -> None:
    write_recovery(main, EntryKind.BEGUN, EntryKind.FINISHED)

    outcome = copy_recoveries([main.archive], CopyDestination(offsite.archive))

    assert offsite.contents == main.contents
    assert outcome.records == 3


@pytest.mark.parametrize(("last_kind", "is_filled"), [(EntryKind.FINISHED, True), (EntryKind.RESUMED, False)])
def test_gap_in_a_journal_is_filled_only_if_the_other_entries_match(
    main: MemoryStore, offsite: MemoryStore, last_kind: EntryKind, is_filled: bool
) -> None:
    write_recovery(main, EntryKind.BEGUN, EntryKind.INTENT, EntryKind.FINISHED)
    write_recovery(offsite, EntryKind.BEGUN, EntryKind.INTENT, last_kind)
    [missing] = [key for key in offsite.objects.keys if key.endswith("/000002.json")]
    offsite.objects.lose(missing)

    outcome = copy_recoveries([main.archive], CopyDestination(offsite.archive))

    assert (missing in offsite.objects.keys) is is_filled
    assert bool(outcome.problems) is not is_filled


def test_store_that_missed_the_end_of_a_recovery_is_completed_and_unlocked(
    main: MemoryStore, offsite: MemoryStore
) -> None:
    write_recovery(main, EntryKind.BEGUN, is_locked=True)
    write_recovery(offsite, EntryKind.BEGUN, EntryKind.FINISHED)

    copy_recoveries([offsite.archive], CopyDestination(main.archive, requires_trust=True))

    assert main.contents == offsite.contents


@pytest.mark.parametrize(
    ("copied_entries", "is_signed"),
    [
        pytest.param([EntryKind.BEGUN, EntryKind.INTENT, EntryKind.DONE], True, id="unfinished"),
        pytest.param([EntryKind.BEGUN, EntryKind.RESUMED, EntryKind.FINISHED], True, id="diverged"),
        pytest.param([EntryKind.BEGUN, EntryKind.INTENT, EntryKind.FINISHED], False, id="unsigned"),
    ],
)
def test_running_recovery_keeps_its_journal_and_lock(
    main: MemoryStore, offsite: MemoryStore, copied_entries: list[EntryKind], is_signed: bool
) -> None:
    write_recovery(main, EntryKind.BEGUN, EntryKind.INTENT, is_locked=True)
    with pytest.MonkeyPatch.context() as patch:
        if not is_signed:
            patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        write_recovery(offsite, *copied_entries)
    expected = main.contents

    copy_recoveries([offsite.archive], CopyDestination(main.archive, requires_trust=True))

    assert main.contents == expected
