"""Rounds of the robustness test that were chosen for their faults."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from real.peers.local_cluster import EtcdBinaries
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


def test_the_harmless_rounds_have_every_event() -> None:
    assert {event for number in HARMLESS_ROUNDS for event in scenario_of(SEED, number).harmless_events} == {
        *HARMLESS_EVENTS
    }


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
@pytest.mark.parametrize("rounds", [list(ROUNDS), HARMLESS_ROUNDS], ids=["disasters", "harmless events"])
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
