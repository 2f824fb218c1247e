"""The interface between the restore workflow and the user. A dialog shows and asks, but decides nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.recovery.assessment import MemberAssessment, UserDeclaration
from etcd_dr.domain.recovery.candidate import Ambiguity, Candidate, RestoreAlternative
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.execution.journal import JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.domain.snapshots.recipients import RecipientChoice, RecipientOption
from etcd_dr.domain.snapshots.selection import Selector
from etcd_dr.errors import EtcdDrError
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.planning.platform import PlatformDialog

CANCELED_WITHOUT_CHANGES = "the recovery was canceled before any changes were made"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreRequest:
    """The options that the user specified on the command line.

    Attributes:
        command: The command line without `--dry-run`, for hints that repeat it.
        yes: Whether the plan is confirmed in advance. A choice that needs a prompt is then refused.
        offers_all_methods: Whether the user always chooses among all methods, as in `recover run`. Otherwise, the user
            is asked only if another method may lose less data than a restore.
    """

    choice: RecoveryChoice
    command: str = "etcd-dr restore"
    yes: bool = False
    is_dry_run: bool = False
    offers_all_methods: bool = False

    @property
    def is_interactive(self) -> bool:
        return not self.yes and not self.is_dry_run


class RecoveryProgress(Protocol):
    """Shows a running recovery. The methods can be called from any thread."""

    def show(self, entry: JournalEntry) -> None: ...

    def note_wait(self, reason: str) -> None:
        """Note why a step has not finished yet. This is called on every retry."""


class PlanningDialog(Protocol):
    """The part of the dialog that accompanies the creation and the checks of a plan."""

    def waiting_for(self, description: str) -> AbstractContextManager[None]:
        """Show the description of the enclosed operation if it takes long."""

    def show_plan(self, plan: Plan) -> None: ...

    def ask_to_match_version(self, comparison: VersionComparison) -> bool:
        """Return whether the control plane should return to the version of the restore point."""

    def ask_for_recipients(self, choice: RecipientChoice) -> RecipientOption: ...


class RecoveryDialog(PlanningDialog, PlatformDialog, Protocol):
    """The methods named `ask_*` and `confirm_*` raise Cancelled if the user quits or declines."""

    def show_assessment(self, overview: RecoveryOverview) -> None: ...

    def show_methods(self, methods: Sequence[Candidate], *, are_alternatives: bool = False) -> None:
        """List methods. If `are_alternatives` is set, the last is a restore, and the others may lose less data."""

    def show_consequences(self, plan: Plan) -> None:
        """Show what the comparison with the newest state has added to a plan that was already shown."""

    def show_warnings(self, plan: Plan, warnings: Sequence[Finding]) -> None: ...

    def show_progress(self, plan: Plan) -> AbstractContextManager[RecoveryProgress]: ...

    def ask_for_member_states(self, members: Sequence[MemberAssessment]) -> Mapping[str, UserDeclaration]: ...

    def ask_for_method(self, methods: Sequence[Candidate], *, default: Candidate | None) -> Candidate:
        """Return one of the possible methods that `show_methods` has listed."""

    def ask_for_history(self, ambiguity: Ambiguity) -> RestoreAlternative: ...

    def ask_for_identity(self, error: EtcdDrError) -> Path | None: ...

    def ask_for_restore_point(self, *, until: datetime) -> Selector | None:
        """Return a point in the change log, or None for the newest snapshot."""

    def ask_to_delete_nodes(self, names: Sequence[str]) -> bool:
        """Return whether the Nodes that were removed after the restore point should stay deleted."""

    def ask_to_discard_v2_keys(self) -> bool: ...

    def confirm_risk(self, risk: Risk) -> None: ...

    def confirm_flags(self, candidate: Candidate) -> None: ...

    def confirm_plan(self, plan: Plan) -> frozenset[str]:
        """Obtain the confirmation, and return the consents that it includes (see `RecoveryPorts.consents`)."""

    def confirm_manual_step(self, step: ManualStep) -> bool:
        """Show a manual step, and return whether the user has completed it."""
