"""Deriving the progress and the monitored state of a recovery from its journal and lock."""

from __future__ import annotations

from datetime import timedelta

import pytest

from etcd_dr.domain.recovery.execution.journal import (
    EntryKind,
    JournalEntry,
    JournalProgress,
    RecoveryLock,
    RecoveryState,
)
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from fakes.clock import START_TIME

ID = "20260820T040100Z-000000000001"
LOCK = RecoveryLock(recovery_id=ID, by="alice@home", place="/state", since=START_TIME)


def entry(kind: EntryKind, step: str = "") -> JournalEntry:
    return JournalEntry(recovery_id=ID, number=1, at=START_TIME, kind=kind, step=step)


def journal(*entries: JournalEntry) -> list[JournalEntry]:
    """Return a BEGUN entry followed by `entries`, numbered consecutively and one minute apart."""
    return [
        template.model_copy(
            update={"number": number, "at": START_TIME + timedelta(minutes=number), "facts": {"number": number}}
        )
        for number, template in enumerate([entry(EntryKind.BEGUN), *entries], start=1)
    ]


STEP_A_SUCCEEDS = [entry(EntryKind.INTENT, "a"), entry(EntryKind.DONE, "a")]
STEP_A_FAILS = [entry(EntryKind.INTENT, "a"), entry(EntryKind.FAILED, "a")]
UNDO_OF_A_FAILS = [entry(EntryKind.ABORTING), entry(EntryKind.UNDO_INTENT, "a"), entry(EntryKind.FAILED, "a")]


@pytest.mark.parametrize(
    ("entries", "state", "completed_steps", "started_steps"),
    [
        pytest.param(
            journal(*STEP_A_SUCCEEDS, entry(EntryKind.INTENT, "b")),
            RecoveryState.IN_PROGRESS,
            {"a"},
            ("a", "b"),
            id="unfinished step counts as started",
        ),
        pytest.param(
            journal(*STEP_A_SUCCEEDS, entry(EntryKind.INTENT, "a")),
            RecoveryState.IN_PROGRESS,
            set(),
            ("a",),
            id="repeated step is no longer complete",
        ),
        pytest.param(
            journal(
                *STEP_A_SUCCEEDS,
                entry(EntryKind.INTENT, "b"),
                entry(EntryKind.ABORTING),
                entry(EntryKind.UNDO_INTENT, "b"),
                entry(EntryKind.UNDONE, "b"),
            ),
            RecoveryState.ABORTING,
            {"a"},
            ("a",),
            id="undone step no longer counts as started",
        ),
        pytest.param(
            journal(entry(EntryKind.INTENT, "a"), entry(EntryKind.STOPPED, "a")),
            RecoveryState.IN_PROGRESS,
            set(),
            ("a",),
            id="stopped recovery is still in progress",
        ),
        pytest.param(journal(entry(EntryKind.FINISHED)), RecoveryState.FINISHED, set(), (), id="finished"),
    ],
)
def test_progress_tracks_the_state_and_the_steps(
    entries: list[JournalEntry], state: RecoveryState, completed_steps: set[str], started_steps: tuple[str, ...]
) -> None:
    progress = JournalProgress.of(entries)

    assert progress.state is state
    assert progress.done == completed_steps
    assert progress.started_steps == started_steps


def test_empty_journal_is_a_new_recovery() -> None:
    progress = JournalProgress.of([])

    assert progress.state is RecoveryState.NEW
    assert progress.started_at is None


def test_progress_tracks_facts_paused_steps_and_unresolved_failures() -> None:
    failed = JournalProgress.of(journal(*STEP_A_FAILS))
    retried = JournalProgress.of(
        journal(*STEP_A_FAILS, *STEP_A_SUCCEEDS, entry(EntryKind.INTENT, "manual"), entry(EntryKind.STOPPED, "manual"))
    )

    assert failed.last_failure is not None
    assert retried.last_failure is None
    assert retried.facts["a"] == {"number": 5}
    assert retried.paused_steps == {"manual"}


def test_only_finished_and_aborted_are_terminal_states() -> None:
    assert {state for state in RecoveryState if state.is_terminal} == {RecoveryState.FINISHED, RecoveryState.ABORTED}


