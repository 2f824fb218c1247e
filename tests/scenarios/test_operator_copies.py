"""The operator's copying, failover, retention, repair and status for a cluster that has several stores."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from threading import Event

import pytest

from etcd_dr.config.cluster import ChangeLogSection, MassDeletionSection, RetentionSection
from etcd_dr.domain.changes.recording import RecordingState
from etcd_dr.domain.maintenance.plan import DefragmentationBlockReason
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import StoreDenied, StoreError, StoreFull, StoreMisconfigured, StoreUnreachable
from etcd_dr.operator.defragmentation import DefragmentationJob
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.web.api import cluster_document
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.clusters import MARKER_EXTENSION_PREFIX
from etcd_dr.workflows.journal.lock import acquire_lock
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from fakes.leadership import FakeLeadership
from scenarios.operator_with_copies import OperatorWithCopies

RECORDING = ChangeLogSection(enabled=True)
TIMEOUT_SECONDS = 60


@pytest.fixture
def operator(tmp_path: Path) -> OperatorWithCopies:
    return OperatorWithCopies(tmp_path)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_copies_snapshots_and_segments_to_every_store(operator: OperatorWithCopies) -> None:
    operator.restart(change_log=RECORDING)
    snapshot_id = operator.back_up()
    segment = operator.record_segment()
    assert operator.metric("etcd_dr_copy_lag_seconds", store="offsite") > 0

    operator.copy()

    for store in operator.stores:
        assert operator.catalog(store).newest_verified.id == snapshot_id
        assert list_changes(operator.archive(store)) == [segment]
        assert operator.metric("etcd_dr_copy_lag_seconds", store=store) == 0
    assert operator.metric("etcd_dr_copy_objects_total", store="vault", kind="snapshot") == 1
    assert operator.store_findings() == set()


def test_makes_no_requests_while_nothing_changes(operator: OperatorWithCopies) -> None:
    operator.restart(change_log=RECORDING)
    operator.back_up()
    operator.read_stores()
    for store in operator.stores.values():
        store.calls.clear()
    operator.clock.advance(600)

    operator.copy()

    assert [store.calls for store in operator.stores.values()] == [[], [], []]


def test_standby_reports_lag_but_does_not_copy(operator: OperatorWithCopies) -> None:
    operator.run_next_slot()
    operator.restart(leadership=FakeLeadership(term=None))

    operator.read_stores()
    operator.copy()

    assert operator.stores["offsite"].keys == []
    assert operator.metric("etcd_dr_copy_lag_seconds", store="offsite") > 0


def test_losing_leadership_stops_a_running_copy(operator: OperatorWithCopies) -> None:
    leadership = FakeLeadership(term=operator.term)
    operator.restart(leadership=leadership)
    operator.stores["offsite"].faults.on_chunk = lambda *_: setattr(leadership, "term", None)

    operator.back_up()

    assert operator.snapshot_ids("offsite") == []
    assert operator.store_findings() == set()


def test_unreachable_copy_is_reported_and_catches_up(operator: OperatorWithCopies) -> None:
    operator.back_up()
    operator.stores["offsite"].faults.is_unreachable = True
    for _ in range(2):
        operator.run_next_slot()
        operator.copy()
    assert operator.store_findings() == {("copy.unreadable", "offsite"), ("copy.lagging", "offsite")}
    main, offsite, vault = cluster_document(
        operator.scope.state, operator.scope.leadership, now=operator.clock.now()
    ).stores
    assert (main.snapshots, offsite.snapshots, vault.snapshots) == (3, 1, 3)
    assert offsite.lag_seconds >= timedelta(hours=1)

    operator.stores["offsite"].faults.is_unreachable = False
    operator.read_stores()
    operator.copy()

    assert operator.snapshot_ids("offsite") == operator.snapshot_ids("main")
    assert operator.store_findings() == set()


def test_failed_copy_is_retried_after_a_delay(operator: OperatorWithCopies) -> None:
    operator.stores["offsite"].faults.upload_dies_after_bytes = 10
    snapshot_id = operator.back_up()
    assert operator.store_findings() == {("copy.failing", "offsite")}

    operator.stores["offsite"].faults.upload_dies_after_bytes = None
    operator.clock.advance(60)
    operator.copy()

    assert operator.snapshot_ids("offsite") == [snapshot_id]
    assert operator.store_findings() == set()


class CountingLeadership(FakeLeadership):
    """Tracks the open terms, which would block the handover of a lease."""

    def __init__(self, term: Term) -> None:
        super().__init__(term=term)
        self.open_terms: list[Term | None] = []

    @contextmanager
    def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
        self.open_terms.append(self.term)
        try:
            yield self.term
        finally:
            self.open_terms.pop()


def test_hanging_upload_blocks_nothing_else(operator: OperatorWithCopies) -> None:
    leadership = CountingLeadership(operator.term)
    operator.restart(
        change_log=RECORDING, retention=RetentionSection(keep_last=1), copies_keep_last=1, leadership=leadership
    )
    is_hanging = Event()
    release = Event()

    def hang(_operation: str, key: str) -> None:
        if key.endswith("/data"):
            is_hanging.set()
            release.wait()

    operator.stores["offsite"].faults.on_chunk = hang
    loops = operator.controller.copy_loops
    loops.start()
    try:
        operator.run_next_slot()
        wait_until(is_hanging.is_set)

        newest = operator.run_next_slot()
        segment = operator.record_segment()

        assert operator.snapshot_ids("main") == [newest]
        wait_until(lambda: newest in operator.snapshot_ids("vault"))
        wait_until(lambda: segment in list_changes(operator.archive("offsite")))
        wait_until(lambda: not leadership.open_terms)
        loops.request_stop()
        loops.join(deadline=time.monotonic())
    finally:
        release.set()
        loops.request_stop()
        loops.join(deadline=time.monotonic() + TIMEOUT_SECONDS)


def test_last_segment_is_copied_at_shutdown(operator: OperatorWithCopies) -> None:
    operator.restart(change_log=RECORDING)
    operator.back_up()
    segment = operator.record_segment()
    operator.fakes.cancellation.cancel("SIGTERM")
    loops = operator.controller.copy_loops

    loops.start()
    loops.request_stop()
    loops.join(deadline=time.monotonic() + TIMEOUT_SECONDS)

    assert list_changes(operator.archive("offsite")) == [segment]


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        ("list", StoreUnreachable("connection refused")),
        ("list", StoreMisconfigured("the bucket does not exist")),
        ("begin_upload", StoreDenied("access denied")),
        ("begin_upload", StoreFull("quota exceeded")),
    ],
)
def test_unusable_main_store_fails_over_once_per_slot(
    operator: OperatorWithCopies, operation: str, error: StoreError
) -> None:
    operator.stores["main"].fail(operation, error, times=100)

    snapshot_id = operator.run_next_slot()
    operator.restart()
    operator.controller.check_schedule()
    operator.read_stores()
    operator.copy()

    assert operator.snapshot_ids("offsite") == operator.snapshot_ids("vault") == [snapshot_id]
    assert operator.metric("etcd_dr_store_probe_success", store="main") == 0
    assert operator.scope.state.readiness(operator.clock.now()).source.id == snapshot_id
    assert operator.scope.state.failures == 0


def test_snapshot_is_copied_back_after_the_outage(operator: OperatorWithCopies) -> None:
    first = operator.back_up()
    operator.stores["main"].faults.is_unreachable = True
    second = operator.back_up()

    operator.stores["main"].faults.is_unreachable = False
    operator.read_stores()
    operator.controller.check_schedule()
    operator.copy()

    assert operator.snapshot_ids("main") == [first, second]
    assert operator.metric("etcd_dr_store_probe_success", store="main") == 1


def test_status_omits_changes_that_only_the_unreachable_main_store_has(operator: OperatorWithCopies) -> None:
    operator.restart(change_log=RECORDING)
    base_id = operator.back_up()
    copied = operator.record_segment().name
    operator.copy()
    operator.clock.advance(600)
    now = operator.clock.now()
    operator.scope.update(recording=RecordingState(recording_id=base_id, covered_until=now, revision=copied.last + 9))
    assert operator.scope.state.known_changes(now).covered_until == now

    operator.stores["main"].faults.is_unreachable = True
    operator.controller.refresh()

    assert operator.scope.state.known_changes(now).covered_until == copied.until


def test_emptied_main_store_is_refilled_without_waiting_for_the_next_slot(operator: OperatorWithCopies) -> None:
    first = operator.back_up()
    for key in operator.stores["main"].keys:
        operator.stores["main"].lose(key)
    operator.clock.advance(60)

    operator.controller.check_schedule()
    operator.copy()

    assert first in operator.snapshot_ids("main")


def test_two_replicas_take_one_snapshot_in_the_copy(operator: OperatorWithCopies) -> None:
    operator.stores["main"].faults.is_unreachable = True
    term = replace(operator.term, mode=LeadershipMode.SURVIVAL)
    operator.restart(leadership=FakeLeadership(term=replace(term, holder="second")))
    second = operator.controller
    operator.restart(leadership=FakeLeadership(term=replace(term, holder="first")))
    operator.stores["offsite"].faults.on_chunk = lambda *_: second.check_schedule()

    operator.run_next_slot()

    assert len(operator.fakes.events.named("snapshot.committed")) == 1
    assert operator.fakes.events.named("slot.left_to_another")


def test_requested_snapshot_is_saved_and_pinned_in_the_first_working_copy(operator: OperatorWithCopies) -> None:
    operator.stores["main"].faults.is_unreachable = True
    operator.stores["offsite"].faults.is_unreachable = True

    saved = operator.controller.save_now(operator.term, SnapshotRunOrigin(labels={"uid": "1"}), pin_reason="upgrade")

    assert operator.catalog("vault").newest.pin.reason == "upgrade"
    assert operator.controller.find_by_label("uid", "1").id == saved.id


def test_snapshot_fails_with_the_main_stores_error_if_no_store_works(operator: OperatorWithCopies) -> None:
    for name, store in operator.stores.items():
        store.fail_prefix("", StoreDenied(name))

    operator.controller.check_schedule()

    assert operator.scope.state.failures == 1
    assert operator.scope.state.last_failure.message == "main"


def test_store_of_another_cluster_is_left_unchanged(operator: OperatorWithCopies) -> None:
    operator.restart(copies_keep_last=1)
    operator.back_up()
    offsite = operator.stores["offsite"]
    offsite.add_object(
        operator.layout.marker, canonical_json(operator.scope.main.marker.replace(etcd_cluster_ids=("1234",)))
    )
    keys = offsite.keys

    operator.back_up()
    operator.stores["main"].faults.is_unreachable = True
    newest = operator.back_up()
    operator.verify()

    assert offsite.keys == keys
    assert newest in operator.snapshot_ids("vault")
    assert ("copy.unreadable", "offsite") in operator.store_findings()


def test_copy_is_not_foreign_if_a_marker_extension_has_the_cluster_id(operator: OperatorWithCopies) -> None:
    operator.back_up()
    marker = operator.scope.main.marker
    extension = marker.replace(etcd_cluster_ids=("1234", *marker.etcd_cluster_ids))
    offsite = operator.stores["offsite"]
    offsite.add_object(operator.layout.marker, canonical_json(marker.replace(etcd_cluster_ids=("1234",))))
    offsite.add_object(f"{operator.layout.root}{MARKER_EXTENSION_PREFIX}1.json", canonical_json(extension))

    operator.read_stores()

    assert operator.store_findings() == set()


def test_each_store_applies_its_own_retention(operator: OperatorWithCopies) -> None:
    operator.restart(retention=RetentionSection(keep_last=1), copies_keep_last=2, change_log=RECORDING)

    snapshot_ids = [operator.back_up() for _ in range(3)]

    assert operator.snapshot_ids("main") == snapshot_ids[2:]
    assert operator.snapshot_ids("offsite") == snapshot_ids[1:]


def test_full_copy_is_pruned_to_make_space(operator: OperatorWithCopies) -> None:
    operator.restart(copies_keep_last=2)
    operator.back_up()
    second = operator.back_up()
    offsite = operator.stores["offsite"]
    offsite.faults.capacity_bytes = sum(len(offsite.body(key)) for key in offsite.keys) + 2000

    third = operator.back_up()

    assert operator.snapshot_ids("offsite") == [second, third]


def test_interrupted_uploads_are_swept_from_a_copy(operator: OperatorWithCopies) -> None:
    snapshot_id = operator.back_up()
    operator.stores["vault"].add_unfinished_upload(operator.layout.data(snapshot_id), started_at=operator.clock.now())

    operator.verify()

    assert list(operator.stores["vault"].unfinished_uploads(operator.layout.snapshots)) == []


def test_retention_honors_the_last_known_pin_of_an_unreachable_copy(operator: OperatorWithCopies) -> None:
    operator.restart(retention=RetentionSection(keep_last=1))
    first = operator.back_up()
    pin_snapshot(operator.archive("vault"), first, Pin(at=operator.clock.now(), by="alice", reason="audit"))
    operator.read_stores()
    operator.stores["vault"].faults.is_unreachable = True
    operator.read_stores()

    second = operator.run_next_slot()

    assert operator.snapshot_ids("main") == [first, second]


@pytest.mark.parametrize("is_main_down", [False, True])
def test_mass_deletion_is_pinned_before_a_copy_is_pruned(operator: OperatorWithCopies, is_main_down: bool) -> None:
    operator.restart(copies_keep_last=1, mass_deletion=MassDeletionSection(min_keys=20))
    good = operator.back_up()
    for number in range(80):
        operator.fakes.database.delete(b"/registry/pods/default/pod-%06d" % number)
    operator.fakes.set_database(operator.fakes.database)

    if is_main_down:
        operator.stores["main"].faults.is_unreachable = True
        operator.controller.save_now(operator.term, SnapshotRunOrigin())
    else:
        operator.fakes.take_snapshot()  # a snapshot from the CLI does not run the detection
    operator.read_stores()
    operator.copy()

    for store in ("offsite", "vault"):
        assert [snapshot.id for snapshot in operator.catalog(store).snapshots if snapshot.is_pinned] == [good]
    assert operator.scope.state.open_mass_deletion(operator.clock.now()) is not None


@pytest.mark.parametrize("selector", ["", "fresh"])
def test_drill_uses_a_copy_while_the_main_store_is_down(operator: OperatorWithCopies, selector: str) -> None:
    operator.back_up()
    operator.stores["main"].faults.is_unreachable = True

    operator.controller.drill_now(operator.term, SnapshotRunOrigin(), selector=selector)

    assert operator.catalog("offsite").last_good_drill_at is not None


def test_drill_makes_no_requests_to_the_copies_if_the_main_store_works(operator: OperatorWithCopies) -> None:
    operator.back_up()
    operator.stores["offsite"].calls.clear()

    outcome = operator.controller.drill_now(operator.term, SnapshotRunOrigin(), selector="")

    assert outcome.verification.passed
    assert operator.stores["offsite"].calls == []


def test_recovery_lock_in_a_copy_postpones_defragmentation(
    operator: OperatorWithCopies, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_dr.operator.defragmentation._COPY_READ_SECONDS", TIMEOUT_SECONDS)
    operator.back_up()
    for member in operator.fakes.cluster.members:
        member.database = bytes(10_000)
        member.db_in_use_bytes = 1_000
    operator.scope.watch.thresholds = Thresholds(fragmented_min_bytes=100)
    operator.scope.defragmentation_ports = lambda *_: pytest.fail("the defragmentation must not start")
    operator.controller.check_health()
    acquire_lock(
        operator.archive("vault"), RecoveryLock(recovery_id="r1", by="bob", place="/state", since=operator.clock.now())
    )

    DefragmentationJob(operator.scope).run()

    assert operator.scope.state.defragmentation_postponed_reason is DefragmentationBlockReason.RECOVERY
    assert operator.scope.state.recovery.value.recovery_id == "r1"


@pytest.mark.parametrize("store", ["main", "vault"])
def test_verification_repairs_snapshots_and_segments(operator: OperatorWithCopies, store: str) -> None:
    operator.restart(change_log=RECORDING)
    keys = [operator.layout.data(operator.back_up()), operator.record_segment().key(operator.layout)]
    operator.copy()
    for key in keys:
        operator.stores[store].flip_bit(key, offset=-1)
    # A failed result takes precedence over a passed result with the same timestamp.
    operator.stores[store].faults.on_chunk = lambda *_: operator.clock.advance(1)

    operator.verify()

    assert [operator.stores[store].body(key) for key in keys] == [operator.stores["offsite"].body(key) for key in keys]
    assert operator.catalog(store).newest.is_verified
    assert operator.metric("etcd_dr_copy_repairs_total", store=store, result="repaired") == 2
    assert operator.store_findings() == set()


def test_damage_that_cannot_be_repaired_stays_visible(operator: OperatorWithCopies) -> None:
    operator.restart(change_log=RECORDING)
    keys = [operator.layout.data(operator.back_up()), operator.record_segment().key(operator.layout)]
    operator.copy()
    vault = operator.stores["vault"]
    for key in keys:
        vault.flip_bit(key, offset=-1)
        vault.lock(key, legal_hold=True)
    vault.fail("begin_upload", StoreDenied("access denied"), times=100)
    vault.fail_key(keys[1], StoreDenied("access denied"))

    operator.verify()

    assert operator.metric("etcd_dr_copy_damaged_objects", store="vault") == 2
    assert ("copy.damaged", "vault") in operator.store_findings()
    assert operator.scope.state.catalog.newest.is_verified
