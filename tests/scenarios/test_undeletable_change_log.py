"""Tests for a change log whose segments cannot be deleted, so that the parts of each merged segment remain."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.changes.change_log import ChangeLog, Segment
from etcd_dr.workflows.changes import read
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from fakes.catalog import snapshot
from fakes.codec import FakeEncoder
from fakes.signers import SigningUser
from scenarios.test_stored_changes import DAY, HUGE_REVISION, MINUTE, NEXT_REVISION, NOON, StoredLog

GROUPS = 30
GROUP_DURATION = 10 * MINUTE


@pytest.fixture(autouse=True)
def low_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read, "MAX_SEGMENTS", 100)
    monkeypatch.setattr(read, "MAX_UNFILTERED_SEGMENTS", 20)


def record_with_parts(log: StoredLog, *, is_idle: bool = False) -> list[Segment]:
    """Store ten parts and a merged segment for each group, and return the merged segments."""

    def record(start: timedelta, duration: timedelta) -> Segment:
        if not is_idle:
            return log.record(NOON + start, NOON + start + duration)
        batch = RecordedBatch(NEXT_REVISION, NEXT_REVISION - 1, NOON + start, NOON + start + duration, 0, b"", "1")
        return store_segment(log.env.archive, log.snapshots[0].id, batch, encoder=FakeEncoder(), previous=None)[0]

    for minute in range(10 * GROUPS):
        record(minute * MINUTE, MINUTE)
    return [record(group * GROUP_DURATION, GROUP_DURATION) for group in range(GROUPS)]


@pytest.mark.parametrize("is_idle", [False, True])
@pytest.mark.parametrize("is_signed", [False, True])
def test_entire_log_stays_readable(tmp_path: Path, is_signed: bool, is_idle: bool) -> None:
    log = StoredLog(days=1, signer=SigningUser(tmp_path, "operator") if is_signed else None)
    merged = record_with_parts(log, is_idle=is_idle)

    [window] = log.read().recovery_windows(log.snapshots)

    assert (window.since, window.until) == (NOON - DAY, merged[-1].name.until)
    assert set(merged) <= set(log.list_segments())


def test_forged_segment_hides_no_genuine_segment(tmp_path: Path) -> None:
    log = StoredLog(days=1, signer=SigningUser(tmp_path, "operator"))
    merged = record_with_parts(log)
    log.record_as(SigningUser(tmp_path, "intruder"), NOON - 2 * DAY, NOON + DAY, first=1, last=HUGE_REVISION)

    assert log.read().spans == ChangeLog.of([*log.genuine_segments, *merged]).spans


def test_parts_are_pruned_with_their_merged_segments_once_deletion_is_allowed() -> None:
    log = StoredLog(days=1)
    record_with_parts(log)
    log.env.clock.advance(5 * DAY.total_seconds())
    log.env.add_stored_snapshot(snapshot(NOON + 5 * DAY))

    log.prune(keep_last=1)

    assert list(log.store.list(log.env.layout.changes)) == []
