"""Groups the steps of a plan into the few phases that the progress output shows.

A plan orders its steps more finely (`PlanStep.phase`), because that number also decides which steps run concurrently.
The phases here are derived for display only, and are not stored.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby

from etcd_dr.domain.recovery.steps import PlanStep, Purpose, TakeSnapshot
from etcd_dr.domain.text import format_count

_MAX_TITLE_LENGTH = 73  # With its counter, a title then fits in 80 columns.


@dataclass(frozen=True, slots=True)
class ProgressPhase:
    purpose: Purpose
    steps: tuple[PlanStep, ...]

    @property
    def title(self) -> str:
        own_steps = [step for step in self.steps if step.activity.purpose in (self.purpose, Purpose.ANY)]
        return _summarize(own_steps or self.steps)

    @property
    def undo_title(self) -> str:
        return _summarize([step for step in self.steps if step.undo] or self.steps)


def _summarize(steps: Sequence[PlanStep]) -> str:
    labeled = [step for step in steps if step.activity.label]
    if not labeled:
        return steps[0].title
    title = _join_labels(labeled, names_nodes=True)
    if len(title) <= _MAX_TITLE_LENGTH:
        return title
    return min(title, _join_labels(labeled, names_nodes=False), key=len)


def _join_labels(steps: Sequence[PlanStep], *, names_nodes: bool) -> str:
    labels = []
    for step in steps:
        names = dict.fromkeys(other.node for other in steps if other.kind == step.kind)
        nodes = ", ".join(names) if names_nodes else format_count(len(names), "node")
        snapshot = "safety snapshot" if isinstance(step, TakeSnapshot) and step.cluster_id else "snapshot"
        labels.append(step.activity.label.format(nodes=nodes, title=step.title, snapshot=snapshot))
    return "; ".join(dict.fromkeys(labels))


def group_into_phases(steps: Sequence[PlanStep]) -> list[ProgressPhase]:
    """Return the phases in plan order. Steps that run concurrently are always in the same phase."""
    phases: list[ProgressPhase] = []
    for _, concurrent in groupby(steps, key=lambda step: step.phase):
        concurrent_steps = tuple(concurrent)
        activities = (step.activity for step in concurrent_steps)
        purpose = max((activity.purpose for activity in activities if activity.label), default=Purpose.ANY)
        if not phases or _starts_phase(purpose, current=phases[-1].purpose):
            phases.append(ProgressPhase(purpose, concurrent_steps))
        else:
            phases[-1] = ProgressPhase(phases[-1].purpose, phases[-1].steps + concurrent_steps)
    return phases


def _starts_phase(purpose: Purpose, *, current: Purpose) -> bool:
    """Return whether steps start a new phase. Stopping a member or replacing its data is always announced."""
    if purpose is current:
        return False
    return purpose > current or purpose in (Purpose.STOP, Purpose.INSTALL) or current is Purpose.MANUAL
