"""Turns a seed into a history. The snapshots and restores affect the whole cluster, so ten seeds share a timeline."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from comparison import events
from comparison.tenant import Steps, Tenant

BATCH_SIZE = 10
TARGET = "target"
"""The snapshot that is restored both ways at the end."""

Event = Callable[[Tenant], Steps | None]


@dataclass(frozen=True)
class Play:
    """A period with `count` random events. Mistakes happen only in a period that a restore undoes."""

    count: int
    choices: tuple[Event, ...] = events.CHANGES


@dataclass(frozen=True)
class Save:
    snapshot: str


@dataclass(frozen=True)
class Restore:
    snapshot: str
    is_exact: bool


Timeline = tuple[Play | Save | Restore, ...]

_ANYTHING = events.CHANGES + events.MISTAKES
_OPENING = Play(3, events.OPENINGS)
_PLAIN = (_OPENING, Play(2), Save(TARGET), Play(6, _ANYTHING))


def _restored_before(*, is_exact: bool) -> Timeline:
    """The cluster has been restored before the snapshot."""
    undone = (Save("early"), Play(2, _ANYTHING), Restore("early", is_exact))
    return _OPENING, *undone, Play(1), Save(TARGET), Play(4, _ANYTHING)


def _restored_too_far(*, is_exact: bool) -> Timeline:
    """The wrong snapshot is restored first, so the cluster has a higher revision, but older contents."""
    return _OPENING, Save("early"), Play(4), Save(TARGET), Restore("early", is_exact), Play(2, _ANYTHING)


_TIMELINES = (
    *(_PLAIN, _restored_too_far(is_exact=True), _PLAIN, _restored_before(is_exact=False), _PLAIN),
    *(_PLAIN, _restored_too_far(is_exact=False), _PLAIN, _restored_before(is_exact=True), _PLAIN),
)


def timeline_of(seed: int) -> Timeline:
    return _TIMELINES[seed // BATCH_SIZE % len(_TIMELINES)]


def choose_events(seed: int, position: int) -> list[Event]:
    """Return the events of the period at this position of the timeline."""
    period = timeline_of(seed)[position]
    return random.Random(f"{seed}/{position}").choices(period.choices, k=period.count)


def play(tenant: Tenant, position: int) -> Steps:
    for number, event in enumerate(choose_events(tenant.seed, position)):
        tenant.random.seed(f"{tenant.seed}/{position}/{number}")
        yield from event(tenant) or ()
        yield from tenant.settle()


def has_last_minute_death(seed: int) -> bool:
    """Return whether a machine dies so shortly before the restore that Kubernetes may not have noticed."""
    return random.Random(f"{seed}/last minute").random() < 0.2


def describe(seed: int) -> str:
    parts = []
    for position, step in enumerate(timeline_of(seed)):
        is_period = isinstance(step, Play)
        parts += [event.__name__ for event in choose_events(seed, position)] if is_period else [str(step)]
    if has_last_minute_death(seed):
        parts.append("lose_node")
    return f"h{seed}: {', '.join(parts)}"
