"""Recoveries of a cluster that has several stores: the lock, the journal, the source data and the new snapshot."""

from dataclasses import replace

import pytest

from builders.recovery import ALICE, BOB, RecoveryHarness, entry_count, when_done
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.recovery.journal import EntryKind, RecoveryLock, RecoveryState
from etcd_dr.errors import (
    Busy,
    ObjectLocked,
    RecoveryLocked,
    RecoveryNotVouched,
    StoreDenied,
    StoreFull,
    StoreUnreachable,
)
from etcd_dr.wiring.recovery import recovery_journal
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.journal.lock import acquire_lock, read_lock, release_lock
from etcd_dr.workflows.journal.status import read_recoveries
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.clock import MORNING
from fakes.object_store import FakeObjectStore
from fakes.signers import Person, signatures_of

OTHER_LOCK = RecoveryLock(recovery_id="20260820T050000Z-00000000000b", by=BOB, place="/state", since=MORNING)
THIRD_LOCK = RecoveryLock(recovery_id="20260820T050000Z-00000000000c", by=ALICE, place="/state", since=MORNING)


class LostCluster(RecoveryHarness):
    """A cluster that lost all members. Its snapshot is in the stores `main` and `offsite`."""

    def __init__(self, directory):
        super().__init__(directory)
        self.offsite_store = FakeObjectStore(now=self.clock.now)
        copy_snapshots([self.main], CopyDestination(self.offsite))
        self.plan = self.restore_plan()

    @property
    def main(self):
        return replace(self.archive, name="main")

    @property
    def offsite(self):
        return Archive(self.offsite_store, ClusterLayout("second", "prod"), self.context, name="offsite")

    @property
    def both(self):
        return replace(self.main, copies=(self.offsite,))

    def recovery_ports(self, *, state="state"):
        ports = super().recovery_ports(state=state)
        archive = self.both
        journal = recovery_journal(archive, "prod", state_dir=self.directory / state, read_only=False)
        return replace(ports, tools=ports.tools.with_archive(archive), journal=journal)

    def journal_length(self, archive):
        return len(StoreJournal(archive).entries(self.plan.recovery_id))


@pytest.fixture
def cluster(tmp_path):
    return LostCluster(tmp_path)


def disconnect(store):
    store.faults.is_gone = True


def reconnect(store):
    store.faults.is_gone = False


def empty(store):
    for key in store.keys:
        store.lose(key)


def overwrite_everything(store):
    for key in [*store.keys, "backups/v1/prod/recoveries/lock.json"]:
        store.plant(key, b"damaged")


def deny_access(store):
    store.close_folder("backups/", StoreDenied("access denied"))


def break_downloads(store):
    store.faults.read_breaks_after_bytes = 100


def test_every_store_gets_the_lock_the_journal_and_the_new_cluster_id(cluster):
    locks = []

    outcome = cluster.run(
        on_entry=when_done("fetch-snapshot", lambda: locks.extend(map(read_lock, cluster.both.per_store)))
    )

    assert outcome.warnings == ()
    assert [lock.recovery_id for lock in locks] == [cluster.plan.recovery_id] * 2
    for store in cluster.both.per_store:
        assert read_lock(store) is None
        assert cluster.journal_length(store) == entry_count(cluster.plan)
        assert cluster.plan.expected.cluster_id in read_marker(store).etcd_cluster_ids


@pytest.mark.parametrize("fail", [disconnect, empty, overwrite_everything, deny_access, break_downloads])
def test_restores_from_the_copy_if_the_main_store_has_failed(cluster, fail):
    fail(cluster.store)

    outcome = cluster.run()

    assert outcome.state is RecoveryState.FINISHED
    assert read_lock(cluster.offsite) is None
    assert read_catalog(cluster.both).newest.summary.reason == "recovery"


