"""A recovery is safe if anything happens at any step, and a harmless event does not stop it.

A case runs the recovery of a situation (`situations.py`) up to a point of its plan (`cases.py`), optionally kills it,
and applies an event (`events.py`). The recovery then continues, is resumed or is aborted (`play.py`). The result is
compared with the simulator's own record (`world.py`, `invariants.py`).

For each situation, the `model` suite plays a sample that has each kind of step, each event at each stage, and each
event with each sequel. To play all cases whose IDs match a regular expression instead, set a variable:

    ETCD_DR_TEST_INTERRUPTIONS='talos/rollback/.*wipe.*/writes/' pytest tests/model/interruptions -k every_step

The expression `.` selects all cases. There are more than 40,000, and each takes up to a CPU second.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from model.interruptions.cases import Case, Sequel, possible_cases, undisturbed_course
from model.interruptions.invariants import find_violations
from model.interruptions.sampling import covering_cases, random_case
from model.interruptions.situations import SITUATIONS

pytestmark = pytest.mark.usefixtures("cached_yaml")

_PATTERN = os.environ.get("ETCD_DR_TEST_INTERRUPTIONS")
_PLANS = [(platform, name) for name, situation in SITUATIONS.items() for platform in situation.platforms]
_QUICK_PLANS = [
    ("systemd", "start"),
    ("local", "repair"),
    ("static-pod", "replace"),
    ("pods", "rebuild"),
    ("local", "restore"),
    ("static-pod", "rollback"),
    ("systemd", "restore without quorum"),
    ("talos", "rebuild"),
    ("talos", "rollback"),
    ("talos", "replace on a new machine"),
]
_REPORTED_BUGS = {
    "quorum returns": ("systemd", "restore without quorum", "build-data", "members return and write", Sequel.CONTINUE),
    "members join": ("static-pod", "rollback", "stage-data", "majority is added", Sequel.CONTINUE),
    "lost nodes return": ("talos", "rebuild", "build-data", "members return and write", Sequel.RESUME),
    "worker joins": ("talos", "rollback", "build-data", "worker joins", Sequel.RESUME),
    "aborted attempt has served": ("static-pod", "rollback", "verify-cluster", "writes", Sequel.ABORT),
}


def assert_invariants_hold(cases: Iterable[Case]) -> None:
    failures = []
    for case in cases:
        with TemporaryDirectory() as directory:
            try:
                violations = find_violations(case, Path(directory))
            except Exception as error:
                error.add_note(f"in the case {case}")
                raise
        failures += [f"{case}: {rule}: {detail}" for rule, detail in violations]
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize(
    ("platform", "situation", "step_kind", "event", "sequel"), _REPORTED_BUGS.values(), ids=_REPORTED_BUGS
)
def test_event_after_a_step(platform: str, situation: str, step_kind: str, event: str, sequel: Sequel) -> None:
    *_, point = (point for point in undisturbed_course(platform, situation).points if point.step_kind == step_kind)

    assert_invariants_hold([Case(platform, situation, point.name, event, sequel)])


@pytest.mark.parametrize(("platform", "situation"), _QUICK_PLANS)
def test_random_event_at_a_random_step(platform: str, situation: str) -> None:
    assert_invariants_hold([random_case(platform, situation)])


@pytest.mark.suite("model")
@pytest.mark.timeout(0 if _PATTERN else 300)
@pytest.mark.parametrize(("platform", "situation"), _PLANS)
def test_events_at_every_step(platform: str, situation: str) -> None:
    if _PATTERN:
        cases = [case for case in possible_cases(platform, situation) if re.search(_PATTERN, str(case))]
    else:
        cases = [case for case in covering_cases(situation) if case.platform == platform]

    assert_invariants_hold(cases)
