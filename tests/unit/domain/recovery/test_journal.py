"""What the entries of a journal add up to, and what they and a lock say to somebody who only watches."""

from __future__ import annotations

from datetime import timedelta

import pytest

from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, JournalProgress, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.status import MonitoredRecovery, MonitoredRecoveryState
from fakes.clock import MORNING

ID = "20260820T040100Z-000000000001"
LOCK = RecoveryLock(recovery_id=ID, by="alice@home", place="/state", since=MORNING)


def journal(said: str) -> list[JournalEntry]:
    """Return entries a minute apart, written as `kind step, kind step`."""
    return [
        JournalEntry(
            recovery_id=ID, number=n, at=MORNING + timedelta(minutes=n), kind=EntryKind(kind), step=step, facts={"n": n}
        )
        for n, (kind, _, step) in enumerate((entry.partition(" ") for entry in said.split(", ")), start=1)
    ]


@pytest.mark.parametrize(
    ("said", "state", "done", "touched"),
    [
        pytest.param(
            "intent a, done a, intent b", "under-way", "a", "ab", id="a step without an end may have done anything"
        ),
        pytest.param(
            "intent a, done a, intent a", "under-way", "", "a", id="one that is carried out again is open again"
        ),
        pytest.param(
            "intent a, done a, intent b, aborting, undo-intent b, undone b",
            "aborting",
            "a",
            "a",
            id="one that was undone is no more",
        ),
        pytest.param("intent a, stopped a", "under-way", "", "a", id="a stop is no end"),
        pytest.param("finished", "finished", "", "", id="an end is an end"),
    ],
)
def test_entries_add_up(said: str, state: str, done: str, touched: str) -> None:
    progress = JournalProgress.of(journal(f"begun, {said}"))

    assert (progress.state, progress.done, progress.started_steps) == (state, set(done), tuple(touched))


def test_progress_remembers_facts_waits_and_a_failure_until_it_is_overcome() -> None:
    new, failed = JournalProgress.of([]), "begun, intent a, failed a"
    overcome = JournalProgress.of(journal(f"{failed}, intent a, done a, intent hand, stopped hand"))

    assert (new.state, new.started_at) == (RecoveryState.NEW, None)
    assert JournalProgress.of(journal(failed)).last_failure is not None
    assert (overcome.last_failure, overcome.facts["a"], overcome.paused_steps) == (None, {"n": 5}, {"hand"})
    assert {state for state in RecoveryState if state.is_terminal} == {"finished", "aborted"}


WATCHED = {
    "begun": "running",
    "begun, intent a": "running",
    "begun, intent a, failed a": "failed",
    "begun, intent a, intent b, failed a, done b": "failed",
    "begun, intent a, failed a, resumed": "running",
    "begun, intent a, failed a, resumed, intent a, done a": "running",
    "begun, intent a, failed a, aborting": "aborting",
    "begun, intent a, aborting, undo-intent a, failed a": "failed",
    "begun, intent a, aborting, undo-intent a, failed a, undo-intent a": "aborting",
    "begun, stopped a": "stopped",
    "begun, intent a, done a, finished": "finished",
    "begun, aborting, aborted": "aborted",
}


@pytest.mark.parametrize(("said", "state"), WATCHED.items())
def test_failure_lasts_until_somebody_goes_on_or_back(said: str, state: str) -> None:
    found = MonitoredRecovery.of(journal(said), lock=LOCK if state not in ("finished", "aborted") else None)

    assert (found.state.value, found.changed_at) == (state, journal(said)[-1].at)
    assert bool(found.next_step) is not found.state.is_over


def test_next_step_is_one_that_would_not_be_refused() -> None:
    """`resume` releases the lock of what is over; what never began, or goes back already, can only be aborted."""
    over, never_began = MonitoredRecovery.of(journal("begun, finished"), lock=LOCK), MonitoredRecovery.from_lock(LOCK)
    going_back = MonitoredRecovery.of(journal("begun, aborting, undo-intent a, failed a"), lock=LOCK)

    assert (over.state, never_began.state, never_began.changed_at) == (
        MonitoredRecoveryState.LOCKED,
        MonitoredRecoveryState.LOCKED,
        MORNING,
    )
    assert f"recover resume {ID}" in over.next_step
    assert f"recover abort {ID}" in never_began.next_step
    assert going_back.next_step == f"Finish aborting the recovery:\n  etcd-dr recover abort {ID}"


def test_long_words_of_a_step_are_one_line() -> None:
    first, last = journal("begun, failed a")

    found = MonitoredRecovery.of([first, last.model_copy(update={"detail": "x" * 500 + "\nand more"})], lock=LOCK)

    assert found.detail == "x" * 200
