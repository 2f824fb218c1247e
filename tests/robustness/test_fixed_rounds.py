"""Rounds of the robustness test that were chosen for their faults."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from real.peers.local_cluster import EtcdBinaries
from robustness.events import EVENTS
from robustness.harmless import HARMLESS_EVENTS
from robustness.rounds import scenario_of

SEED = 1
# Each round, and the faults for which it was chosen.
ROUNDS = {
    299: {"inaccessible", "rollback"},  # A rollback next to a majority that keeps serving.
    21: {"bootstrap", "stop-again"},  # An emptied majority whose revision is close to the survivor's.
    50: {"fall-behind", "roll-back", "damage-wal", "second-store"},  # Only a damaged member has the newest writes.
    4: {"foreign-store", "rollback"},  # A rollback of a healthy cluster to another cluster's snapshot.
    18: {"wipe", "flip-snapshot"},  # The newest snapshot is damaged, and an older snapshot is intact.
    26: {"flip-value"},  # All members are stopped, and one has diverged.
    49: {"change-log", "second-disaster"},  # Only the change log has the newest writes.
    3: {"bootstrap", "snapshot", "abort"},  # The newest snapshot is of the cluster that lost its data.
    23: {"rollback", "abort", "prune"},  # The newest snapshot is the safety snapshot of the first attempt.
    73: {"wipe", "foreign-store", "second-store"},  # Only the second store is the cluster's own.
    15: {"flip-value", "restart", "change-log"},  # Two survivors differ.
}
HARMLESS_ROUNDS = [40, 60]
# Each round with an event during the recovery, and the situation, event, stage and action for which it was chosen.
EVENT_ROUNDS = {
    76: ("rollback", "writes", "preparing", "continue"),
    12: ("rollback", "another leader", "serving", "resume"),
    112: ("wiped-member", "restarted member", "preparing", "continue"),
    208: ("stopped-on-old-copies", "stopped members return", "preparing", "continue"),
    828: ("unmounted-volume", "stopped members return", "preparing", "resume"),
    528: ("majority-declared-lost", "lost members return", "preparing", "continue"),
    896: ("majority-declared-lost", "lost members return", "serving", "resume"),
    134: ("single-member-rollback", "added members", "preparing", "continue"),
    14: ("rollback", "removed member", "preparing", "continue"),
    168: ("majority-declared-lost", "manual restore", "preparing", "resume"),
    192: ("rollback", "manual restore", "preparing", "abort"),
    188: ("wiped-majority", "second recovery", "stopped", "resume"),
    108: ("single-member-rollback", "second attempt", "serving", "abort"),
}


def test_the_harmless_rounds_have_every_event() -> None:
    assert {event for number in HARMLESS_ROUNDS for event in scenario_of(SEED, number).harmless_events} == {
        *HARMLESS_EVENTS
    }


def test_the_event_rounds_have_every_event() -> None:
    assert {event for _, event, _, _ in EVENT_ROUNDS.values()} == {*EVENTS}


@pytest.mark.parametrize(("number", "expected"), EVENT_ROUNDS.items())
def test_an_event_round_plays_the_case_for_which_it_was_chosen(number: int, expected: tuple[str, ...]) -> None:
    scenario = scenario_of(SEED, number)
    interference = scenario.interference

    assert interference is not None
    assert (scenario.disasters[0].shape, interference.event, interference.stage.value, interference.action) == expected


@pytest.mark.parametrize(("number", "expected"), ROUNDS.items())
def test_a_fixed_round_has_the_faults_for_which_it_was_chosen(number: int, expected: set[str]) -> None:
    scenario = scenario_of(SEED, number)
    disaster = scenario.disasters[0]

    features = {
        "rollback": disaster.asks_for_rollback,
        "abort": disaster.aborts_first_attempt,
        "change-log": scenario.has_change_log,
        "second-store": len(scenario.stores) > 1,
        "second-disaster": len(scenario.disasters) > 1,
    }
    faults = {name for name, is_present in features.items() if is_present}
    faults.update(*disaster.members.values(), disaster.aftermath, (fault for _, fault in disaster.stores))
    assert expected <= faults


@pytest.mark.suite("crashes")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "rounds",
    [list(ROUNDS), HARMLESS_ROUNDS, list(EVENT_ROUNDS)],
    ids=["disasters", "harmless events", "events during a recovery"],
)
def test_fixed_rounds(etcd_binaries: EtcdBinaries, rounds: list[int]) -> None:
    tests = Path(__file__).parents[1]
    options = ["--etcd", etcd_binaries.etcd, "--keep-going", "--seed", SEED, "--round", *rounds]
    command = [sys.executable, "-m", "robustness", *map(str, options)]
    environment = {**os.environ, "PYTHONPATH": f"{tests}:{tests.parent}"}

    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate()
        finally:
            process.terminate()  # Unlike SIGKILL, this lets the rounds stop their members after a timeout.

    assert process.returncode == 0, output
    assert f"{len(rounds)} of {len(rounds)} rounds passed" in output
