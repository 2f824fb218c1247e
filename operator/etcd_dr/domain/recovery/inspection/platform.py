"""The parts of an assessment that depend on the platform (see `domain/<platform>/assessment.py`)."""

from __future__ import annotations

import shlex
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import ClassVar

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.owners import OwningController
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    KubernetesLayout,
    MemberAssessment,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.kubernetes_layout import find_kubernetes_layout
from etcd_dr.domain.recovery.inspection.new_machines import machine_obstacle, pair_by_name
from etcd_dr.hints import ShellCommand, combine_problems, hint


class AssessmentRules(ABC):
    """Interprets a platform's evidence about the members and the new machines."""

    cluster_id_label: ClassVar[str] = "etcd cluster ID"
    """The display label for `Assessment.cluster_id`."""
    surviving_data_hint: ClassVar[str] = (
        "If a member still has the data, do not restore. See `etcd-dr docs recover-quorum`."
    )
    """The alternative to a restore, for a cluster that lacks data that the store has."""
    updates_peer_urls: ClassVar[bool] = False
    """Whether each node registers its new address once its member is healthy, and etcd-dr cannot do so."""

    @property
    @abstractmethod
    def inspection_timeout_seconds(self) -> float:
        """The timeout for inspecting one node, including the login. A slower node counts as unreachable."""

    @abstractmethod
    def etcd_cluster_id(self, member: MemberAssessment) -> int | None:
        """Return etcd's own cluster ID for the member's data, or None if it is unknown."""

    @abstractmethod
    def detect_later_bootstrap(self, inputs: AssessmentInput, data: DataState) -> str:
        """Return any evidence that the platform bootstrapped the running cluster after `data` was created."""

    @abstractmethod
    def urgent_actions(self, members: Sequence[MemberAssessment]) -> tuple[str, ...]:
        """Return the steps that keep the platform from causing further data loss before the recovery."""

    @abstractmethod
    def find_owners(self, assessment: Assessment) -> tuple[OwningController, ...]:
        """Return the controllers that must be paused during a recovery."""

    def kubernetes_layout(self, inputs: AssessmentInput, rows: Sequence[MemberAssessment]) -> KubernetesLayout:
        """Return where the API servers run. `rows` are those of the member table."""
        return find_kubernetes_layout(inputs, rows)

    def prepare_member(self, row: MemberAssessment, declarations: Mapping[str, UserDeclaration]) -> MemberAssessment:
        """Adjust a row of the member table before the member receives its verdict."""
        return row

    def has_never_started(self, member: Member) -> bool:
        """Return whether an entry of the live member list shows that the member has never started."""
        return not member.name

    def unconfigured_state(self, node: NodeReport) -> str:
        """If the machine is waiting for its configuration, return the words that complete "the machine is"."""
        return ""

    def explain_missing_data(self, node: NodeReport, data: DataState) -> str:
        """Return the most likely explanation for a wiped data directory."""
        return hint(
            "An unmounted disk looks the same as a wiped disk. Check on the node that the data disk is mounted:",
            ShellCommand(f"findmnt -T {shlex.quote(data.directory)}"),
        )

    def unreadable_data_hint(self, member: MemberAssessment) -> str:
        """Return the advice for a member whose database exists, but could not be read."""
        return f"Stop etcd on {member.node}, then create the plan again."

    def format_command(self, assessment: Assessment, command: str, member: MemberAssessment) -> str:
        """Fill in the placeholders of a command from the platform's advice that concerns `member`."""
        return command

    def pair_machines(self, assessment: Assessment) -> dict[str, str]:
        """Map the node of each new machine to the lost member that it replaces, or to an empty string."""
        return pair_by_name(assessment)

    def new_machine_obstacle(self, assessment: Assessment) -> str:
        """Return the reason why no recovery method can use the new machines, or an empty string."""
        return combine_problems(machine_obstacle(assessment, machine) for machine in assessment.new_machines)

    def not_blank_reason(self, node: NodeReport) -> str:
        """Return the reason why a machine without etcd data does not count as blank, or an empty string."""
        return node.not_blank_reason


class ShellAssessmentRules(AssessmentRules):
    """The rules for nodes with a shell, whose etcd reports its cluster ID and is bootstrapped only by the user."""

    inspection_timeout_seconds = 30.0

    def etcd_cluster_id(self, member: MemberAssessment) -> int | None:
        return member.data_cluster_id

    def detect_later_bootstrap(self, inputs: AssessmentInput, data: DataState) -> str:
        return ""

    def urgent_actions(self, members: Sequence[MemberAssessment]) -> tuple[str, ...]:
        return ()

    def find_owners(self, assessment: Assessment) -> tuple[OwningController, ...]:
        return ()


def choose_survivor_hint(holder: str) -> str:
    """Return a `surviving_data_hint` for a platform on which etcd-dr can recover the data from `holder`."""
    return hint(
        f"If {holder} still has the data, choose it from the list of all recovery methods:",
        ShellCommand("etcd-dr recover run"),
    )
