"""The process is killed after any entry of its journal; somebody else goes on, or goes back, with the store alone.

A few entries by chance, the same each time; `make test-all` has every one. With real members and a real SIGKILL:
tests/real/test_recovery_crashes.py.
"""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import BOB, RecoveryHarness, entry_count
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.domain.recovery.journal import JournalEntry, JournalProgress, RecoveryState
from etcd_dr.workflows.recovery.execution import RecoveryLimits, RecoveryPorts


@pytest.fixture(params=[pytest.param(3, id="some"), pytest.param(None, id="every", marks=pytest.mark.matrix)])
def most(request: pytest.FixtureRequest) -> int | None:
    """After how many entries a process is killed."""
    return request.param  # type: ignore[no-any-return]


def chosen(numbers: range, most: int | None) -> list[int]:
    return sorted(random.Random(len(numbers)).sample(numbers, min(most or len(numbers), len(numbers))))


class Killed(BaseException):
    """No code of ours catches this one, as none can catch SIGKILL."""


class DyingJournal(DirectoryJournal):
    """Ends its process as soon as an entry is kept here: before the store has it, and before anything else is done."""

    def __init__(self, root: Path, *, dies_after: int) -> None:
        super().__init__(root)
        self._dies_after = dies_after

    def append(self, entry: JournalEntry) -> None:
        if entry.number <= self._dies_after:
            super().append(entry)
        if entry.number >= self._dies_after:
            raise Killed


def dying_ports(world: RecoveryHarness, place: str, *, dies_after: int) -> RecoveryPorts:
    """Return the ports of a process that is killed after this entry, on a machine of its own.

    One step at a time: those beside it would still act for a moment, and not the same ones each time.
    """
    journal = DyingJournal(world.directory / place / "recoveries", dies_after=dies_after)
    return replace(world.recovery_ports(state=place, journal=journal), limits=RecoveryLimits(parallel_steps=1))


def world_at(directory: Path, *, has_data: bool = True) -> RecoveryHarness:
    directory.mkdir()
    world = RecoveryHarness(directory)
    if has_data:
        world.keep_old_data()
    return world


def kill(world: RecoveryHarness, number: int) -> None:
    with pytest.raises(Killed):
        world.run(ports=dying_ports(world, "first", dies_after=number))


def abort_elsewhere(world: RecoveryHarness, before: list[object]) -> None:
    world.abort(ports=world.recovery_ports(state="office"), by=BOB, take_over=True)

    assert world.node_states == before, world.directory.name
    assert JournalProgress.of(world.journal).state is RecoveryState.ABORTED, world.directory.name
    assert not world.is_locked, world.directory.name


@pytest.mark.parametrize("has_data", [pytest.param(False, marks=pytest.mark.slow), True])
def test_recovery_killed_after_any_entry_is_resumed(tmp_path: Path, has_data: bool, most: int | None) -> None:
    last = entry_count(world_at(tmp_path / "counted", has_data=has_data).plan)
    for number in chosen(range(1, last + 1), most):
        world = world_at(tmp_path / f"after entry {number}", has_data=has_data)
        kill(world, number)

        world.take_over()

        assert world.is_recovered(), f"after entry {number}"
        assert JournalProgress.of(world.journal).state is RecoveryState.FINISHED, f"after entry {number}"


def test_recovery_killed_after_any_entry_but_the_last_is_aborted(tmp_path: Path, most: int | None) -> None:
    for number in chosen(range(1, entry_count(world_at(tmp_path / "counted").plan)), most):
        world = world_at(tmp_path / f"after entry {number}")
        before = world.node_states
        kill(world, number)

        abort_elsewhere(world, before)


def test_abort_killed_after_any_entry_is_finished_by_the_next_one(tmp_path: Path, most: int | None) -> None:
    whole = world_at(tmp_path / "counted")
    before, begun = whole.node_states, entry_count(whole.plan) * 3 // 4
    kill(whole, begun)
    abort_elsewhere(whole, before)
    ended = whole.journal[-1].number
    assert ended > begun + begun // 2, "an abort has hardly any entry"

    for number in chosen(range(begun + 1, ended + 1), most):
        world = world_at(tmp_path / f"after entry {number}")
        kill(world, begun)
        with pytest.raises(Killed):
            world.abort(ports=dying_ports(world, "second", dies_after=number), take_over=True)

        abort_elsewhere(world, before)
