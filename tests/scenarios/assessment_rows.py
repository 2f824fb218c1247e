"""A situation of a broken cluster as a row: what befell it, what is seen and advised, and what else must hold.

    "a wiped member is replaced": Row("wipe cp2", "held, cp2 wiped: replace cp2", {"loss.revisions": 0}),

1. Orders for `PlanningHarness` (see `rows.bend`).
2. The quorum; whether there is a dispute, or we are blind; each member that is not as well as the quorum lets it be,
   with the cause; and what is recommended where nobody asks for anything. A row that only asks may leave it out.
3. Values by their path, which begins at a member (`cp2.evidence`), a way (`restore.obstacle`), a kind of step
   (`start-etcd.node`) or an attribute of `Look`. A number picks from a list, and a name is taken from each of it.
   In expected text `...` stands for anything, and lists are joined by spaces; `Lacks` names text that must not occur.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from itertools import groupby
from typing import Any

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, RecoveryMethod
from etcd_dr.domain.recovery.histories import describe_histories, list_histories
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.report import unrecovered_members
from etcd_dr.errors import NothingPossible, UsageError
from etcd_dr.workflows.recovery.executor import STEP_HANDLERS
from etcd_dr.workflows.recovery.plan import propose_recovery
from rows import bend


@dataclass(frozen=True)
class Lacks:
    text: str


class Look:
    """One look at a world, and what follows from it. Plan and ways are those that were asked for."""

    def __init__(self, world: PlanningHarness) -> None:
        self.world, self.survey = world, world.assess()
        self.seen = self.survey.assessment
        self.ways = world.propose(self.survey)
        self.has_asked = world.options != DEFAULT_OPTIONS or world.tools is not None
        self.commands = [way.command.removeprefix("etcd-dr recover plan ") for way in self.ways if way.command]
        self.possible = [way.way for way in self.ways if way.is_possible]
        self.history_text = describe_histories(self.seen)
        self.histories = [(each.members, each.revision, each.is_serving) for each in list_histories(self.seen)]

    @cached_property
    def recommended(self) -> Candidate | None:
        ways = propose_recovery(self.survey) if self.has_asked else self.ways
        found = [way for way in ways if way.is_recommended]
        assert len(found) <= 1
        return found[0] if found else None

    @cached_property
    def plan(self) -> Plan:
        plan = self.world.plan(self.survey)
        assert len({step.id for step in plan.steps}) == len(plan.steps)
        assert [phase for phase, _ in groupby(step.phase for step in plan.steps)] == [*range(plan.steps[-1].phase + 1)]
        assert all(step.title and step.why and step.check for step in plan.steps)
        return plan

    @property
    def refusal(self) -> NothingPossible:
        with pytest.raises(NothingPossible) as raised:
            self.world.plan(self.survey)
        return raised.value

    @property
    def offered(self) -> list[str]:
        """The commands that the refusal offers."""
        return [str(way["command"]).removeprefix("etcd-dr recover plan ") for way in self.refusal.ways]

    @property
    def chosen(self) -> str:
        return f"{self.plan.method} {self.plan.chosen.target}"

    @property
    def loss(self) -> object:
        return self.plan.chosen.loss

    @property
    def still_out(self) -> list[str]:
        return [f"{member.name} {member.verdict}" for member in unrecovered_members(self.plan)]

    @property
    def steps(self) -> str:
        """Kinds with their nodes or members; a comma ends a phase, and `+` joins kinds within one."""
        return ", ".join(
            " + ".join(
                " ".join(filter(None, [kind, *(step.node or getattr(step, "member", "") for step in alike)]))
                for kind, alike in groupby(phase, key=lambda step: step.kind)
            )
            for _, phase in groupby(self.plan.steps, key=lambda step: step.phase)
        )

    @property
    def summary(self) -> str:
        seen, advice = self.seen, self.recommended
        states: dict[str, list[str]] = {}
        for member in seen.members:
            states.setdefault(member.verdict + (f" ({member.cause})" if member.cause else ""), []).append(member.name)
        states.pop("healthy" if seen.quorum is QuorumStatus.HELD else "answers", None)
        said = [
            seen.quorum.removesuffix("-for-good"),
            "dispute" * bool(seen.data_conflict),
            "blind" * bool(seen.access_problem),
        ]
        said += [f"{'all' if len(who) == len(seen.members) else ' '.join(who)} {how}" for how, who in states.items()]
        advised = f"{advice.way} {advice.target}".strip() if advice else "no advice"
        return f"{', '.join(filter(None, said))}: {advised.replace('start cp1,cp2,cp3', 'start all')}"

    def at(self, path: str) -> Any:
        first, *names = path.split(".")
        found: Any
        if first in list(RecoveryMethod):
            alike = (way for way in self.ways if way.way == first)
            found = min(alike, key=lambda way: (not way.is_recommended, not way.is_ready, not way.is_possible))
        elif first in STEP_HANDLERS:
            found = [step for step in self.plan.steps if step.kind == first]
        else:
            found = self.seen.member(first) if first.startswith("cp") else getattr(self, first)
        for name in names:
            found = _part(found, name)
        return found

    def text(self, value: object) -> str:
        if isinstance(value, Mapping):
            value = list(value.items())
        text = " ".join(filter(None, map(self.text, value))) if isinstance(value, list | tuple) else str(value)
        for name, meaning in self.world.meanings.items():
            text = re.sub(rf"\b{meaning}\b", name, text)
        return text


def _part(whole: Any, name: str) -> Any:
    if name.lstrip("-").isdigit():
        return whole[int(name)]
    if isinstance(whole, list | tuple):
        return [_part(each, name) for each in whole]
    return whole[name] if isinstance(whole, Mapping) else getattr(whole, name)


@dataclass(frozen=True)
class Row:
    orders: str
    summary: str = "..."
    more: Mapping[str, object] = field(default_factory=dict)

    def check(self, world: PlanningHarness | None = None) -> None:
        """Compare. Whatever the row says, a look changes nothing, and a plan is made only of what is recommended."""
        world = bend(world or PlanningHarness(), self.orders)
        stored = {key: world.store.body(key) for key in world.store.keys}
        look = Look(world)
        for path, expected in {"summary": self.summary, **self.more}.items():
            found = look.text(look.at(path)) if isinstance(expected, str | Lacks) else look.at(path)
            assert _fits(found, expected), f"{path} is {found!r}, not {expected!r}"
        assert all(node.calls == ["look"] for node in world.plane.nodes)
        assert {key: world.store.body(key) for key in world.store.keys} == stored
        assert world.cluster.open_connections.total() == 0
        if look.has_asked:
            return
        if look.recommended is None:
            assert look.refusal.next_step
        elif look.recommended.way is RecoveryMethod.NOTHING:
            with pytest.raises(UsageError):
                world.plan(look.survey)
        else:
            assert look.chosen == f"{look.recommended.way} {look.recommended.target}"


def _fits(found: Any, expected: object) -> bool:
    if isinstance(expected, Lacks):
        return expected.text not in found
    if isinstance(expected, str):
        return re.fullmatch(".*".join(map(re.escape, expected.split("..."))), found, re.DOTALL) is not None
    return bool(found == expected)