def test_unreachable_store_is_reported_and_contacted_only_once(cluster):
    disconnect(cluster.store)
    cluster.store.calls.clear()
    notes = []

    outcome = cluster.run(ports=replace(cluster.recovery_ports(), note=notes.append))

    assert len(cluster.store.calls) == 1
    assert "store main" in notes[0]
    assert "snapshot copy --to main" in outcome.warnings[0]


def test_store_that_fails_partway_is_tried_again_only_at_the_end(cluster):
    def fail():
        disconnect(cluster.store)
        cluster.store.calls.clear()

    outcome = cluster.run(on_entry=when_done("fetch-snapshot", fail))

    assert (outcome.state, outcome.lag) == (RecoveryState.FINISHED, 0)
    assert len(cluster.store.calls) == 2


def test_store_that_returns_before_the_end_is_updated_and_unlocked(cluster):
    def interrupt(entry):
        cluster.store.faults.is_gone = entry.number < 5

    cluster.run(on_entry=interrupt)

    assert cluster.journal_length(cluster.main) == entry_count(cluster.plan)
    assert read_lock(cluster.main) is None


def test_final_snapshot_goes_to_the_copy_if_the_main_store_is_full(cluster):
    cluster.store.fail("begin_upload", StoreFull("quota exceeded"))

    cluster.run()

    assert read_catalog(cluster.offsite).newest.summary.reason == "recovery"


def test_emptied_store_keeps_the_earlier_cluster_ids(cluster):
    empty(cluster.store)

    cluster.run()

    assert read_marker(cluster.main) == read_marker(cluster.offsite)


def test_store_of_another_cluster_is_not_modified(cluster):
    marker = read_marker(cluster.offsite).replace(etcd_cluster_ids=("abcdef",))
    cluster.offsite.write(cluster.offsite.layout.marker, marker)
    cluster.offsite_store.calls.clear()

    cluster.run()

    assert {operation for operation, _ in cluster.offsite_store.calls}.isdisjoint({"put", "begin_upload", "delete"})


def test_does_not_start_without_any_store(cluster):
    disconnect(cluster.store)
    cluster.offsite_store.fail("put", StoreDenied("read-only credentials"))

    with pytest.raises(StoreUnreachable, match="read-only credentials") as raised:
        cluster.run()

    assert "--without-store" in raised.value.next_step
    assert "stop_etcd" not in cluster.node_calls


@pytest.mark.parametrize("is_selected", [True, False])
def test_lock_in_any_store_blocks_the_recovery(cluster, is_selected):
    acquire_lock(cluster.offsite, OTHER_LOCK)
    ports = cluster.recovery_ports()
    if not is_selected:
        ports = replace(ports, tools=ports.tools.with_archive(cluster.main), unselected_stores=(cluster.offsite,))

    with pytest.raises(RecoveryLocked):
        cluster.run(ports=ports)

    assert (read_lock(cluster.main), read_lock(cluster.both)) == (None, OTHER_LOCK)


def test_losing_the_race_for_the_second_store_releases_the_first(cluster, monkeypatch):
    put = cluster.store.put

    def put_while_another_recovery_starts(*args, **options):
        acquire_lock(cluster.offsite, OTHER_LOCK)
        return put(*args, **options)

    monkeypatch.setattr(cluster.store, "put", put_while_another_recovery_starts)

    with pytest.raises(RecoveryLocked):
        acquire_lock(cluster.both, THIRD_LOCK)

    assert (read_lock(cluster.main), read_lock(cluster.offsite)) == (None, OTHER_LOCK)


