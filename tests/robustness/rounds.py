"""Runs one round. Its choices depend only on the seed and the round number, so rounds are independent."""

from __future__ import annotations

import shutil
import time
import traceback
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from random import Random

from robustness.cluster import bootstrap
from robustness.disaster import inject
from robustness.environment import Environment, Settings, open_environment
from robustness.event_recovery import play_event_round
from robustness.event_scenario import choose_event_scenario
from robustness.harmless import HARMLESS_EVENTS, HarmlessLife
from robustness.properties import UndetectableDamage
from robustness.scenario import Scenario, choose_scenario, choose_sequence
from robustness.transcript import Transcript, Violation
from robustness.user import User

_SEQUENCE_DIGITS = (2, 3, 5, 7)
"""The last digits of the rounds that play a sequence instead of a combination of faults."""
_HARMLESS_REMAINDERS = (0, 11)
_EVENT_REMAINDERS = (8, 12, 14, 16)


@dataclass(frozen=True)
class RoundResult:
    """`failure` is empty if the round passed. Otherwise, it starts with the violation's code or `harness-error`."""

    seed: int
    number: int
    summary: str
    failure: str
    transcript: Path
    counts: Counter[tuple[str, str]]
    seconds: float


def is_event_round(number: int) -> bool:
    return number % 20 in _EVENT_REMAINDERS


def scenario_of(seed: int, number: int) -> Scenario:
    if is_event_round(number):
        return choose_event_scenario(Random(f"{seed}/{number}"))
    if number % 20 in _HARMLESS_REMAINDERS:
        random = Random(f"{seed}/{number}")
        events = random.sample(list(HARMLESS_EVENTS), k=random.randint(4, len(HARMLESS_EVENTS)))
        return Scenario(
            random.choice([["m1"], ["m1", "m2", "m3"]]),
            ["main"],
            has_change_log=False,
            disasters=[],
            harmless_events=events,
        )
    choose = choose_sequence if number % 10 in _SEQUENCE_DIGITS else choose_scenario
    return choose(Random(f"{seed}/{number}"))


def run_round(seed: int, number: int, parent: Path, settings: Settings) -> RoundResult:
    started_at = time.monotonic()
    directory = parent / f"seed-{seed}-round-{number}"
    directory.mkdir()
    transcript = Transcript(directory / "transcript.txt")
    scenario = scenario_of(seed, number)
    failure = ""
    try:
        with open_environment(scenario, directory, settings, transcript) as env:
            _play(env, scenario, f"{seed}/{number}")
    except UndetectableDamage:
        transcript.count("exemptions", "damaged value without an intact copy")
    except Violation as violation:
        failure = str(violation)
    except Exception as error:  # noqa: BLE001 - every other error is a fault of the test, and fails the run
        failure = f"harness-error: {type(error).__name__}: {error}"
        transcript.note(traceback.format_exc())
    transcript.count("rounds", failure.partition(":")[0] or "passed", failure)
    _delete_large_files(directory)
    shapes = " and ".join(disaster.shape for disaster in scenario.disasters) or "harmless events"
    summary = f"{shapes}, cluster of {len(scenario.names)}"
    if interference := scenario.interference:
        summary += f", {interference.event} while {interference.stage.value}, {interference.action}"
    return RoundResult(
        seed, number, summary, failure, transcript.path, transcript.counts, time.monotonic() - started_at
    )


def _play(env: Environment, scenario: Scenario, seed: str) -> None:
    env.transcript.count("setups", f"cluster of {len(scenario.names)}")
    if len(scenario.stores) > 1:
        env.transcript.count("setups", "second store")
    if scenario.has_change_log:
        env.transcript.count("setups", "change log")
    bootstrap(env.cluster.members)
    if scenario.interference:
        play_event_round(env, scenario.disasters[0], scenario.interference, seed)
        return
    if scenario.harmless_events:
        HarmlessLife(env, Random(f"{seed}/life")).play(scenario.harmless_events)
    for index, disaster in enumerate(scenario.disasters):
        if index:
            env.transcript.count("setups", "second disaster")
        inject(env, disaster, Random(f"{seed}/{index}/faults"))
        outcome = User(env, disaster, Random(f"{seed}/{index}/user")).recover()
        env.transcript.count("outcomes", outcome)
        # The next disaster starts with backups, which need the complete cluster and its own stores.
        if outcome != "healthy" or any(fault in ("foreign-store", "lose-store") for _, fault in disaster.stores):
            return


def _delete_large_files(directory: Path) -> None:
    """Delete the data directories and their copies, but keep the logs, the plans and the stores."""
    for pattern in ("**/nodes/*/data*", "saved-disk-*", "*state/*/recoveries/*/work"):
        for path in list(directory.glob(pattern)):
            shutil.rmtree(path, ignore_errors=True)
