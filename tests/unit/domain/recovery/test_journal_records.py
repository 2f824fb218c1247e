"""Interpreting and validating journal entries and plan files."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery.execution.journal import (
    MAX_PLAN_BYTES,
    EntryKind,
    JournalEntry,
    JournalProgress,
    parse_plan_file,
    plan_document,
    validate_entries,
)
from etcd_dr.errors import JournalDamaged
from fakes.clock import START_TIME

PLAN = make_empty_plan()


def entry(number: int, kind: EntryKind, step: str = "") -> JournalEntry:
    at = START_TIME + timedelta(minutes=number)
    return JournalEntry(recovery_id=PLAN.recovery_id, number=number, at=at, kind=kind, step=step)


@pytest.mark.parametrize("kind", [EntryKind.FINISHED, EntryKind.ABORTED])
def test_the_finish_time_is_the_time_of_the_final_entry(kind: EntryKind) -> None:
    first = entry(1, EntryKind.BEGUN)
    final = entry(2, kind)

    assert JournalProgress.of([first]).finished_at is None
    assert JournalProgress.of([first, final]).finished_at == final.at


def test_an_undone_step_is_no_longer_complete() -> None:
    entries = [
        entry(1, EntryKind.BEGUN),
        entry(2, EntryKind.INTENT, "stop-etcd"),
        entry(3, EntryKind.DONE, "stop-etcd"),
        entry(4, EntryKind.ABORTING),
        entry(5, EntryKind.UNDO_INTENT, "stop-etcd"),
        entry(6, EntryKind.UNDONE, "stop-etcd"),
    ]

    assert JournalProgress.of(entries).done == set()


def test_rejects_an_entry_of_another_recovery() -> None:
    with pytest.raises(JournalDamaged, match="belongs to a different recovery"):
        validate_entries([entry(1, EntryKind.BEGUN)], recovery_id="another", subject="journal")


def test_accepts_a_plan_file_only_up_to_the_size_limit() -> None:
    largest = json.dumps(plan_document(PLAN)).encode().ljust(MAX_PLAN_BYTES)

    assert parse_plan_file(largest, subject="plan.json") == PLAN
    with pytest.raises(JournalDamaged, match="too large"):
        parse_plan_file(largest + b" ", subject="plan.json")


def test_truncates_a_long_recorded_digest_in_the_error() -> None:
    body = json.dumps(plan_document(PLAN) | {"digest": "f" * 1000}).encode()

    with pytest.raises(JournalDamaged, match=r"recorded digest f{80}\)"):
        parse_plan_file(body, subject="plan.json")
