"""The parts of an assessment that depend on the platform, which overrides them in `domain/<platform>/assessment.py`."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import ClassVar

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    KubernetesLayout,
    MemberAssessment,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.kubernetes_layout import find_kubernetes_layout
from etcd_dr.hints import ShellCommand, hint


class AssessmentRules(PlatformInterface):
    """Interprets a platform's evidence. The defaults assume direct access to etcd, and a shell on each node."""

    implemented_in = "domain.{platform}.assessment"

    inspection_timeout_seconds: ClassVar[float] = 30.0
    """The timeout for inspecting one node, including the login."""
    cluster_id_label: ClassVar[str] = "etcd cluster ID"
    """The display label for `Assessment.cluster_id`."""
    surviving_data_hint: ClassVar[str] = (
        "If a member still has the data, do not restore. See `etcd-dr docs recover-quorum`."
    )
    """The alternative to a restore, for a cluster that lacks data that the store has."""

    def kubernetes_layout(self, inputs: AssessmentInput, rows: Sequence[MemberAssessment]) -> KubernetesLayout:
        """Return where the API servers run. `rows` are those of the member table."""
        return find_kubernetes_layout(inputs, rows)

    def prepare_member(self, row: MemberAssessment, declarations: Mapping[str, UserDeclaration]) -> MemberAssessment:
        """Adjust a row of the member table before the member receives its verdict."""
        return row

    def has_never_started(self, member: Member) -> bool:
        """Return whether an entry of the live member list shows that the member has never started."""
        return not member.name

    def etcd_cluster_id(self, member: MemberAssessment) -> int | None:
        """Return etcd's own cluster ID for the member's data, or None if it is unknown."""
        return member.data_cluster_id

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

    def detect_later_bootstrap(self, inputs: AssessmentInput, data: DataState) -> str:
        """Return any evidence that the platform bootstrapped the running cluster after `data` was created."""
        return ""

    def detect_split_brain(self, members: Sequence[MemberAssessment]) -> str:
        """Return any evidence of two clusters that the members' cluster IDs do not reveal."""
        return ""

    def urgent_actions(self, members: Sequence[MemberAssessment]) -> tuple[str, ...]:
        """Return the steps that keep the platform from causing further data loss before the recovery."""
        return ()

    def format_command(self, assessment: Assessment, command: str, member: MemberAssessment) -> str:
        """Fill in the placeholders of a command from the platform's advice that concerns `member`."""
        return command


def format_command(assessment: Assessment, command: str, member: MemberAssessment) -> str:
    return AssessmentRules.for_platform(assessment.platform).format_command(assessment, command, member)


def choose_survivor_hint(holder: str) -> str:
    """Return a `surviving_data_hint` for a platform on which etcd-dr can recover the data from `holder`."""
    return hint(
        f"If {holder} still has the data, choose it from the list of all recovery methods:",
        ShellCommand("etcd-dr recover run"),
    )
