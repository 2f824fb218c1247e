"""Derives the cases from an undisturbed run of each plan, so that a new step is covered automatically."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from functools import cache
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import VerifyClusterStep
from model.interruptions.events import EVENTS
from model.interruptions.site import User
from model.interruptions.situations import ALL_SITUATIONS
from model.interruptions.world import Harm


class Sequel(StrEnum):
    """How the recovery proceeds after the event. Unless it continues, its process is killed before the event."""

    CONTINUE = "continue"
    RESUME = "resume"
    RESUME_ELSEWHERE = "resume elsewhere"
    """A minute later, on a machine that has only the store."""
    ABORT = "abort"
    """The user then starts a second recovery."""


@dataclass(frozen=True)
class Case:
    """`point` is "before STEP", or "after STEP" if the step has taken effect but the journal does not show that yet."""

    platform: str
    situation: str
    point: str
    event: str
    sequel: Sequel

    def __str__(self) -> str:
        return "/".join(vars(self).values())

    @classmethod
    def parse(cls, text: str) -> Case:
        *fields, sequel = text.split("/")
        return cls(*fields, Sequel(sequel))

    @property
    def course(self) -> Course:
        return undisturbed_course(self.platform, self.situation)


@dataclass(frozen=True)
class Point:
    """A point of an undisturbed run, with the events that are possible there and the harm that was done before it."""

    name: str
    step_kind: str
    events: tuple[str, ...]
    harms: frozenset[Harm]
    is_verified: bool


@dataclass(frozen=True)
class Course:
    plan: Plan
    points: tuple[Point, ...]

    def point(self, name: str) -> Point:
        return next(point for point in self.points if point.name == name)

    def from_point(self, name: str) -> tuple[Point, ...]:
        return self.points[self.points.index(self.point(name)) :]

    def is_too_late(self, name: str, *harms: Harm) -> bool:
        """Return whether the first step that does such harm has started by this point, or is just starting."""
        point, *later = self.from_point(name)
        return bool((later[0] if later else point).harms & set(harms))


def point_name(entry: JournalEntry) -> str:
    """Return the name of the point at which the entry is about to be written, or "" if it is not such a point."""
    side = {EntryKind.INTENT: "before", EntryKind.DONE: "after"}.get(entry.kind)
    return f"{side} {entry.step}" if side and entry.step else ""


@cache
def undisturbed_course(platform: str, situation: str) -> Course:
    points: dict[str, Point] = {}

    def record_point(entry: JournalEntry) -> None:
        if name := point_name(entry):
            step = plan.step(entry.step)
            events = tuple(label for label, event in EVENTS.items() if event.subject(site))
            harms = frozenset(action.harm for action in site.world.truth.actions)
            verifies = entry.kind is EntryKind.DONE and isinstance(step, VerifyClusterStep)
            is_verified = verifies or any(point.is_verified for point in points.values())
            points.setdefault(name, Point(name, step.kind, events, harms, is_verified))

    with TemporaryDirectory() as directory:
        site = ALL_SITUATIONS[situation].create(platform, Path(directory))
        user = User("alice", before_entry=record_point)
        plan = site.plan(user, ALL_SITUATIONS[situation].options)
        site.run(user, plan)
    assert len(points) == 2 * len(plan.steps)
    return Course(plan, tuple(points.values()))


def possible_cases(platform: str, situation: str) -> Iterator[Case]:
    for point in undisturbed_course(platform, situation).points:
        for event, sequel in product(point.events, Sequel):
            if not (sequel is Sequel.CONTINUE and EVENTS[event].needs_kill):
                yield Case(platform, situation, point.name, event, sequel)
