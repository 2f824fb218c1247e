"""A restore brings back the data that the user wants, after any sequence of disasters, snapshots and recoveries."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import pytest

from model.sequences import EVENTS, Player

_SEED = 20261230
_QUICK_SAMPLES = 10
_DISASTERS = [event for event in EVENTS if event.startswith(("disk", "starts", "old", "wrong", "rollback aborted"))]
_AFTERMATHS = [
    ("snapshot",),
    ("stores swapped",),
    ("restore aborted",),
    ("restore aborted", "snapshot", "prune to one"),
    ("snapshot", "many writes", "snapshot", "prune to one a day"),
    ("snapshot", "data accepted", "prune to one"),
]


def sampled_sequences(seed: int, count: int) -> list[tuple[str, ...]]:
    """Return random sequences. Scheduled snapshots are frequent, because they turn a disaster into a stored history."""
    sample = random.Random(seed)
    weights = [5 if event == "snapshot" else 1 for event in EVENTS]
    return [tuple(sample.choices(list(EVENTS), weights, k=sample.randint(4, 12))) for _ in range(count)]


def label(events: Sequence[str]) -> str:
    return ", ".join(events)


_DISASTER_SEQUENCES = [(disaster, *aftermath) for disaster, aftermath in product(_DISASTERS, _AFTERMATHS)]
_RANDOM_SEQUENCES = sampled_sequences(_SEED, 60) + sampled_sequences(_SEED + 1, 240)


@pytest.mark.parametrize("events", _DISASTER_SEQUENCES, ids=label)
def test_each_disaster_with_each_aftermath(events: tuple[str, ...], tmp_path: Path) -> None:
    Player(tmp_path).play(events)


@pytest.mark.parametrize("events", _RANDOM_SEQUENCES[:_QUICK_SAMPLES], ids=label)
def test_random_sequences(events: tuple[str, ...], tmp_path: Path) -> None:
    Player(tmp_path).play(events)


@pytest.mark.slow
@pytest.mark.parametrize("events", _RANDOM_SEQUENCES[_QUICK_SAMPLES:], ids=label)
def test_more_random_sequences(events: tuple[str, ...], tmp_path: Path) -> None:
    Player(tmp_path).play(events)
