"""The interface through which a platform adds the results of its own steps to a recovery report.

A platform subclasses `ReportingRules` in `domain/<platform>/reporting.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import ClassVar

from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import PlanStep


@dataclass(frozen=True, slots=True)
class StepResults:
    """The finished steps in plan order, with the facts that the journal has recorded for them."""

    finished: Sequence[tuple[PlanStep, StepFacts]]

    def of(self, step_type: type[PlanStep]) -> StepFacts:
        """Return the facts of the last step of this type. They are empty if no such step has finished."""
        return next((facts for step, facts in reversed(self.finished) if isinstance(step, step_type)), {})

    def by_node(self, fact: str, *step_types: type[PlanStep]) -> dict[str, str]:
        return {
            step.node: str(facts[fact])
            for step, facts in self.finished
            if isinstance(step, step_types) and facts.get(fact)
        }


class ReportingRules:
    """The defaults apply to a platform that has no steps for Kubernetes or for new machines."""

    untested_kubernetes_label: ClassVar[str] = "not checked"
    """The status of Kubernetes if no step has checked it. An empty status is omitted."""

    def kubernetes_facts(self, results: StepResults, *, gap: str) -> StepFacts:
        """Return the value of `RecoveryReport.kubernetes`. `gap` describes the part that the plan cannot verify."""
        return {"not_asked": gap} if gap else {}

    def stores_kubernetes(self, results: StepResults, kubernetes: StepFacts) -> bool:
        """Return whether the results show that the recovered data belongs to Kubernetes."""
        return bool(kubernetes)

    def has_kubernetes_nodes(self, plan: Plan) -> bool:
        """Return whether the plan's machines can be Kubernetes Nodes."""
        return any(step.checks_kubernetes for step in plan.steps)

    def urgent_tasks(self, kubernetes: StepFacts) -> list[str]:
        """Return the tasks without which the cluster does not work as before. The result shows them in full."""
        return []

    def endpoint_tasks(self, results: StepResults) -> Iterable[str]:
        """Return the tasks that remain after the Kubernetes API endpoint has changed."""
        return ()

    def new_machine_tasks(self, results: StepResults) -> Iterable[str]:
        return ()

    def new_machine_advice(self, plan: Plan) -> Iterable[str]:
        if plan.new_machines:
            yield (
                "If the etcd-dr configuration or another etcd client lists the addresses of the members, check that "
                "list."
            )
