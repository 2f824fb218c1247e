"""Sort recovery candidates by how much data they preserve.

The recommended method comes first. It is followed by reattaching the volumes of deleted PVCs, the methods that lose no
data, and the remaining possible methods. Methods that are not possible come last.

Among the methods that lose data, a source with a higher revision comes first. The exception is a cluster that was
bootstrapped again on empty disks. Its data comes last at any revision, because it lacks all earlier writes.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from etcd_dr.domain.recovery.candidate import Candidate, Way
from etcd_dr.domain.recovery.new_cluster_options import Situation
from etcd_dr.domain.snapshots.raised_revisions import revision_of


def sort_methods(candidates: Iterable[Candidate], situation: Situation) -> tuple[Candidate, ...]:
    """Return the candidates in display order. The sort is stable."""

    def rank(candidate: Candidate) -> tuple[float, ...]:
        group = (
            not candidate.is_possible,
            not candidate.is_recommended,
            candidate.way is not Way.RESERVE,
            not candidate.keeps_data,
        )
        if not candidate.is_possible or candidate.keeps_data:
            return group
        return (*group, _uses_emptied_data(candidate, situation), -_kept_revision(candidate, situation))

    return tuple(sorted(candidates, key=rank))


def _uses_emptied_data(candidate: Candidate, situation: Situation) -> bool:
    assessment = situation.assessment
    if candidate.way is Way.RESTORE:
        return any(
            situation.is_of_emptied_cluster(snapshot)
            for snapshot in situation.snapshots
            if str(snapshot.id) == candidate.target
        )
    if candidate.way is Way.REBUILD:
        source = assessment.member(candidate.target)
        if source in assessment.rivals:
            return source.began_anew
        if assessment.setback is not None and source.name in assessment.setback.survivors:
            return False
    return assessment.setback is not None or any(member.is_outlived for member in assessment.members)


def _kept_revision(candidate: Candidate, situation: Situation) -> float:
    """Return the revision of the data that the candidate preserves.

    An unknown member revision is treated as infinite, because that member may have the newest data.
    """
    if candidate.moment is not None:
        return candidate.moment.revision
    if candidate.way is Way.RESTORE:
        return next(
            (revision_of(snapshot) for snapshot in situation.snapshots if str(snapshot.id) == candidate.target), 0
        )
    if candidate.way is Way.REBUILD:
        return situation.assessment.member(candidate.target).revision or math.inf
    return situation.assessment.lowest_live_revision or math.inf