@pytest.mark.parametrize(
    ("entries", "lock", "state"),
    [
        pytest.param(journal(), LOCK, MonitoredRecoveryState.RUNNING, id="just started"),
        pytest.param(journal(entry(EntryKind.INTENT, "a")), LOCK, MonitoredRecoveryState.RUNNING, id="step running"),
        pytest.param(journal(*STEP_A_FAILS), LOCK, MonitoredRecoveryState.FAILED, id="step failed"),
        pytest.param(
            journal(
                entry(EntryKind.INTENT, "a"),
                entry(EntryKind.INTENT, "b"),
                entry(EntryKind.FAILED, "a"),
                entry(EntryKind.DONE, "b"),
            ),
            LOCK,
            MonitoredRecoveryState.FAILED,
            id="parallel step succeeded after a failure",
        ),
        pytest.param(
            journal(*STEP_A_FAILS, entry(EntryKind.RESUMED)), LOCK, MonitoredRecoveryState.RUNNING, id="resumed"
        ),
        pytest.param(
            journal(*STEP_A_FAILS, entry(EntryKind.RESUMED), *STEP_A_SUCCEEDS),
            LOCK,
            MonitoredRecoveryState.RUNNING,
            id="retry succeeded",
        ),
        pytest.param(
            journal(*STEP_A_FAILS, entry(EntryKind.ABORTING)), LOCK, MonitoredRecoveryState.ABORTING, id="aborting"
        ),
        pytest.param(
            journal(entry(EntryKind.INTENT, "a"), *UNDO_OF_A_FAILS),
            LOCK,
            MonitoredRecoveryState.FAILED,
            id="undo failed",
        ),
        pytest.param(
            journal(entry(EntryKind.INTENT, "a"), *UNDO_OF_A_FAILS, entry(EntryKind.UNDO_INTENT, "a")),
            LOCK,
            MonitoredRecoveryState.ABORTING,
            id="undo retried",
        ),
        pytest.param(journal(entry(EntryKind.STOPPED, "a")), LOCK, MonitoredRecoveryState.STOPPED, id="stopped"),
        pytest.param(
            journal(*STEP_A_SUCCEEDS, entry(EntryKind.FINISHED)), None, MonitoredRecoveryState.FINISHED, id="finished"
        ),
        pytest.param(
            journal(entry(EntryKind.ABORTING), entry(EntryKind.ABORTED)),
            None,
            MonitoredRecoveryState.ABORTED,
            id="aborted",
        ),
    ],
)
def test_monitored_state_follows_the_journal(
    entries: list[JournalEntry], lock: RecoveryLock | None, state: MonitoredRecoveryState
) -> None:
    monitored = MonitoredRecovery.of(entries, lock=lock)

    assert monitored.state is state
    assert monitored.changed_at == entries[-1].at
    assert bool(monitored.next_step) is not state.is_over


def test_suggests_resume_to_release_the_lock_of_a_finished_recovery() -> None:
    monitored = MonitoredRecovery.of(journal(entry(EntryKind.FINISHED)), lock=LOCK)

    assert monitored.state is MonitoredRecoveryState.LOCKED
    assert f"recover resume {ID}" in monitored.next_step


def test_suggests_abort_for_a_lock_without_a_journal() -> None:
    monitored = MonitoredRecovery.from_lock(LOCK)

    assert monitored.state is MonitoredRecoveryState.LOCKED
    assert monitored.changed_at == START_TIME
    assert f"recover abort {ID}" in monitored.next_step


def test_suggests_only_abort_after_a_failed_abort() -> None:
    monitored = MonitoredRecovery.of(journal(*UNDO_OF_A_FAILS), lock=LOCK)

    assert monitored.next_step == f"Finish aborting the recovery:\n  etcd-dr recover abort {ID}"


def test_long_failure_detail_is_truncated_to_one_line() -> None:
    failure = entry(EntryKind.FAILED, "a").model_copy(update={"detail": "x" * 500 + "\nand more"})

    monitored = MonitoredRecovery.of(journal(failure), lock=LOCK)

    assert monitored.detail == "x" * 200


def test_remembers_the_steps_that_were_undone():
    entries = journal(*STEP_A_SUCCEEDS, entry(EntryKind.INTENT, "b"), entry(EntryKind.UNDONE, "b"))

    assert JournalProgress.of(entries).undone_steps == {"b"}