def test_recoveries_that_locked_different_stores_can_be_aborted_with_take_over(cluster):
    disconnect(cluster.offsite_store)
    cluster.stop_at("place_data")
    reconnect(cluster.offsite_store)
    acquire_lock(cluster.offsite, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        cluster.abort()
    outcome = cluster.abort(take_over=True)

    assert outcome.state is RecoveryState.ABORTED
    assert (read_lock(cluster.main), read_lock(cluster.offsite)) == (None, OTHER_LOCK)


@pytest.mark.parametrize("fail", [disconnect, empty, overwrite_everything])
def test_another_machine_resumes_from_the_copy(cluster, fail):
    cluster.stop_at("place_data")
    fail(cluster.store)

    assert cluster.take_over().state is RecoveryState.FINISHED


def test_another_machine_aborts_from_the_copy(cluster):
    cluster.stop_at("place_data")
    disconnect(cluster.store)

    outcome = cluster.abort(ports=cluster.recovery_ports(state="office"), by=BOB, take_over=True)

    assert outcome.state is RecoveryState.ABORTED
    assert read_lock(cluster.offsite) is None


def test_unsigned_journal_in_the_copy_is_rejected(cluster, tmp_path):
    cluster.stop_at("place_data")
    disconnect(cluster.store)
    cluster.offsite_store.signatures = signatures_of(tmp_path, trusting=[Person(tmp_path, "owner")])

    with pytest.raises(RecoveryNotVouched):
        cluster.take_over()


def test_stops_if_another_run_writes_to_the_journal_in_any_store(cluster):
    def take_over_in_the_copy(entry):
        if entry.number == 1:
            StoreJournal(cluster.offsite).append(entry.model_copy(update={"number": 2, "by": BOB}))

    with pytest.raises(Busy):
        cluster.run(on_entry=take_over_in_the_copy)


@pytest.fixture
def recovered(cluster):
    """A cluster whose main store was down when its recovery finished."""
    cluster.run(on_entry=when_done("fetch-snapshot", lambda: disconnect(cluster.store)))
    reconnect(cluster.store)
    assert read_lock(cluster.main) is not None
    return cluster


def test_status_ignores_a_truncated_journal_and_a_leftover_lock(recovered, tmp_path):
    journal = recovery_journal(recovered.both, "prod", state_dir=tmp_path / "office")

    [status] = read_recoveries(journal, archive=recovered.both)

    assert status.state is RecoveryState.FINISHED
    assert read_lock(recovered.both) is None


def test_next_recovery_replaces_a_leftover_lock(recovered):
    acquire_lock(recovered.both, OTHER_LOCK)

    assert read_lock(recovered.main) == read_lock(recovered.offsite) == OTHER_LOCK


def test_resuming_a_finished_recovery_cleans_up_the_store_that_was_down(recovered):
    recovered.resume(state="office", by=BOB)

    assert read_lock(recovered.main) is None
    assert recovered.journal_length(recovered.main) == entry_count(recovered.plan)


@pytest.mark.parametrize("fail", [disconnect, empty])
def test_fetch_jobs_use_the_copy_if_the_main_store_fails_after_the_download(cluster, fail):
    urls = []

    def place_fetched(_directory, download, **_options):
        urls.append(download.presigned.url)
        return 1

    for node in cluster.plane.nodes:
        node.min_fetch_bytes = 0
        node.place_fetched = place_fetched

    cluster.run(on_entry=when_done("fetch-snapshot", lambda: fail(cluster.store)))

    assert [cluster.offsite.layout.data(cluster.snapshot.id) in url for url in urls] == [True] * 3


def make_immutable(store, monkeypatch):
    """Reject deletions and overwrites, as container-level immutability and bucket retention do."""
    put = store.put

    def create_only(key, body, *, if_absent):
        if key in store.keys and not if_absent:
            raise ObjectLocked("the object is immutable")
        return put(key, body, if_absent=if_absent)

    def reject(_key):
        raise ObjectLocked("the object is immutable")

    monkeypatch.setattr(store, "put", create_only)
    monkeypatch.setattr(store, "delete", reject)


def test_recovery_is_taken_over_and_finished_with_only_an_immutable_store(cluster, monkeypatch):
    make_immutable(cluster.offsite_store, monkeypatch)
    disconnect(cluster.store)
    cluster.stop_at("place_data")

    outcome = cluster.take_over()

    assert outcome.state is RecoveryState.FINISHED
    assert read_lock(cluster.offsite) is None
    assert read_catalog(cluster.offsite).newest.summary.reason == "recovery"
    assert read_combined_marker(cluster.offsite).etcd_cluster_ids[-1] == cluster.plan.expected.cluster_id


def test_immutable_store_can_be_locked_again(cluster, monkeypatch):
    make_immutable(cluster.store, monkeypatch)
    acquire_lock(cluster.main, OTHER_LOCK)
    release_lock(cluster.main, OTHER_LOCK.recovery_id)

    acquire_lock(cluster.main, THIRD_LOCK)

    assert read_lock(cluster.main) == THIRD_LOCK
    with pytest.raises(RecoveryLocked):
        acquire_lock(cluster.main, OTHER_LOCK)


def test_take_over_does_not_resume_while_another_recovery_holds_a_store(cluster):
    disconnect(cluster.offsite_store)
    cluster.stop_at("place_data")
    reconnect(cluster.offsite_store)
    acquire_lock(cluster.offsite, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        cluster.take_over()


def start_abort_in_the_copy(cluster):
    """Write the first entry of an abort by a user who can reach only the copy."""
    journal = StoreJournal(cluster.offsite)
    last = journal.entries(cluster.plan.recovery_id)[-1]
    journal.append(last.model_copy(update={"number": last.number + 1, "kind": EntryKind.ABORTING, "by": BOB}))


def test_takeover_supersedes_the_longer_journal_of_the_earlier_run(cluster, tmp_path):
    cluster.plane.node("cp2").vanish("place_data")
    cluster.fail(on_entry=when_done("fetch-snapshot", lambda: disconnect(cluster.offsite_store)))
    reconnect(cluster.offsite_store)
    start_abort_in_the_copy(cluster)

    [status] = read_recoveries(recovery_journal(cluster.both, "prod", state_dir=tmp_path / "new"), archive=None)

    assert cluster.journal_length(cluster.main) > cluster.journal_length(cluster.offsite)
    assert status.state is RecoveryState.ABORTING


def test_stops_if_it_was_taken_over_in_a_store_that_it_could_not_reach(cluster):
    def interrupt(entry):
        cluster.offsite_store.faults.is_gone = entry.number < 5
        if entry.number == 5:
            start_abort_in_the_copy(cluster)
            cluster.clock.advance(600)

    with pytest.raises(Busy):
        cluster.run(on_entry=interrupt)

    assert "place_data" not in cluster.node_calls


def test_warns_if_a_store_is_unlocked_but_its_journal_is_incomplete(cluster, monkeypatch):
    def reject(*_arguments, **_options):
        raise StoreFull("quota exceeded")

    outcome = cluster.run(
        on_entry=when_done("fetch-snapshot", lambda: monkeypatch.setattr(cluster.offsite_store, "put", reject))
    )

    [warning] = outcome.warnings
    assert "store offsite" in warning
    assert "snapshot copy --to offsite" in warning


def test_abort_warns_that_an_unreachable_store_may_record_more_steps(cluster):
    cluster.stop_at("place_data")
    disconnect(cluster.store)

    outcome = cluster.abort(ports=cluster.recovery_ports(state="office"), by=BOB, take_over=True)

    assert any("recover assess" in warning and "store main" in warning for warning in outcome.warnings)


def test_damaged_journal_is_reported_if_another_store_is_used_instead(cluster, tmp_path):
    cluster.stop_at("place_data")
    cluster.store.plant(max(key for key in cluster.store.keys if "/journal/" in key), b"damaged")

    entries = recovery_journal(cluster.both, "prod", state_dir=tmp_path / "office").entries(cluster.plan.recovery_id)

    assert len(entries) == cluster.journal_length(cluster.offsite)
    assert "store.skipped" in cluster.context.events.names
