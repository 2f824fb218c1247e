"""The interface through which a platform adds its steps to the executor, in `workflows/<platform>/handlers.py`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from itertools import compress
from types import UnionType
from typing import Any, ClassVar, TypeVar

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.errors import EtcdError
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

OLD_MEMBER_TIMEOUT_SECONDS = 2.0
STALE_CLIENTS_WARNING = (
    "Clients that read the recovered data can miss changes until they restart. Restart the kubelet on "
    "each worker node, then kube-proxy, CoreDNS, the network plugin, and your controllers and operators."
)

AbortWarnings = Mapping[type[steps.PlanStep] | UnionType, str]
_StepT = TypeVar("_StepT", bound=steps.PlanStep)
_Action = Callable[[_StepT, RecoveryExecution], StepFacts]


@dataclass(frozen=True, slots=True)
class StepHandler:
    """The functions that execute and undo one type of recovery step.

    Attributes:
        undo: None if there is nothing to undo.
        requires: The optional protocol that the functions use, if any (see `PlatformAccess.supports`).
    """

    step_type: type[steps.PlanStep]
    execute: _Action[Any]
    undo: _Action[Any] | None
    requires: type | None


def handler(
    step_type: type[_StepT],
    execute: _Action[_StepT],
    *,
    undo: _Action[_StepT] | None = None,
    requires: type | None = None,
) -> StepHandler:
    """Return a handler. Unlike the constructor, this signature lets mypy compare the functions with `step_type`."""
    return StepHandler(step_type, execute, undo, requires)


@dataclass(frozen=True, slots=True)
class PhaseScope:
    """A context that stays open while a range of phases runs. A resumed recovery enters it again."""

    phases: range
    enter: Callable[[], AbstractContextManager[None]]


class PlatformSteps(ABC):
    """Specifies how the plans of one platform are executed."""

    handlers: ClassVar[tuple[StepHandler, ...]] = ()
    """The handlers of the platform's own step types."""
    overrides: ClassVar[tuple[StepHandler, ...]] = ()
    """The handlers that replace the usual ones in the platform's plans. They must require the same protocols."""
    abort_warnings: ClassVar[AbortWarnings] = {}
    """The warnings to show after an abort if a step of the given type was started."""

    def phase_scope(self, execution: RecoveryExecution) -> PhaseScope:
        return PhaseScope(range(0), nullcontext)

    def find_risks(self, execution: RecoveryExecution) -> list[Risk]:
        """Return the irreversible harm that the pending steps would do. There is none if old data is only moved aside."""
        return []

    @abstractmethod
    def cluster_id(self, execution: RecoveryExecution) -> int | None:
        """Return the ID that the members must report after the recovery, or None if it is unknown."""

    @abstractmethod
    def find_old_cluster(self, execution: RecoveryExecution, new_members: Collection[str]) -> list[str]:
        """Return the contact points, other than `new_members`, at which another cluster has a leader."""


class ShellSteps(PlatformSteps):
    """Executes only the shared steps, which use etcd's API and a shell on each node."""

    def cluster_id(self, execution: RecoveryExecution) -> int | None:
        plan = execution.plan
        return parse_etcd_id(plan.expected.cluster_id if plan.expected is not None else plan.facts.cluster_id)

    def find_old_cluster(self, execution: RecoveryExecution, new_members: Collection[str]) -> list[str]:
        cluster_id = self.cluster_id(execution)

        def is_serving(endpoint: str) -> bool:
            with suppress(EtcdError), execution.member(endpoint) as member:
                status = member.status(deadline=OLD_MEMBER_TIMEOUT_SECONDS)
                return bool(status.leader_id) and status.cluster_id != cluster_id
            return False

        endpoints = [endpoint for endpoint in execution.ports.connector.endpoints if endpoint not in new_members]
        return list(compress(endpoints, run_all(is_serving, endpoints)))
