"""Adapts the plan of a restore to a control plane that has another version than the restore point."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.checks.version_advice import (
    MATCH_VERSION_FLAG,
    data_only_difference,
    describe_difference,
)
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import NothingPossible
from etcd_dr.hints import hint


def with_version_choice(
    plan: Plan, comparison: VersionComparison | None, options: PlanOptions, snapshots: Sequence[Snapshot]
) -> Plan:
    """Change the version or warn about it, as the options specify. Raises NothingPossible if that is not possible."""
    if options.match_snapshot_version:
        if comparison is not None and (rollback := comparison.plan_rollback(plan)) is not None:
            return rollback
        if options.undo is None or not options.undo.has_changed_version:
            raise _cannot_match_error(comparison, snapshots)
        if comparison is not None and comparison.differs:  # The user has not specified the flag, and cannot remove it.
            advice = hint(comparison.match_version_hint(), "Fix that, or install the version yourself. Then try again.")
            raise NothingPossible(describe_difference(comparison), subject=plan.cluster, next_step=advice)
    if comparison is None:
        return plan
    if not comparison.differs:
        return plan.model_copy(update={"surroundings": (*comparison.notes(), *plan.surroundings)})
    if comparison.skew_problem and not options.allow_version_mismatch:
        raise NothingPossible(
            describe_difference(comparison),
            subject=plan.cluster,
            next_step=hint(
                comparison.skew_problem,
                comparison.match_version_hint(),
                "To restore only the data anyway, add --allow-version-mismatch.",
            ),
        )
    return plan.model_copy(update={"surroundings": (data_only_difference(comparison), *plan.surroundings)})


def _cannot_match_error(comparison: VersionComparison | None, snapshots: Sequence[Snapshot]) -> NothingPossible:
    advice = ""
    if comparison is None:
        problem = "the plan does not restore a Kubernetes snapshot on existing nodes whose version is known"
    elif not comparison.restored.kubernetes_versions:
        problem = "the Kubernetes version of the restore point is unknown"
    elif not comparison.differs:
        problem = "the control plane already has the version of the restore point"
    else:
        problem = describe_difference(comparison)
        advice = comparison.match_version_hint()
    if comparison is not None:
        advice = hint(advice, comparison.earlier_snapshot_hint(snapshots))
    next_step = hint(advice, f"To restore only the data, remove {MATCH_VERSION_FLAG}.")
    return NothingPossible(problem, subject=MATCH_VERSION_FLAG, next_step=next_step)
