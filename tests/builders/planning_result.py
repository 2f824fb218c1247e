"""The result of `PlanningHarness.assess`, and helpers for assertions about it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from itertools import groupby
from typing import TypeVar

import pytest

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.assessment import MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.assumptions import AssumptionCheck
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.reporting.report import unrecovered_members
from etcd_dr.domain.recovery.steps import PlanStep
from etcd_dr.errors import NothingPossible, UsageError
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor, plan_recovery, propose_recovery

StepT = TypeVar("StepT", bound=PlanStep)
Phase = list[tuple[str, str]]
"""The kind and the target (a node, a member or "") of each step in one phase of a plan."""


class PlanningResult:
    """One assessment, with the candidate recovery methods and the plan that follow from it."""

    def __init__(
        self,
        observed: AssessmentResult,
        author: PlanAuthor,
        options: PlanOptions,
        etcdutl_versions: Sequence[EtcdVersion] | None,
        proposals: dict[PlanOptions, tuple[Candidate, ...]] | None = None,
    ) -> None:
        self._author = author
        self._options = options
        self._etcdutl_versions = etcdutl_versions
        self.observed = observed
        self.assessment = observed.assessment
        # The planner is a pure function, so all results of one assessment share its candidates.
        self._proposals = {} if proposals is None else proposals
        if options not in self._proposals:
            self._proposals[options] = propose_recovery(observed, options=options, tools=etcdutl_versions)
        self.candidates = self._proposals[options]
        assert sum(candidate.is_recommended for candidate in self.candidates) <= 1

    def with_options(self, options: PlanOptions) -> PlanningResult:
        """Run the planner on the same assessment with different options."""
        return PlanningResult(self.observed, self._author, options, self._etcdutl_versions, self._proposals)

    # The assessment

    @property
    def quorum(self) -> QuorumStatus:
        return self.assessment.quorum

    def member(self, name: str) -> MemberAssessment:
        return self.assessment.member(name)

    @property
    def abnormal_members(self) -> dict[str, MemberVerdict]:
        """The verdicts by member name, except for the normal verdict: HEALTHY with quorum, and ANSWERS without."""
        normal = MemberVerdict.HEALTHY if self.quorum is QuorumStatus.HELD else MemberVerdict.ANSWERS
        return {member.name: member.verdict for member in self.assessment.members if member.verdict is not normal}

    @property
    def causes(self) -> dict[str, Cause]:
        """The diagnosed causes, by member name."""
        return {member.name: member.cause for member in self.assessment.members if member.cause}

    @property
    def other_problems(self) -> list[str]:
        """The problems that quorum and verdicts do not show: diagnosed causes, a data conflict or an access problem."""
        problems = [*self.causes.values(), self.assessment.data_conflict, self.assessment.access_problem]
        return [problem for problem in problems if problem]

    # The candidates

    @property
    def recommended(self) -> Candidate | None:
        return next((candidate for candidate in self.candidates if candidate.is_recommended), None)

    def candidate(self, method: RecoveryMethod) -> Candidate:
        """Return the best candidate that uses this method."""
        return max(
            (candidate for candidate in self.candidates if candidate.method is method),
            key=lambda candidate: (candidate.is_recommended, candidate.is_ready, candidate.is_possible),
        )

    @property
    def possible_methods(self) -> list[RecoveryMethod]:
        return [candidate.method for candidate in self.candidates if candidate.is_possible]

    @property
    def commands(self) -> list[str]:
        """The commands that select the candidates."""
        return [candidate.command for candidate in self.candidates if candidate.command]

    # The plan

    @cached_property
    def plan(self) -> Plan:
        plan = self._create_plan()
        assert len({step.id for step in plan.steps}) == len(plan.steps)
        phase_numbers = [number for number, _ in groupby(step.phase for step in plan.steps)]
        assert phase_numbers == list(range(len(phase_numbers)))
        assert all(step.title and step.why and step.check for step in plan.steps)
        return plan

    def plan_for(self, candidate: Candidate) -> Plan:
        """Return the plan for a candidate, as if the user had confirmed any flags that it needs."""
        if candidate is self.recommended and self._options == DEFAULT_OPTIONS:
            return self.plan
        return plan_recovery(
            self.observed, self.candidates, author=self._author, chosen=candidate, options=self._options
        )

    def steps(self, step_type: type[StepT]) -> list[StepT]:
        return [step for step in self.plan.steps if isinstance(step, step_type)]

    @property
    def phases(self) -> list[Phase]:
        """The plan's steps, grouped by phase. Use `phase` to build the expected value."""
        return [
            [(step.kind, step.node or getattr(step, "member", "")) for step in steps]
            for _, steps in groupby(self.plan.steps, key=lambda step: step.phase)
        ]

    @property
    def unrecovered_members(self) -> dict[str, str]:
        """The verdicts of the members that the plan does not recover, by name."""
        return {member.name: member.verdict for member in unrecovered_members(self.plan)}

    def expect_planning_error(self) -> NothingPossible:
        """Assert that no plan can be created, and return the error."""
        with pytest.raises(NothingPossible) as raised:
            self._create_plan()
        return raised.value

    def assert_plan_follows_recommendation(self) -> None:
        if self.recommended is None:
            assert self.expect_planning_error().next_step
        elif self.recommended.method is RecoveryMethod.NOTHING:
            with pytest.raises(UsageError):
                self._create_plan()
        else:
            assert self.plan.method is self.recommended.method
            assert self.plan.chosen.target == self.recommended.target

    def _create_plan(self) -> Plan:
        return plan_recovery(self.observed, self.candidates, author=self._author, options=self._options)


def phase(step_type: type[PlanStep], *targets: str) -> Phase:
    """Return a phase with one step for each node or member, or with a single step if there are no targets."""
    kind = step_type.model_fields["kind"].default
    return [(kind, target) for target in targets or [""]]


def concurrently(first: Phase, second: Phase) -> Phase:
    """Return a single phase that has the steps of both arguments."""
    return first + second


def changes_before_start(plan: Plan, current: PlanFacts) -> tuple[str, ...]:
    """Return the reasons why the executor would not start the plan."""
    check = AssumptionCheck(RecoveryPosition(plan, JournalProgress.of(())), current)
    return check.describe_changes() + check.describe_unknowns()


def suggested_commands(error: NothingPossible) -> list[str]:
    return [str(method["command"]) for method in error.methods if method["command"]]


def assert_consecutive_phases(result: PlanningResult, *expected: Phase) -> None:
    start = result.phases.index(expected[0])
    assert result.phases[start : start + len(expected)] == list(expected)


def assert_step_order(plan: Plan, expected: Sequence[type[PlanStep]]) -> None:
    """Assert that the plan has these steps in this order. Other steps may occur between them."""
    remaining = [type(step) for step in plan.steps]
    for step_type in expected:
        assert step_type in remaining
        remaining = remaining[remaining.index(step_type) + 1 :]


def assert_contains_in_order(text: str, *fragments: str) -> None:
    remaining = text
    for fragment in fragments:
        assert fragment in remaining
        remaining = remaining.partition(fragment)[2]
