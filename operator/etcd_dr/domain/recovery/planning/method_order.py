"""Compare recovery candidates by how much data they preserve.

`sort_candidates` orders the list of methods, with the recommended method first. The other functions select the safer
methods that `etcd-dr restore` suggests before it restores a snapshot.

If a cluster was bootstrapped again on empty disks, candidates that keep its data are ranked last regardless of their
revision, because that data lacks all earlier writes. The same applies to data that does not match the newest snapshot
or may be damaged. Methods that have already failed come after all others.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.snapshots.revision_bump import revision_of


def sort_candidates(candidates: Iterable[Candidate], situation: RecoverySituation) -> tuple[Candidate, ...]:

    def rank(candidate: Candidate) -> tuple[float, ...]:
        group = (
            not candidate.is_possible,
            not candidate.is_recommended,
            bool(candidate.earlier_failure),
            candidate.method is not RecoveryMethod.RESERVE,
            not candidate.keeps_data,
        )
        if not candidate.is_possible or candidate.keeps_data:
            return group
        return (*group, _uses_doubtful_data(candidate, situation), -_preserved_revision(candidate, situation))

    return tuple(sorted(candidates, key=rank))


def _uses_doubtful_data(candidate: Candidate, situation: RecoverySituation) -> bool:
    assessment = situation.assessment
    if candidate.method is RecoveryMethod.RESTORE:
        return any(
            situation.is_from_rebootstrapped_cluster(snapshot)
            for snapshot in situation.snapshots
            if str(snapshot.id) == candidate.target
        )
    if candidate.method is RecoveryMethod.REBUILD:
        source = assessment.member(candidate.target)
        if source.is_disputed or source.snapshot_match is ClusterMatch.DIFFERENT:
            return True
        if source in assessment.foreign_members:
            return source.is_rebootstrapped or (source.replay is not None and bool(source.replay.wal.problem))
        if assessment.regression is not None and source.name in assessment.regression.survivors:
            return False
    return assessment.regression is not None or any(member.predates_rebootstrap for member in assessment.members)


def _preserved_revision(candidate: Candidate, situation: RecoverySituation) -> float:
    """Return the latest revision that the candidate would recover.

    An unknown member revision is treated as infinite, because that member may have the newest data.
    """
    if candidate.restore_point is not None:
        return candidate.restore_point.revision
    if candidate.method is RecoveryMethod.RESTORE:
        return next(
            (
                revision_of(snapshot)
                for snapshot in situation.snapshots_around(candidate.target)
                if str(snapshot.id) == candidate.target
            ),
            0,
        )
    if candidate.method is RecoveryMethod.REBUILD:
        return situation.assessment.member(candidate.target).revision or math.inf
    return situation.assessment.min_expected_revision or math.inf


def less_destructive_methods(
    assessment: Assessment, candidates: Sequence[Candidate], *, restore_revision: int | None
) -> list[Candidate]:
    """Return the available recovery methods that may preserve more data than restoring `restore_revision`."""
    if any(candidate.method is RecoveryMethod.RESTORE and candidate.is_recommended for candidate in candidates):
        return []

    def may_keep_more(candidate: Candidate) -> bool:
        if candidate.is_recommended or candidate.method is RecoveryMethod.RESERVE:
            return True
        if candidate.method is RecoveryMethod.REBUILD:
            revision = assessment.member(candidate.target).revision
            return revision is None or restore_revision is None or revision >= restore_revision
        # The other methods continue with the cluster's current data, which may be less than the store has.
        return assessment.regression is None

    methods = [
        candidate
        for candidate in candidates
        if candidate.is_possible and candidate.method not in (RecoveryMethod.NOTHING, RecoveryMethod.RESTORE)
    ]
    return list(filter(may_keep_more, methods))


def method_for_new_machines(
    assessment: Assessment, candidates: Sequence[Candidate], options: PlanOptions
) -> Candidate | None:
    """Return the recommended method if the user asks to replace machines, and not for a particular restore point."""
    if not assessment.new_machines or options.selector is not None or options.allow_data_loss:
        return None
    method = next((candidate for candidate in candidates if candidate.is_recommended), None)
    if (
        method is not None
        and method.method is RecoveryMethod.REBUILD
        and assessment.member(method.target).doubtful_keys
    ):
        return None  # The user must review the two explanations.
    return method


def is_serving_without_data_loss(assessment: Assessment) -> bool:
    return assessment.has_quorum and assessment.regression is None
