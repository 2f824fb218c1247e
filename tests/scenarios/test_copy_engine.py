"""Copying snapshots and the change log between two in-memory stores, and repairing one store from the other."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from itertools import count

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import made_plan
from etcd_dr.adapters.companions import LocalCompanionSource
from etcd_dr.config.cluster import ChangesSection, CompanionsSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ForeignCluster, ObjectLocked, SnapshotDamaged, StoreDenied, StoreUnreachable
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.companions import CompanionRequest
from etcd_dr.workflows.copies.chain import copy_removal_history
from etcd_dr.workflows.copies.changes import copy_changes
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.recoveries import copy_recoveries
from etcd_dr.workflows.copies.repair import repair_changes, repair_snapshot
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.journal.lock import acquire_lock
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.claim import claim_prefix
from etcd_dr.workflows.snapshots.commit import record_verifications
from etcd_dr.workflows.snapshots.removal import list_removal_records, pin_snapshot, unpin_snapshot
from etcd_dr.workflows.snapshots.retention import apply_retention
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from fakes.object_store import FakeObjectStore
from fakes.signers import Person, signatures_of


class Store:
    """One store of a fake cluster. Each use of `archive` starts with an empty cache, like a new process."""

    def __init__(self, cluster, name, signatures):
        self.cluster = cluster
        self.name = name
        self.layout = ClusterLayout(prefix=f"{name}-prefix", cluster="prod")
        self.objects = FakeObjectStore(now=cluster.clock.now, chunk_bytes=200)
        self.objects.signatures = signatures

    @property
    def archive(self):
        return Archive(self.objects, self.layout, self.cluster.context, name=self.name)

    @property
    def catalog(self):
        return read_catalog(self.archive)

    @property
    def ids(self):
        return [snapshot.id for snapshot in self.catalog.all_snapshots]

    @property
    def contents(self):
        return {key.removeprefix(self.layout.root): self.objects.body(key) for key in self.objects.keys}

    @property
    def segments(self):
        return list_changes(self.archive)

    def save(self, companions=None):
        self.cluster.clock.advance(60)
        request = TakeSnapshotRequest(reason="on-demand", taken_by="test")
        return take_snapshot(request, dependencies=replace(self._tools(), companions=companions)).snapshot

    def verify(self, snapshot):
        self.cluster.clock.advance(60)
        return verify_snapshot(snapshot, up_to=VerificationLevel.INTACT, dependencies=self._tools())

    def pin(self, snapshot):
        pin_snapshot(self.archive, snapshot.id, Pin(at=self.cluster.clock.now(), by="alice"))

    def prune(self, changes=None, **rules):
        apply_retention(self.archive, self.catalog, policy=RetentionPolicy(**rules), changes=changes)

    def corrupt(self, snapshot):
        self.objects.flip_bit(self.layout.data(snapshot.id), offset=200)

    def record(self, base, *, since_seconds, until_seconds):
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
        return store_segment(self.archive, base.id, batch, encoder=self.cluster.encoder, previous=None)[0]

    def copy_from(self, *sources, policy=None, requires_trust=False, may_claim=True, **options):
        self.cluster.clock.advance(60)
        destination = CopyDestination(self.archive, policy or RetentionPolicy(), None, requires_trust, may_claim)
        return copy_snapshots([source.archive for source in sources], destination, **options)

    def copy_changes_from(self, source, changes=None):
        return copy_changes([source.archive], CopyDestination(self.archive, changes=changes))

    def repair_from(self, source, snapshot):
        self.cluster.clock.advance(60)
        return repair_snapshot([source.archive], self.archive, snapshot.id)

    def _tools(self):
        return replace(self.cluster.ports, store=self.objects, layout=self.layout)


@pytest.fixture
def signer(tmp_path):
    return Person(tmp_path, "operator")


@pytest.fixture
def make_store(tmp_path, signer):
    cluster = FakeEnvironment(tmp_path, keys=20)
    return lambda name: Store(cluster, name, signatures_of(tmp_path, signing=signer, trusting=[signer]))


@pytest.fixture
def main(make_store):
    return make_store("main")


@pytest.fixture
def offsite(make_store):
    return make_store("offsite")


def test_copy_is_identical_and_needs_no_keys(main, offsite):
    main.pin(main.save())
    main.save()
    main.objects.signatures = offsite.objects.signatures = NO_SIGNATURES

    outcome = offsite.copy_from(main)

    assert offsite.contents == main.contents
    assert outcome.copied == [str(snapshot_id) for snapshot_id in reversed(main.ids)]
    assert not outcome.problems


def test_stores_that_are_up_to_date_are_not_written_to_and_no_data_is_read(main, offsite):
    main.pin(main.save())
    main.save()
    offsite.copy_from(main)
    main.objects.calls.clear()
    offsite.objects.calls.clear()

    offsite.copy_from(main)
    main.copy_from(offsite)

    assert {operation for operation, _ in main.objects.calls + offsite.objects.calls} <= {"get", "list"}


def test_dry_run_writes_nothing(main, offsite):
    snapshot = main.save()

    outcome = offsite.copy_from(main, dry_run=True)

    assert (outcome.copied, outcome.size_bytes) == ([str(snapshot.id)], snapshot.stored_bytes)
    assert not offsite.contents


class Killed(BaseException):
    pass


def kill_after(objects, requests, monkeypatch):
    """Make every request after the first `requests` fail, so that the copy cannot clean up either."""
    numbers = count()

    def check(operation, key):
        if next(numbers) >= requests:
            raise Killed

    monkeypatch.setattr(objects, "_meet_faults", check)


def test_kill_at_any_request_leaves_no_partial_snapshot_and_the_next_run_completes(main, make_store):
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


def test_resumed_copy_does_not_upload_complete_data_again(main, offsite):
    main.save()
    offsite.objects.fail_key("manifest.json", StoreUnreachable("connection reset"))
    with pytest.raises(StoreUnreachable):
        offsite.copy_from(main)

    outcome = offsite.copy_from(main)

    assert (len(outcome.copied), outcome.size_bytes) == (1, 0)


def test_snapshot_that_fails_the_read_back_is_not_committed(main, offsite, monkeypatch):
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


def test_damaged_data_is_not_copied_and_is_marked_in_the_source(main, offsite):
    good = main.save()
    damaged = main.save()
    main.corrupt(damaged)

    outcome = offsite.copy_from(main)

    assert offsite.ids == [good.id]
    assert not offsite.catalog.uncommitted
    assert [(problem.item, type(problem.error)) for problem in outcome.problems] == [(str(damaged.id), SnapshotDamaged)]
    assert main.catalog.newest.is_damaged


@pytest.mark.parametrize("fault", ["corrupt", "broken connection", "unreachable"])
def test_another_source_is_used_if_the_first_fails(main, offsite, make_store, fault):
    snapshot = main.save()
    offsite.copy_from(main)
    if fault == "corrupt":
        main.corrupt(snapshot)
    elif fault == "broken connection":
        main.objects.faults.read_breaks_after_bytes = 200
    else:
        main.objects.faults.is_gone = True
    third = make_store("third")

    outcome = third.copy_from(main, offsite)

    assert third.contents == offsite.contents
    assert not outcome.problems


def test_deletions_do_not_propagate_in_either_direction(main, offsite):
    old = main.save()
    new = main.save()
    offsite.copy_from(main)
    main.prune(keep_last=1)

    outcome = main.copy_from(offsite)
    offsite.copy_from(main)

    assert outcome.expired == [str(old.id)]
    assert (main.ids, offsite.ids) == ([new.id], [old.id, new.id])
    assert not list_removal_records(offsite.archive)


def test_deleted_snapshot_is_copied_again_on_request(main, offsite):
    old = main.save()
    main.save()
    offsite.copy_from(main)
    main.prune(keep_last=1)

    main.copy_from(offsite, only=[str(old.id)])

    assert main.contents == offsite.contents


def test_snapshots_that_retention_would_delete_are_skipped_and_not_reported_as_vanished(main, offsite):
    snapshots = [main.save() for _ in range(5)]
    main.pin(snapshots[1])

    outcome = offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))

    assert offsite.ids == [snapshots[1].id, snapshots[4].id]
    assert len(outcome.expired) == 3
    assert not offsite.catalog.vanished


def test_older_snapshot_takes_the_place_of_one_that_turns_out_to_be_damaged(main, offsite):
    good = main.save()
    main.corrupt(main.save())

    offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))
    offsite.copy_from(main, policy=RetentionPolicy(keep_last=1))

    assert offsite.ids == [good.id]


def test_snapshot_pruned_before_it_was_copied_is_not_reported_as_vanished(main, offsite):
    for _ in range(3):
        main.save()
    main.prune(keep_last=1)

    offsite.copy_from(main)

    assert not offsite.catalog.vanished
    copy_removal_history([main.archive], CopyDestination(offsite.archive))
    assert offsite.contents == main.contents


def test_removal_record_of_another_store_does_not_hide_a_loss(main, offsite):
    lost = main.save()
    offsite.copy_from(main)
    offsite.objects.lose(offsite.layout.manifest(lost.id))
    main.save()
    main.prune(keep_last=1)

    offsite.copy_from(main)
    copy_removal_history([main.archive], CopyDestination(offsite.archive))

    assert offsite.catalog.lost_ids == {str(lost.id)}


def test_backlog_can_be_interrupted_after_the_newest_snapshot(main, offsite):
    old = main.save()
    new = main.save()

    outcome = offsite.copy_from(main, should_stop=lambda: True)

    assert (outcome.copied, outcome.pending) == ([str(new.id)], [str(old.id)])


def test_snapshot_pruned_while_it_waits_in_a_backlog_is_not_reported_as_vanished(main, offsite):
    main.save()
    main.save()
    destination = CopyDestination(offsite.archive)
    copy_snapshots([main.archive], destination, should_stop=lambda: True)
    main.prune(keep_last=1)

    copy_snapshots([main.archive], destination)

    assert offsite.contents == main.contents


def test_only_trusted_snapshots_are_copied_back(main, offsite):
    first = main.save()
    offsite.copy_from(main)
    during_outage = offsite.save()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        offsite.save()

    main.copy_from(offsite, requires_trust=True)

    assert main.ids == [first.id, during_outage.id]


def test_pin_in_any_store_is_copied(main, offsite):
    snapshot = main.save()
    offsite.copy_from(main)
    offsite.pin(snapshot)

    main.copy_from(offsite)

    assert main.catalog.newest.pin.by == "alice"


def test_pin_that_is_removed_during_the_copy_does_not_survive(main, offsite):
    snapshot = main.save()
    main.pin(snapshot)
    offsite.objects.faults.on_chunk = lambda *_: unpin_snapshot(main.archive, snapshot.id)

    offsite.copy_from(main)

    assert not offsite.catalog.newest.is_pinned


def test_damage_in_one_store_does_not_mark_the_other(main, offsite):
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)
    main.verify(snapshot)

    offsite.copy_from(main)

    assert offsite.catalog.newest.is_verified


@pytest.mark.parametrize(("finding", "is_damaged"), [("drill.hash: differs", True), ("drill.stored: missing", False)])
def test_failed_drill_is_copied_only_if_it_describes_the_content(main, offsite, finding, is_damaged):
    snapshot = main.save()
    offsite.copy_from(main)
    failure = snapshot.verifications[0].replace(
        level=VerificationLevel.RESTORABLE, result=VerificationResult.FAILED, findings=(finding,)
    )
    record_verifications(main.archive, snapshot.id, [failure])

    offsite.copy_from(main)

    assert offsite.catalog.newest.is_damaged is is_damaged


@pytest.mark.parametrize("name", ["/data", "/manifest.json", "/proofs/stored-", "/proofs/intact-"])
def test_copy_restores_a_missing_object(main, offsite, name):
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
def test_repair_replaces_a_corrupted_object(main, offsite, name, near):
    snapshot = main.save()
    offsite.copy_from(main)
    (key,) = (key for key in offsite.objects.keys if name in key)
    offsite.objects.flip_bit(key, offset=offsite.objects.body(key).index(near))

    outcome = offsite.repair_from(main, snapshot)

    assert outcome.repaired == [key.removeprefix(offsite.layout.root)]
    assert offsite.contents == main.contents


def test_repaired_snapshot_counts_as_verified_again(main, offsite):
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)
    assert main.verify(snapshot).is_damaged

    main.copy_from(offsite)

    assert main.catalog.newest.is_verified
    assert not main.verify(snapshot).is_damaged


def test_damaged_data_is_kept_if_the_other_copy_is_damaged_too(main, offsite):
    snapshot = main.save()
    offsite.copy_from(main)
    main.corrupt(snapshot)
    offsite.corrupt(snapshot)

    outcome = main.repair_from(offsite, snapshot)

    assert outcome.problems
    assert not main.objects.deleted


def test_locked_damage_stays_visible_after_the_other_store_passes_verification(main, offsite):
    snapshot = main.save()
    offsite.copy_from(main)
    offsite.corrupt(snapshot)
    offsite.objects.lock(offsite.layout.data(snapshot.id), until=snapshot.taken_at + timedelta(days=30))
    offsite.verify(snapshot)
    main.verify(snapshot)

    outcome = offsite.copy_from(main)

    assert [type(problem.error) for problem in outcome.problems] == [ObjectLocked]
    assert offsite.catalog.newest.is_damaged


def test_append_only_store_with_damage_still_receives_new_snapshots(main, offsite):
    old = main.save()
    offsite.copy_from(main)
    offsite.objects.truncate(offsite.layout.data(old.id), size_bytes=10)
    offsite.objects.refuse_deletion(offsite.layout.data(old.id), StoreDenied("access denied"))
    new = main.save()

    outcome = offsite.copy_from(main)

    assert (outcome.copied, len(outcome.problems)) == ([str(new.id)], 1)


def test_store_of_another_cluster_is_rejected(main, offsite):
    main.save()
    claim_prefix(offsite.archive, etcd_cluster_id=0xBAD, claimed_by="staging")

    with pytest.raises(ForeignCluster):
        offsite.copy_from(main)

    assert list(offsite.contents) == ["cluster.json"]


def test_copy_does_not_claim_an_empty_main_store(main, offsite):
    offsite.save()

    main.copy_from(offsite, may_claim=False)

    assert not main.contents


def test_new_cluster_id_is_copied(main, offsite):
    main.save()
    offsite.copy_from(main)
    claim_prefix(offsite.archive, etcd_cluster_id=0xABC, claimed_by="recovery", accept_new_cluster_id=True)

    offsite.copy_from(main)
    main.copy_from(offsite)

    assert read_marker(main.archive).etcd_cluster_ids[-1] == "abc"


def test_merged_segment_replaces_the_small_segments_in_the_copy(main, offsite):
    base = main.save()
    offsite.copy_from(main)
    small = [main.record(base, since_seconds=start, until_seconds=start + 10) for start in (0, 10)]
    offsite.copy_changes_from(main)
    merged = main.record(base, since_seconds=0, until_seconds=30)
    assert small[-1] in offsite.segments

    offsite.copy_changes_from(main)

    assert offsite.segments == [merged]
    assert offsite.copy_changes_from(main).segments == 0


def test_small_segment_is_copied_if_the_merged_segment_is_damaged(main, offsite):
    base = main.save()
    small = main.record(base, since_seconds=0, until_seconds=10)
    merged = main.record(base, since_seconds=0, until_seconds=30)
    main.objects.flip_bit(merged.key(main.layout), offset=-1)

    outcome = offsite.copy_changes_from(main)

    assert offsite.segments == [small]
    assert len(outcome.problems) == 1


def test_expired_segments_are_not_copied_again(main, offsite):
    changes = ChangesSection(enabled=True, keep=timedelta(days=1))
    main.record(main.save(), since_seconds=0, until_seconds=10)
    offsite.copy_from(main)
    assert offsite.copy_changes_from(main, changes).segments == 1
    main.cluster.clock.advance(3 * 86400)
    main.save()
    offsite.copy_from(main)
    offsite.prune(changes, keep_last=1)

    offsite.copy_changes_from(main, changes)

    assert (len(main.segments), offsite.segments) == (1, [])


def test_corrupted_segment_is_repaired(main, offsite):
    segment = main.record(main.save(), since_seconds=0, until_seconds=10)
    offsite.copy_from(main)
    offsite.copy_changes_from(main)
    offsite.objects.flip_bit(segment.key(offsite.layout), offset=-1)

    outcome = repair_changes([main.archive], offsite.archive, offsite.segments)

    assert len(outcome.repaired) == 1
    assert offsite.contents == main.contents


@pytest.mark.parametrize("missing_bytes", [1, 500])
def test_truncated_segment_is_replaced_and_not_copied_back(main, offsite, missing_bytes):
    segment = main.record(main.save(), since_seconds=0, until_seconds=10)
    offsite.copy_from(main)
    offsite.copy_changes_from(main)
    expected = main.contents
    offsite.objects.truncate(segment.key(offsite.layout), size_bytes=segment.size_bytes - missing_bytes)

    main.copy_changes_from(offsite)
    offsite.copy_changes_from(main)

    assert offsite.contents == main.contents == expected


@pytest.fixture
def companions(tmp_path):
    (tmp_path / "ca.key").write_text("private key")
    return CompanionRequest([LocalCompanionSource([str(tmp_path / "ca.key")])], CompanionsSection())


def test_companion_files_are_copied_and_repaired(main, offsite, companions):
    snapshot = main.save(companions)
    offsite.copy_from(main)
    offsite.objects.flip_bit(offsite.layout.companions(snapshot.id), offset=-1)

    offsite.repair_from(main, snapshot)

    assert offsite.contents == main.contents


def test_database_is_copied_without_its_damaged_companion_files(main, offsite, companions):
    snapshot = main.save(companions)
    main.objects.flip_bit(main.layout.companions(snapshot.id), offset=-1)

    outcome = offsite.copy_from(main)

    assert offsite.catalog.newest.is_verified
    assert main.contents.keys() - offsite.contents.keys() == {problem.item for problem in outcome.problems} != set()


def test_write_once_store_receives_snapshots_without_problems(main, offsite, monkeypatch):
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

    assert (offsite.ids, outcome.problems) == (main.ids, [])
    assert read_combined_marker(offsite.archive) == read_marker(main.archive)


def write_recovery(store, *kinds, is_locked=False):
    plan = made_plan()
    now = store.cluster.clock.now()
    journal = StoreJournal(store.archive)
    journal.create(plan)
    for number, kind in enumerate(kinds, start=1):
        journal.append(JournalEntry(recovery_id=plan.recovery_id, number=number, at=now, kind=kind))
    if is_locked:
        acquire_lock(store.archive, RecoveryLock(recovery_id=plan.recovery_id, by="alice", place="/state", since=now))


def test_finished_recovery_is_copied(main, offsite):
    write_recovery(main, EntryKind.BEGUN, EntryKind.FINISHED)

    outcome = copy_recoveries([main.archive], CopyDestination(offsite.archive))

    assert (offsite.contents, outcome.records) == (main.contents, 3)


def test_store_that_missed_the_end_of_a_recovery_is_completed_and_unlocked(main, offsite):
    write_recovery(main, EntryKind.BEGUN, is_locked=True)
    write_recovery(offsite, EntryKind.BEGUN, EntryKind.FINISHED)

    copy_recoveries([offsite.archive], CopyDestination(main.archive, requires_trust=True))

    assert main.contents == offsite.contents


@pytest.mark.parametrize("case", ["unfinished", "diverged", "unsigned"])
def test_running_recovery_keeps_its_journal_and_lock(main, offsite, case):
    write_recovery(main, EntryKind.BEGUN, EntryKind.INTENT, is_locked=True)
    second = EntryKind.RESUMED if case == "diverged" else EntryKind.INTENT
    last = EntryKind.DONE if case == "unfinished" else EntryKind.FINISHED
    with pytest.MonkeyPatch.context() as patch:
        if case == "unsigned":
            patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        write_recovery(offsite, EntryKind.BEGUN, second, last)
    expected = main.contents

    copy_recoveries([offsite.archive], CopyDestination(main.archive, requires_trust=True))

    assert main.contents == expected
