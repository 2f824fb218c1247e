"""A restore brings back the data that the user wants, after any sequence of disasters, snapshots and recoveries.

After only harmless events, no loss is reported, every snapshot is stored, and the restore asks nothing. A snapshot's ID,
its time and its revision select the same data, and no revision selects the data of another history.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from itertools import cycle, product
from pathlib import Path

import pytest

from model.sequences import EVENTS, HARMLESS_EVENTS, Player

_SEED = 20261230
_RANDOM_SAMPLE_SIZE = 10
_DISASTERS = [event for event in EVENTS if event.startswith(("disk", "starts", "old", "wrong", "rollback aborted"))]
_AFTERMATHS = [
    ("snapshot",),
    ("stores swapped",),
    ("restore aborted",),
    ("restore aborted", "snapshot", "prune to one"),
    ("snapshot", "many writes", "snapshot", "prune to one a day"),
    ("snapshot", "data accepted", "prune to one"),
    ("upgrade check", "prune to one"),
    ("rollback given up",),
    ("snapshot", "clock a year ahead", "snapshot", "prune to one"),
]
# A compaction can remove all evidence of a disaster (see the limits in docs/concepts/histories.md).
_MIXED_EVENTS = [event for event in EVENTS | HARMLESS_EVENTS if event != "compaction"]


def sampled_sequences(seed: int, count: int, events: Collection[str] = EVENTS) -> list[tuple[str, ...]]:
    """Return random sequences. Scheduled snapshots are frequent, because they turn a disaster into a stored history."""
    sample = random.Random(seed)
    weights = [5 if event == "snapshot" else 1 for event in events]
    return [tuple(sample.choices(list(events), weights, k=sample.randint(4, 12))) for _ in range(count)]


def label(events: Sequence[str]) -> str:
    return ", ".join(events)


_SEQUENCES = [
    *((disaster, *aftermath) for disaster, aftermath in product(_DISASTERS, _AFTERMATHS)),
    *sampled_sequences(_SEED, 60),
    *sampled_sequences(_SEED, 120, HARMLESS_EVENTS),
    *sampled_sequences(_SEED, 120, _MIXED_EVENTS),
]
# The sample has every disaster, aftermath and harmless event, and a few of the random sequences.
_SAMPLED_SEQUENCES = [
    *((disaster, *aftermath) for disaster, aftermath in zip(_DISASTERS, cycle(_AFTERMATHS))),
    *sampled_sequences(_SEED, _RANDOM_SAMPLE_SIZE),
    *((event, "quiet period", "writes", "snapshot") for event in HARMLESS_EVENTS if event not in EVENTS),
    *sampled_sequences(_SEED, _RANDOM_SAMPLE_SIZE, HARMLESS_EVENTS),
]


@pytest.mark.suite("model")
@pytest.mark.parametrize("events", _SAMPLED_SEQUENCES, ids=label)
def test_sampled_sequences(events: tuple[str, ...], tmp_path: Path) -> None:
    Player(tmp_path).play(events)


@pytest.mark.suite("model")
@pytest.mark.parametrize("events", sampled_sequences(_SEED + 1, 240), ids=label)
def test_more_random_sequences(events: tuple[str, ...], tmp_path: Path) -> None:
    Player(tmp_path).play(events)


@pytest.mark.suite("model")
@pytest.mark.parametrize("events", [events for events in _SEQUENCES if events not in _SAMPLED_SEQUENCES], ids=label)
def test_remaining_sequences(events: tuple[str, ...], tmp_path: Path) -> None:
    Player(tmp_path).play(events)
