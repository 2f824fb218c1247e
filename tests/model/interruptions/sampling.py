"""Selects cases, because playing all of them takes several CPU hours."""

from __future__ import annotations

import os
import random
from collections.abc import Hashable
from functools import cache

from model.interruptions.cases import Case, possible_cases
from model.interruptions.situations import SITUATIONS

SEED = random.randrange(1 << 32) if "ETCD_DR_TEST_NEW_EXAMPLES" in os.environ else 20270104


def random_case(platform: str, situation: str) -> Case:
    """Choose the event first, so that the events that are rarely possible are as likely as the others."""
    sample = random.Random(f"{SEED} {platform} {situation}")
    cases = list(possible_cases(platform, situation))
    event = sample.choice(sorted({case.event for case in cases}))
    return sample.choice([case for case in cases if case.event == event])


@cache
def covering_cases(situation: str) -> list[Case]:
    """Return a few cases that together have every combination in `_combinations`."""
    cases = [case for platform in SITUATIONS[situation].platforms for case in possible_cases(platform, situation)]
    random.Random(f"{SEED} {situation}").shuffle(cases)
    combinations = {case: _combinations(case) for case in cases}
    missing = set().union(*combinations.values())
    selected = []
    while missing:
        best = max(cases, key=lambda case: len(combinations[case] & missing))
        missing -= combinations[best]
        selected.append(best)
    return selected


def _combinations(case: Case) -> set[Hashable]:
    point = case.course.point(case.point)
    is_talos = case.platform == "talos"
    stage = "verified" if point.is_verified else point.harms
    return {
        (is_talos, point.step_kind),
        (is_talos, case.event),
        (case.platform, stage),
        (case.event, stage),
        (case.event, case.sequel),
    }
