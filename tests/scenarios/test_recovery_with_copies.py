"""Recoveries of a cluster that has several stores: the lock, the journal, the source data and the new snapshot."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import ALICE, BOB, OTHER_LOCK, RecoveryHarness, after_step, expected_entry_count
from etcd_dr.domain.recovery.execution.journal import EntryKind, RecoveryLock, RecoveryState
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
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.journal.lock import acquire_lock, read_lock, release_lock
from etcd_dr.workflows.journal.status import read_recoveries
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.clock import START_TIME
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser, make_signatures

THIRD_LOCK = RecoveryLock(recovery_id="20260820T050000Z-00000000000c", by=ALICE, place="/state", since=START_TIME)


@pytest.fixture
def recovery(recovery: RecoveryHarness) -> RecoveryHarness:
    """A planned restore of a snapshot that is in the stores `main` and `offsite`."""
    recovery.add_offsite_store()
    recovery.plan = recovery.restore_plan()
    return recovery


def disconnect(store: FakeObjectStore) -> None:
    store.faults.is_unreachable = True


def reconnect(store: FakeObjectStore) -> None:
    store.faults.is_unreachable = False


def empty(store: FakeObjectStore) -> None:
    for key in store.keys:
        store.lose(key)


def overwrite_everything(store: FakeObjectStore) -> None:
    for key in [*store.keys, "backups/v1/prod/recoveries/lock.json"]:
        store.add_object(key, b"damaged")


def deny_access(store: FakeObjectStore) -> None:
    store.fail_prefix("backups/", StoreDenied("access denied"))


def break_downloads(store: FakeObjectStore) -> None:
    store.faults.read_breaks_after_bytes = 100


def test_every_store_gets_the_lock_the_journal_and_the_new_cluster_id(recovery: RecoveryHarness) -> None:
    locks = []

    outcome = recovery.run(
        on_entry=after_step("fetch-snapshot", lambda: locks.extend(map(read_lock, recovery.combined_archive.per_store)))
    )

    assert outcome.warnings == ()
    assert [lock.recovery_id for lock in locks] == [recovery.plan.recovery_id] * 2
    for store in recovery.combined_archive.per_store:
        assert read_lock(store) is None
        assert recovery.journal_length(store) == expected_entry_count(recovery.plan)
        assert recovery.plan.expected.cluster_id in read_marker(store).etcd_cluster_ids


@pytest.mark.parametrize("fail", [disconnect, empty, overwrite_everything, deny_access, break_downloads])
def test_restores_from_the_copy_if_the_main_store_has_failed(
    recovery: RecoveryHarness, fail: Callable[[FakeObjectStore], None]
) -> None:
    fail(recovery.store)

    outcome = recovery.run()

    assert outcome.state is RecoveryState.FINISHED
    assert read_lock(recovery.offsite_archive) is None
    assert read_catalog(recovery.combined_archive).newest.summary.reason == "recovery"


def test_unreachable_store_is_reported_and_contacted_only_once(recovery: RecoveryHarness) -> None:
    disconnect(recovery.store)
    recovery.store.calls.clear()
    notes = []

    outcome = recovery.run(ports=replace(recovery.recovery_ports(), warn=notes.append))

    assert len(recovery.store.calls) == 1
    assert "store main" in notes[0]
    assert "snapshot copy --to main" in outcome.warnings[0]


def test_store_that_fails_partway_is_tried_again_only_at_the_end(recovery: RecoveryHarness) -> None:
    def fail():
        disconnect(recovery.store)
        recovery.store.calls.clear()

    outcome = recovery.run(on_entry=after_step("fetch-snapshot", fail))

    assert outcome.state == RecoveryState.FINISHED
    assert outcome.lag == 0
    assert len(recovery.store.calls) == 2


def test_store_that_returns_before_the_end_is_updated_and_unlocked(recovery: RecoveryHarness) -> None:
    def interrupt(entry):
        recovery.store.faults.is_unreachable = entry.number < 5

    recovery.run(on_entry=interrupt)

    assert recovery.journal_length(recovery.main_archive) == expected_entry_count(recovery.plan)
    assert read_lock(recovery.main_archive) is None


def test_final_snapshot_goes_to_the_copy_if_the_main_store_is_full(recovery: RecoveryHarness) -> None:
    recovery.store.fail("begin_upload", StoreFull("quota exceeded"))

    recovery.run()

    assert read_catalog(recovery.offsite_archive).newest.summary.reason == "recovery"


def test_emptied_store_keeps_the_earlier_cluster_ids(recovery: RecoveryHarness) -> None:
    empty(recovery.store)

    recovery.run()

    assert read_marker(recovery.main_archive) == read_marker(recovery.offsite_archive)


def test_store_of_another_cluster_is_not_modified(recovery: RecoveryHarness) -> None:
    marker = read_marker(recovery.offsite_archive).replace(etcd_cluster_ids=("abcdef",))
    recovery.offsite_archive.write(recovery.offsite_archive.layout.marker, marker)
    recovery.offsite_store.calls.clear()

    recovery.run()

    assert {operation for operation, _ in recovery.offsite_store.calls}.isdisjoint({"put", "begin_upload", "delete"})


def test_does_not_start_without_any_store(recovery: RecoveryHarness) -> None:
    disconnect(recovery.store)
    recovery.offsite_store.fail("put", StoreDenied("read-only credentials"))

    with pytest.raises(StoreUnreachable, match="read-only credentials") as raised:
        recovery.run()

    assert "--no-store-writes" in raised.value.next_step
    assert "stop_etcd" not in recovery.node_calls


@pytest.mark.parametrize("is_selected", [True, False])
def test_lock_in_any_store_blocks_the_recovery(recovery: RecoveryHarness, is_selected: bool) -> None:
    acquire_lock(recovery.offsite_archive, OTHER_LOCK)
    ports = recovery.recovery_ports()
    if not is_selected:
        ports = replace(
            ports, tools=ports.tools.with_archive(recovery.main_archive), unselected_stores=(recovery.offsite_archive,)
        )

    with pytest.raises(RecoveryLocked):
        recovery.run(ports=ports)

    assert read_lock(recovery.main_archive) is None
    assert read_lock(recovery.combined_archive) == OTHER_LOCK


def test_losing_the_race_for_the_second_store_releases_the_first(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = recovery.store.put

    def put_while_another_recovery_starts(*args, **options):
        acquire_lock(recovery.offsite_archive, OTHER_LOCK)
        return put(*args, **options)

    monkeypatch.setattr(recovery.store, "put", put_while_another_recovery_starts)

    with pytest.raises(RecoveryLocked):
        acquire_lock(recovery.combined_archive, THIRD_LOCK)

    assert read_lock(recovery.main_archive) is None
    assert read_lock(recovery.offsite_archive) == OTHER_LOCK


def test_recoveries_that_locked_different_stores_can_be_aborted_with_take_over(recovery: RecoveryHarness) -> None:
    disconnect(recovery.offsite_store)
    recovery.run_until_node_fails("place_data")
    reconnect(recovery.offsite_store)
    acquire_lock(recovery.offsite_archive, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        recovery.abort()
    outcome = recovery.abort(force_unlock=True)

    assert outcome.state is RecoveryState.ABORTED
    assert read_lock(recovery.main_archive) is None
    assert read_lock(recovery.offsite_archive) == OTHER_LOCK


@pytest.mark.parametrize("fail", [disconnect, empty, overwrite_everything])
def test_another_machine_resumes_from_the_copy(
    recovery: RecoveryHarness, fail: Callable[[FakeObjectStore], None]
) -> None:
    recovery.run_until_node_fails("place_data")
    fail(recovery.store)

    assert recovery.take_over().state is RecoveryState.FINISHED


def test_another_machine_aborts_from_the_copy(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("place_data")
    disconnect(recovery.store)

    outcome = recovery.abort(ports=recovery.recovery_ports(state="office"), by=BOB, force_unlock=True)

    assert outcome.state is RecoveryState.ABORTED
    assert read_lock(recovery.offsite_archive) is None


def test_unsigned_journal_in_the_copy_is_rejected(recovery: RecoveryHarness, tmp_path: Path) -> None:
    recovery.run_until_node_fails("place_data")
    disconnect(recovery.store)
    recovery.offsite_store.signatures = make_signatures(tmp_path, trusting=[SigningUser(tmp_path, "owner")])

    with pytest.raises(RecoveryNotVouched):
        recovery.take_over()


def test_stops_if_another_run_writes_to_the_journal_in_any_store(recovery: RecoveryHarness) -> None:
    def take_over_in_the_copy(entry):
        if entry.number == 1:
            StoreJournal(recovery.offsite_archive).append(entry.model_copy(update={"number": 2, "by": BOB}))

    with pytest.raises(Busy):
        recovery.run(on_entry=take_over_in_the_copy)


@pytest.fixture
def recovered(recovery: RecoveryHarness) -> RecoveryHarness:
    """A cluster whose main store was down when its recovery finished."""
    recovery.run(on_entry=after_step("fetch-snapshot", lambda: disconnect(recovery.store)))
    reconnect(recovery.store)
    assert read_lock(recovery.main_archive) is not None
    return recovery


def test_status_ignores_a_truncated_journal_and_a_leftover_lock(recovered: RecoveryHarness, tmp_path: Path) -> None:
    journal = recovery_journal(recovered.combined_archive, "prod", state_dir=tmp_path / "office")

    [status] = read_recoveries(journal, archive=recovered.combined_archive)

    assert status.state is RecoveryState.FINISHED
    assert read_lock(recovered.combined_archive) is None


def test_next_recovery_replaces_a_leftover_lock(recovered: RecoveryHarness) -> None:
    acquire_lock(recovered.combined_archive, OTHER_LOCK)

    assert read_lock(recovered.main_archive) == read_lock(recovered.offsite_archive) == OTHER_LOCK


def test_resuming_a_finished_recovery_cleans_up_the_store_that_was_down(recovered: RecoveryHarness) -> None:
    recovered.resume(state="office", by=BOB)

    assert read_lock(recovered.main_archive) is None
    assert recovered.journal_length(recovered.main_archive) == expected_entry_count(recovered.plan)


@pytest.mark.parametrize("fail", [disconnect, empty])
def test_fetch_jobs_use_the_copy_if_the_main_store_fails_after_the_download(
    recovery: RecoveryHarness, fail: Callable[[FakeObjectStore], None]
) -> None:
    urls = []

    def fetch_source(download, _on_progress, **_options):
        urls.append(download.presigned.url)

    for node in recovery.control_plane.nodes:
        node.min_fetch_bytes = 0
        node.fetch_source = fetch_source

    recovery.run(on_entry=after_step("fetch-snapshot", lambda: fail(recovery.store)))

    assert [recovery.offsite_archive.layout.data(recovery.snapshot.id) in url for url in urls] == [True] * 3


def make_immutable(store: FakeObjectStore, monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_recovery_is_taken_over_and_finished_with_only_an_immutable_store(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_immutable(recovery.offsite_store, monkeypatch)
    disconnect(recovery.store)
    recovery.run_until_node_fails("place_data")

    outcome = recovery.take_over()

    assert outcome.state is RecoveryState.FINISHED
    assert read_lock(recovery.offsite_archive) is None
    assert read_catalog(recovery.offsite_archive).newest.summary.reason == "recovery"
    assert read_combined_marker(recovery.offsite_archive).etcd_cluster_ids[-1] == recovery.plan.expected.cluster_id


def test_immutable_store_can_be_locked_again(recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    make_immutable(recovery.store, monkeypatch)
    acquire_lock(recovery.main_archive, OTHER_LOCK)
    release_lock(recovery.main_archive, OTHER_LOCK.recovery_id)

    acquire_lock(recovery.main_archive, THIRD_LOCK)

    assert read_lock(recovery.main_archive) == THIRD_LOCK
    with pytest.raises(RecoveryLocked):
        acquire_lock(recovery.main_archive, OTHER_LOCK)


def test_take_over_does_not_resume_while_another_recovery_holds_a_store(recovery: RecoveryHarness) -> None:
    disconnect(recovery.offsite_store)
    recovery.run_until_node_fails("place_data")
    reconnect(recovery.offsite_store)
    acquire_lock(recovery.offsite_archive, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        recovery.take_over()


def start_abort_in_the_copy(recovery: RecoveryHarness) -> None:
    """Write the first entry of an abort by a user who can reach only the copy."""
    journal = StoreJournal(recovery.offsite_archive)
    last = journal.entries(recovery.plan.recovery_id)[-1]
    journal.append(last.model_copy(update={"number": last.number + 1, "kind": EntryKind.ABORTING, "by": BOB}))


def test_takeover_supersedes_the_longer_journal_of_the_earlier_run(recovery: RecoveryHarness, tmp_path: Path) -> None:
    recovery.control_plane.node("cp2").drop_connection("place_data")
    recovery.run_expecting_failure(on_entry=after_step("fetch-snapshot", lambda: disconnect(recovery.offsite_store)))
    reconnect(recovery.offsite_store)
    start_abort_in_the_copy(recovery)

    [status] = read_recoveries(
        recovery_journal(recovery.combined_archive, "prod", state_dir=tmp_path / "new"), archive=None
    )

    assert recovery.journal_length(recovery.main_archive) > recovery.journal_length(recovery.offsite_archive)
    assert status.state is RecoveryState.ABORTING


def test_stops_if_it_was_taken_over_in_a_store_that_it_could_not_reach(recovery: RecoveryHarness) -> None:
    def interrupt(entry):
        recovery.offsite_store.faults.is_unreachable = entry.number < 5
        if entry.number == 5:
            start_abort_in_the_copy(recovery)
            recovery.clock.advance(600)

    with pytest.raises(Busy):
        recovery.run(on_entry=interrupt)

    assert "place_data" not in recovery.node_calls


def test_warns_if_a_store_is_unlocked_but_its_journal_is_incomplete(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject(*_arguments, **_options):
        raise StoreFull("quota exceeded")

    outcome = recovery.run(
        on_entry=after_step("fetch-snapshot", lambda: monkeypatch.setattr(recovery.offsite_store, "put", reject))
    )

    [warning] = outcome.warnings
    assert "store offsite" in warning
    assert "snapshot copy --to offsite" in warning


def test_abort_warns_that_an_unreachable_store_may_record_more_steps(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("place_data")
    disconnect(recovery.store)

    outcome = recovery.abort(ports=recovery.recovery_ports(state="office"), by=BOB, force_unlock=True)

    assert any("etcd-dr doctor" in warning and "store main" in warning for warning in outcome.warnings)


def test_damaged_journal_is_reported_if_another_store_is_used_instead(
    recovery: RecoveryHarness, tmp_path: Path
) -> None:
    recovery.run_until_node_fails("place_data")
    recovery.store.add_object(max(key for key in recovery.store.keys if "/journal/" in key), b"damaged")

    entries = recovery_journal(recovery.combined_archive, "prod", state_dir=tmp_path / "office").entries(
        recovery.plan.recovery_id
    )

    assert len(entries) == recovery.journal_length(recovery.offsite_archive)
    assert "store.skipped" in recovery.context.events.names
