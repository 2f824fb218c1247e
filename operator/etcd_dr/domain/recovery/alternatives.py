"""Select the safer alternatives that `etcd-dr restore` suggests before restoring a snapshot."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod


def less_destructive_methods(
    assessment: Assessment, candidates: Sequence[Candidate], *, restore_revision: int | None
) -> list[Candidate]:
    """Return the available recovery methods that may preserve more data than restoring `restore_revision`."""
    if any(candidate.way is RecoveryMethod.RESTORE and candidate.is_recommended for candidate in candidates):
        return []

    def may_keep_more(candidate: Candidate) -> bool:
        if candidate.is_recommended or candidate.way is RecoveryMethod.RESERVE:
            return True
        if candidate.way is RecoveryMethod.REBUILD:
            revision = assessment.member(candidate.target).revision
            return revision is None or restore_revision is None or revision >= restore_revision
        # The other methods continue with the cluster's current data, which may be less than the store has.
        return assessment.regression is None

    methods = [
        candidate
        for candidate in candidates
        if candidate.is_possible and candidate.way not in (RecoveryMethod.NOTHING, RecoveryMethod.RESTORE)
    ]
    return list(filter(may_keep_more, methods))


def method_for_new_machines(
    assessment: Assessment, candidates: Sequence[Candidate], options: PlanOptions
) -> Candidate | None:
    """Return the recommended method if the user asks to replace machines, and not for a particular restore point."""
    if not assessment.new_machines or options.selector is not None or options.roll_back:
        return None
    return next((candidate for candidate in candidates if candidate.is_recommended), None)


def is_serving_without_data_loss(assessment: Assessment) -> bool:
    return assessment.has_quorum and assessment.regression is None
