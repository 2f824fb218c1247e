"""Sorts recovery methods by the data that they keep.

The order is: the recommended method, the volumes of deleted PVCs, the methods that lose nothing, and the other possible
methods. Methods that are not possible come last.

Among the methods that lose data, a source with a higher revision comes first. The exception is a cluster that was
bootstrapped again empty. Its data comes last at any revision, because it lacks everything that was written before.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from etcd_dr.domain.recovery.candidate import Candidate, Way
from etcd_dr.domain.recovery.new_cluster_options import Situation
from etcd_dr.domain.snapshots.raised_revisions import revision_of


def sort_methods(candidates: Iterable[Candidate], case: Situation) -> tuple[Candidate, ...]:
    """Return the methods in the order in which they are listed. Equal methods keep their order."""

    def rank(candidate: Candidate) -> tuple[float, ...]:
        group = (
            not candidate.is_possible,
            not candidate.is_recommended,
            candidate.way is not Way.RESERVE,
            not candidate.keeps_data,
        )
        if not candidate.is_possible or candidate.keeps_data:
            return group
        return (*group, _uses_emptied_data(candidate, case), -_kept_revision(candidate, case))

    return tuple(sorted(candidates, key=rank))


def _uses_emptied_data(candidate: Candidate, case: Situation) -> bool:
    assessment = case.assessment
    if candidate.way is Way.RESTORE:
        return any(case.is_of_emptied_cluster(each) for each in case.snapshots if str(each.id) == candidate.target)
    if candidate.way is Way.REBUILD:
        source = assessment.member(candidate.target)
        if source in assessment.rivals:
            return source.began_anew
        if assessment.setback is not None and source.name in assessment.setback.survivors:
            return False
    return assessment.setback is not None or any(member.is_outlived for member in assessment.members)


def _kept_revision(candidate: Candidate, case: Situation) -> float:
    """Return the revision of the data that the method keeps. Unread data may be the newest, so it counts as infinite."""
    if candidate.moment is not None:
        return candidate.moment.revision
    if candidate.way is Way.RESTORE:
        return next((revision_of(each) for each in case.snapshots if str(each.id) == candidate.target), 0)
    if candidate.way is Way.REBUILD:
        return case.assessment.member(candidate.target).revision or math.inf
    return case.assessment.lowest_live_revision or math.inf
