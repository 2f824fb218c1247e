"""Leader election while snapshots go to a copy because the main store is unreachable."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.changes.recording import RecordingState
from etcd_dr.domain.operator.leadership import LeaseTimings
from etcd_dr.errors import StoreDenied
from etcd_dr.operator import changes, jobs, segments
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.leadership import LeaseLeadership
from etcd_dr.operator.snapshots import SnapshotRunner
from etcd_dr.workflows.changes import record
from etcd_dr.workflows.changes.read import read_change_log
from fakes.leases import FakeLeaseApi
from scenarios.operator_with_copies import OperatorWithCopies


@pytest.fixture
def operator(tmp_path: Path) -> OperatorWithCopies:
    return OperatorWithCopies(tmp_path)


@pytest.fixture
def leadership(operator: OperatorWithCopies) -> LeaseLeadership:
    """Give the operator a lease that never expires, and a first snapshot in every store."""
    leadership = LeaseLeadership(
        clusters=["prod"],
        replica_name="leader",
        leases=FakeLeaseApi().connection(),
        timings=LeaseTimings(),
        context=operator.fakes.context,
        now=lambda: 0.0,
        check_schedule=lambda _: None,
    )
    leadership.run_round()
    operator.restart(leadership=leadership, change_log=ChangeLogSection(enabled=True))
    operator.back_up()
    return leadership


@pytest.fixture
def recorder(
    operator: OperatorWithCopies, leadership: LeaseLeadership, monkeypatch: pytest.MonkeyPatch
) -> ChangeRecording:
    monkeypatch.setattr(jobs, "_FIRST_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(segments, "_MAX_BACKOFF_SECONDS", 0.05)
    monkeypatch.setattr(changes, "_POLL_SECONDS", 0.01)
    monkeypatch.setattr(record, "_POLL_SECONDS", 0.01)
    fakes = operator.fakes
    return ChangeRecording(operator.scope, SnapshotRunner(operator.scope), connector=fakes.connector, feeds=fakes.feeds)


def advance_until(operator: OperatorWithCopies, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        operator.clock.advance(1)
        time.sleep(0.01)


def write_key(operator: OperatorWithCopies) -> int:
    database = operator.fakes.database
    database.put(b"/registry/configmaps/default/settings", b"changed")
    operator.fakes.set_database(database)
    return database.revision


def test_leader_keeps_its_lease_and_uploads_the_buffered_changes_after_the_outage(
    operator: OperatorWithCopies, leadership: LeaseLeadership, recorder: ChangeRecording
) -> None:
    with recorder:
        before_outage = write_key(operator)
        advance_until(operator, lambda: recorder.status.state.revision == before_outage)
        operator.stores["main"].faults.is_unreachable = True
        for copy in ("offsite", "vault"):
            operator.stores[copy].fail_prefix(operator.layout.changes, StoreDenied("access denied"))
        during_outage = write_key(operator)
        advance_until(operator, lambda: recorder.status.state.failure and recorder.status.state.waiting_bytes)

        for _ in range(6):
            operator.run_next_slot()
            leadership.run_round()
            assert leadership.leads("prod")
        operator.stores["main"].faults.is_unreachable = False
        advance_until(operator, lambda: recorder.status.state.revision == during_outage)

    assert len(operator.fakes.events.named("snapshot.failed_over")) == 6
    assert [span.last for span in read_change_log(operator.archive("main")).spans] == [during_outage]


@pytest.mark.parametrize("recording", [None, RecordingState()], ids=["not recording", "empty buffer"])
def test_leader_without_buffered_changes_lets_another_replica_try_the_main_store(
    operator: OperatorWithCopies, leadership: LeaseLeadership, recording: RecordingState | None
) -> None:
    operator.scope.update(recording=recording)
    operator.stores["main"].faults.is_unreachable = True
    is_leader = []

    for _ in range(3):
        operator.run_next_slot()
        leadership.run_round()
        is_leader.append(leadership.leads("prod"))

    assert is_leader == [True, True, False]
