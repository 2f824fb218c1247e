"""After a process is killed at any journal entry, another user can resume or abort with only the store.

By default, the tests use a seeded sample of entries. The `crashes` suite tests every entry.
tests/real/test_recovery_crashes.py uses real members and a real SIGKILL.
"""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import BOB, RecoveryHarness, expected_entry_count
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.domain.recovery.execution.journal import JournalEntry, JournalProgress, RecoveryState
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits, RecoveryPorts


@pytest.fixture(
    params=[pytest.param(3, id="sample"), pytest.param(None, id="all entries", marks=pytest.mark.suite("crashes"))]
)
def sample_size(request: pytest.FixtureRequest) -> int | None:
    """The number of journal entries at which to kill the process, or None for all entries."""
    return request.param  # type: ignore[no-any-return]


def sample_entries(numbers: range, sample_size: int | None) -> list[int]:
    return sorted(random.Random(len(numbers)).sample(numbers, min(sample_size or len(numbers), len(numbers))))


class Killed(BaseException):
    """Simulates SIGKILL. It is not an Exception, so the code under test does not handle it."""


class CrashingJournal(DirectoryJournal):
    """Kills the process after an entry is written locally, and before it is written to the store."""

    def __init__(self, root: Path, *, crash_after: int) -> None:
        super().__init__(root)
        self._crash_after = crash_after

    def append(self, entry: JournalEntry) -> None:
        if entry.number <= self._crash_after:
            super().append(entry)
        if entry.number >= self._crash_after:
            raise Killed


def crashing_ports(recovery: RecoveryHarness, state: str, *, crash_after: int) -> RecoveryPorts:
    """Return the ports of a process that is killed after the given entry.

    Steps run sequentially, because parallel steps would continue briefly and make the result nondeterministic.
    """
    journal = CrashingJournal(recovery.directory / state / "recoveries", crash_after=crash_after)
    return replace(recovery.recovery_ports(state=state, journal=journal), limits=RecoveryLimits(parallel_steps=1))


def make_recovery(directory: Path, *, has_data: bool = True) -> RecoveryHarness:
    directory.mkdir()
    recovery = RecoveryHarness(directory)
    if has_data:
        recovery.keep_old_data()
    return recovery


def run_until_killed(recovery: RecoveryHarness, number: int) -> None:
    with pytest.raises(Killed):
        recovery.run(ports=crashing_ports(recovery, "first", crash_after=number))


def assert_another_machine_can_abort(recovery: RecoveryHarness, before: list[object]) -> None:
    recovery.abort(ports=recovery.recovery_ports(state="office"), by=BOB, force_unlock=True)

    assert recovery.node_states == before, recovery.directory.name
    assert JournalProgress.of(recovery.journal).state is RecoveryState.ABORTED, recovery.directory.name
    assert not recovery.is_locked, recovery.directory.name


@pytest.mark.parametrize("has_data", [False, True])
def test_recovery_killed_after_any_entry_is_resumed(tmp_path: Path, has_data: bool, sample_size: int | None) -> None:
    last = expected_entry_count(make_recovery(tmp_path / "counted", has_data=has_data).plan)
    for number in sample_entries(range(1, last + 1), sample_size):
        recovery = make_recovery(tmp_path / f"after entry {number}", has_data=has_data)
        run_until_killed(recovery, number)

        recovery.take_over()

        assert recovery.is_recovered(), f"after entry {number}"
        assert JournalProgress.of(recovery.journal).state is RecoveryState.FINISHED, f"after entry {number}"


def test_recovery_killed_after_any_entry_but_the_last_is_aborted(tmp_path: Path, sample_size: int | None) -> None:
    for number in sample_entries(range(1, expected_entry_count(make_recovery(tmp_path / "counted").plan)), sample_size):
        recovery = make_recovery(tmp_path / f"after entry {number}")
        before = recovery.node_states
        run_until_killed(recovery, number)

        assert_another_machine_can_abort(recovery, before)


def test_abort_killed_after_any_entry_is_completed_by_another_abort(tmp_path: Path, sample_size: int | None) -> None:
    reference = make_recovery(tmp_path / "counted")
    before = reference.node_states
    killed_at = expected_entry_count(reference.plan) * 3 // 4
    run_until_killed(reference, killed_at)
    assert_another_machine_can_abort(reference, before)
    last_entry = reference.journal[-1].number
    assert last_entry > killed_at + killed_at // 2, "the abort wrote too few entries for a useful test"

    for number in sample_entries(range(killed_at + 1, last_entry + 1), sample_size):
        recovery = make_recovery(tmp_path / f"after entry {number}")
        run_until_killed(recovery, killed_at)
        with pytest.raises(Killed):
            recovery.abort(ports=crashing_ports(recovery, "second", crash_after=number), force_unlock=True)

        assert_another_machine_can_abort(recovery, before)
