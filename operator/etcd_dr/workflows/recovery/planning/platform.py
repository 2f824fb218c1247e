"""The interface through which a platform completes and checks a plan. `PlatformWiring.checks` builds it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from datetime import datetime
from typing import Protocol

from etcd_dr.config.target import Target
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.execution.read_only_steps import SHARED_STEP_CHECKS, StepChecks
from etcd_dr.workflows.recovery.planning.version_survey import VersionSurvey
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts


class PlatformDialog(Protocol):
    """The part of the dialog that a platform can use."""

    def explain(self, *paragraphs: str) -> None: ...

    def ask_for_precaution(self, question: str) -> bool:
        """Return whether the user agrees to a protective measure. The default answer is yes."""

    def ask_for_flag(self, flag: str, *, is_required: bool) -> bool:
        """Return whether the user agrees to a flag. Declining cancels the recovery only if the flag is required."""


class PlatformChecks(ABC):
    """The methods are in the order in which a restore calls them."""

    # Before there is a plan

    @abstractmethod
    def offer_precautions(
        self,
        control_plane: ControlPlane | None,
        dialog: PlatformDialog,
        cleanup: ExitStack,
        *,
        warn: Callable[[str], None],
    ) -> None:
        """Offer to protect the cluster while the user decides. `cleanup` runs unless a plan is confirmed."""

    def describe_api_access(self, node: NodeReport | None) -> str:
        """Describe a node that the platform's API can control without knowing how etcd is started, or return ""."""
        return ""

    @abstractmethod
    def check_credentials(self, checks: CheckResults) -> None:
        """Check that the credentials permit replacing the data of all members."""

    # Completing the plan

    def node_addresses(self, plan: Plan, assessment: Assessment, target: Target) -> dict[str, str]:
        """Return the address of each node, so that the plan can be resumed without the original options."""
        nodes = target.control_plane.nodes if target.control_plane is not None else target.new_nodes
        return {node.name: node.address or node.name for node in nodes}

    def add_node_fixes(self, plan: Plan, control_plane: ControlPlane | None, *, now: datetime) -> Plan:
        """Return the plan with steps that fix the problems on which a later step would fail."""
        return plan

    def compare_versions(self, survey: VersionSurvey) -> VersionComparison | None:
        """Compare the Kubernetes version of the restore point with the nodes, or return None if theirs is unknown."""
        if not (running := survey.read_reported_versions()):
            return None
        server = survey.result.assessment.server
        installer = server.distribution.program if server is not None else ""
        return survey.try_to_refine(VersionComparison(survey.recorded, running, installer))

    def uncompared_nodes(self, plan: Plan, assessment: Assessment) -> list[str]:
        """Return the nodes that the user must compare with the snapshot's environment manually."""
        lost = (member.name for member in assessment.members if member.verdict is MemberVerdict.SAID_LOST)
        gone = {*plan.new_machines.values(), *lost}
        return [
            member.node
            for member in assessment.members
            if member.node and member.report is None and member.name not in gone
        ]

    def adjust_differences(self, plan: Plan, open_ports: Callable[[], RecoveryPorts]) -> Plan:
        """Add the environment differences that only the platform can find, and remove those that its steps resolve."""
        return plan

    # Checking and confirming the plan

    def step_checks(self) -> StepChecks:
        return SHARED_STEP_CHECKS

    def review_results(self, plan: Plan, facts: Mapping[str, StepFacts], *, can_ask: bool) -> Iterable[Finding]:
        """Return the findings in the `facts` of the checked steps, by step ID. `can_ask` is false with `--yes`."""
        return ()

    def find_risks(self, position: RecoveryPosition, open_ports: Callable[[], RecoveryPorts]) -> list[Risk]:
        """Return the risks for which the executor would stop, so that the user can be asked in advance."""
        return []

    def obtain_consent(self, plan: Plan, facts: Mapping[str, StepFacts], dialog: PlatformDialog) -> Plan:
        """Return the plan with the optional steps to which the user has agreed."""
        return plan


class ShellChecks(PlatformChecks):
    """The checks for nodes with a shell."""

    def offer_precautions(
        self,
        control_plane: ControlPlane | None,
        dialog: PlatformDialog,
        cleanup: ExitStack,
        *,
        warn: Callable[[str], None],
    ) -> None:
        """Offer nothing, because no program on the nodes replaces lost data."""

    def check_credentials(self, checks: CheckResults) -> None:
        """Add no check, because the preflight step tests the shell on each node."""
