"""The change log continues in a copy while the main store is unusable."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from threading import Event

import pytest

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.records import canonical_json
from etcd_dr.errors import RevisionUnavailable, StoreDenied, StoreError, StoreFull, StoreUnreachable
from etcd_dr.operator import changes, jobs, segments
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.snapshots import SnapshotRunner
from etcd_dr.workflows.changes import record
from etcd_dr.workflows.changes.read import read_change_log
from scenarios.operator_with_copies import OperatorWithCopies

DEADLINE_SECONDS = 120


@pytest.fixture
def operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OperatorWithCopies:
    monkeypatch.setattr(jobs, "_FIRST_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(segments, "_MAX_BACKOFF_SECONDS", 0.05)
    monkeypatch.setattr(segments, "_STORE_EVERY_SECONDS", 0.01)
    monkeypatch.setattr(changes, "_POLL_SECONDS", 0.01)
    monkeypatch.setattr(record, "_POLL_SECONDS", 0.01)
    # The number of segment groups must not depend on how far the clock advances while a test waits.
    monkeypatch.setattr("etcd_dr.workflows.changes.store.MAX_MERGED_DURATION", timedelta(days=1))
    return OperatorWithCopies(tmp_path)


def new_recorder(operator: OperatorWithCopies) -> ChangeRecording:
    """Restart the operator, and return its recorder."""
    operator.restart(change_log=ChangeLogSection(enabled=True))
    operator.read_stores()
    fakes = operator.fakes
    return ChangeRecording(operator.scope, SnapshotRunner(operator.scope), connector=fakes.connector, feeds=fakes.feeds)


def advance_until(operator: OperatorWithCopies, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, operator.fakes.events.names
        operator.clock.advance(1)
        time.sleep(0.01)


def write_key(operator: OperatorWithCopies) -> int:
    database = operator.fakes.database
    database.put(b"/registry/configmaps/default/settings", b"changed")
    operator.fakes.set_database(database)
    return database.revision


def can_restore(operator: OperatorWithCopies, store: str, revision: int) -> bool:
    log = read_change_log(operator.archive(store))
    return log.at_revision(revision, operator.catalog(store).snapshots) is not None


def record_write(operator: OperatorWithCopies, store: str) -> int:
    """Write a key, and return its revision after `store` alone can restore that revision."""
    revision = write_key(operator)
    advance_until(operator, lambda: can_restore(operator, store, revision))
    return revision


@pytest.mark.parametrize("error", [StoreUnreachable("timeout"), StoreDenied("access denied"), StoreFull("quota")])
def test_copy_receives_new_changes_and_the_changes_that_were_not_copied_yet(
    operator: OperatorWithCopies, error: StoreError
) -> None:
    base = operator.back_up()
    with new_recorder(operator):
        before = record_write(operator, "main")
        operator.stores["main"].fail("put", error, times=1000)

        during = record_write(operator, "offsite")
    operator.copy()

    assert can_restore(operator, "offsite", before)
    assert can_restore(operator, "vault", during)
    assert operator.snapshot_ids("offsite") == [base]
    assert ("copy.failing", "main") in operator.store_findings()


def test_hanging_upload_is_abandoned(operator: OperatorWithCopies, monkeypatch: pytest.MonkeyPatch) -> None:
    operator.back_up()
    operator.stores["vault"].faults.is_unreachable = True  # The last usable store has no time limit.
    release = Event()
    monkeypatch.setattr("etcd_dr.adapters.stores.time_limited.TIMEOUT_SECONDS", 0.1)
    monkeypatch.setattr(operator.stores["main"], "put", lambda *_, **__: release.wait())

    try:
        with new_recorder(operator):
            record_write(operator, "offsite")
    finally:
        release.set()

    assert operator.fakes.events.named("recording.store_failed")[0].fields["store"] == "main"


def test_recording_returns_after_the_main_store_has_caught_up(operator: OperatorWithCopies) -> None:
    operator.back_up()

    def copy_back() -> bool:
        operator.read_stores()
        operator.copy()
        return operator.scope.segment_store is operator.scope.main

    with new_recorder(operator):
        operator.stores["main"].faults.is_unreachable = True
        during = record_write(operator, "offsite")
        operator.stores["main"].faults.is_unreachable = False
        record_write(operator, "offsite")

        advance_until(operator, copy_back)
        record_write(operator, "main")

    assert can_restore(operator, "main", during)
    assert not operator.fakes.events.named("recording.gap")


def test_copy_that_lacks_earlier_segments_gets_a_base_snapshot(operator: OperatorWithCopies) -> None:
    operator.back_up()
    with new_recorder(operator):
        only_in_main = record_write(operator, "main")
    with new_recorder(operator):
        record_write(operator, "main")
        operator.stores["main"].faults.is_unreachable = True

        record_write(operator, "offsite")

    assert operator.catalog("offsite").newest.manifest.reason == "changes"
    assert not can_restore(operator, "offsite", only_in_main)
    operator.stores["main"].faults.is_unreachable = False
    operator.copy()
    assert can_restore(operator, "offsite", only_in_main)


def test_reports_that_the_copy_has_no_base_snapshot(operator: OperatorWithCopies) -> None:
    operator.run_next_slot()
    operator.stores["offsite"].fail("begin_upload", StoreDenied("access denied"), times=1000)
    with new_recorder(operator) as recorder:
        record_write(operator, "main")
        operator.stores["main"].faults.is_unreachable = True

        write_key(operator)
        advance_until(operator, lambda: recorder.status.state.failure)

    assert recorder.status.state.failure.code == RevisionUnavailable.code


def test_first_recording_starts_in_a_copy(operator: OperatorWithCopies) -> None:
    operator.stores["main"].faults.is_unreachable = True

    with new_recorder(operator):
        advance_until(operator, lambda: operator.snapshot_ids("offsite"))
        record_write(operator, "offsite")

    assert operator.stores["main"].keys == []


@pytest.mark.parametrize("is_main_still_down", [True, False])
def test_new_process_resumes_at_the_end_of_the_copy(operator: OperatorWithCopies, is_main_still_down: bool) -> None:
    base = operator.back_up()
    with new_recorder(operator):
        record_write(operator, "main")
        operator.stores["main"].faults.is_unreachable = True
        last = record_write(operator, "offsite")
    operator.stores["main"].faults.is_unreachable = is_main_still_down

    with new_recorder(operator):
        record_write(operator, "offsite")

    assert operator.fakes.events.named("recording.begun")[-1].fields["revision"] >= last
    assert [span.recording_id for span in read_change_log(operator.archive("offsite")).spans] == [base]


def test_copy_of_another_cluster_receives_no_changes(operator: OperatorWithCopies) -> None:
    operator.back_up()
    offsite = operator.stores["offsite"]
    marker = operator.scope.main.marker.replace(etcd_cluster_ids=("1234",))
    offsite.add_object(operator.layout.marker, canonical_json(marker))
    keys = offsite.keys
    operator.stores["main"].faults.is_unreachable = True

    with new_recorder(operator):
        record_write(operator, "vault")

    assert offsite.keys == keys
