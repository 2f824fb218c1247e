"""Derives how far a recovery has changed the cluster from its plan and its journal."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import Disruption, FenceWriters, PlanStep, StartEtcd, StopEtcd, VerifyClusterStep


@dataclass(frozen=True, slots=True)
class RecoveryPosition:
    """The steps of a plan by their state. A step that was interrupted is both started and pending.

    No step is pending on a node that was declared lost.
    """

    plan: Plan
    progress: JournalProgress

    @property
    def started(self) -> Sequence[PlanStep]:
        return [step for step in self.plan.steps if step.id in self.progress.started_steps]

    @property
    def done(self) -> Sequence[PlanStep]:
        return [step for step in self.plan.steps if step.id in self.progress.done]

    @property
    def pending(self) -> Sequence[PlanStep]:
        return [step for step in self.plan.steps if step.id not in self.progress.done and self._can_run(step)]

    @property
    def disruption(self) -> Disruption:
        """The most that the recovery has done to the cluster so far."""
        return max((step.disruption for step in self.started), default=Disruption.NONE)

    @property
    def disruptive_steps(self) -> Sequence[PlanStep]:
        """The pending steps that stop or replace something."""
        return [step for step in self.pending if step.disruption >= Disruption.STOP]

    @property
    def stops_to_repeat(self) -> Sequence[PlanStep]:
        """The finished stops that a resume repeats, because someone may have started the old cluster again."""
        if self.plan.expected is None or not self.will_remove_data:
            return []
        return [step for step in self.done if isinstance(step, FenceWriters | StopEtcd) and self._can_run(step)]

    @property
    def will_remove_data(self) -> bool:
        return any(step.removes_data for step in self.pending)

    @property
    def has_installed_data(self) -> bool:
        """Whether a node may have the data of the new cluster, which can then no longer be prepared again."""
        return any(step.installed_member for step in self.started)

    @property
    def has_started_etcd(self) -> bool:
        return any(isinstance(step, StartEtcd) for step in self.started)

    @property
    def is_verified(self) -> bool:
        return any(isinstance(step, VerifyClusterStep) for step in self.done)

    def _can_run(self, step: PlanStep) -> bool:
        return step.node not in self.progress.lost_nodes
