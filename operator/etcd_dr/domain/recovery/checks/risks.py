"""Irreversible harm outside a plan's stated loss, to which the user must consent separately. `--yes` does not."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import CheckFailed
from etcd_dr.hints import hint


@dataclass(frozen=True, slots=True)
class Risk:
    """A harm that the remaining steps would do, and to which the user has not consented yet.

    Attributes:
        code: The value of `--ignore-check` that accepts the risk in advance.
        summary: A description without the names of objects, because the journal in the store may record it.
        details: A hint that names what is at risk, and how to avoid the harm.
        consents: Identify exactly what the user accepts. The journal keeps them for later runs.
        is_planned: False if the harm follows from a failure. `--ignore-check` accepts only what the plan has stated.
    """

    code: str
    summary: str
    details: str
    question: str
    consents: frozenset[str]
    is_planned: bool = True

    def is_ignored(self, plan: Plan) -> bool:
        return self.is_planned and self.code in plan.ignored_checks

    def as_check(self, severity: Severity) -> Finding:
        return Finding(self.code, severity, self.summary, self.details)


def raise_unless_ignored(risks: Iterable[Risk], position: RecoveryPosition) -> None:
    """Raise CheckFailed for the risks that the plan does not accept with `--ignore-check`."""
    refused = [risk for risk in risks if not risk.is_ignored(position.plan)]
    if not refused:
        return
    flags = " ".join(f"--ignore-check {risk.code}" for risk in refused)
    how = f"run the command in a terminal without --yes, or create the plan with {flags}"
    if position.progress.started_at is not None:
        how = "resume the recovery in a terminal without --yes"
    raise CheckFailed(
        "; ".join(risk.summary for risk in refused),
        subject=f"check {refused[0].code}",
        next_step=hint(*(risk.details for risk in refused), f"To accept this and continue, {how}."),
        context={"checks": ",".join(risk.code for risk in refused)},
    )
