"""TODO."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.version_comparison import VersionComparison
from etcd_dr.workflows.recovery.assess import AssessmentResult


@dataclass(frozen=True, slots=True)
class PlanDraft:
    """A plan for which the user can still choose the version of the control plane."""

    plan: Plan
    result: AssessmentResult
    versions: VersionComparison | None
