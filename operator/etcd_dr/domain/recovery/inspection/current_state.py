"""Summarize an assessment for the status of a past recovery."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.recovery.assessment import Assessment, QuorumStatus
from etcd_dr.hints import combine_problems, problem_summary


@dataclass(frozen=True, slots=True)
class CurrentClusterState:
    """The current state of a cluster, shown alongside the result of a past recovery.

    `next_step` is the command to run next, or empty if no action is needed. A cluster with missing data is unhealthy
    even if it has quorum, because it may have been re-bootstrapped on empty disks.
    """

    observed_at: datetime
    quorum: QuorumStatus
    reason: str
    next_step: str = ""
    data_warning: str = ""

    @property
    def is_healthy(self) -> bool:
        return not self.next_step

    @property
    def is_down(self) -> bool:
        return not self.is_healthy and self.quorum is not QuorumStatus.CANNOT_TELL

    @classmethod
    def of(cls, assessment: Assessment) -> CurrentClusterState:
        observed_at = assessment.assessed_at
        quorum = assessment.quorum
        reason = assessment.reason
        problem = assessment.regression.finding if assessment.regression else problem_summary(assessment.data_conflict)
        if quorum is QuorumStatus.HELD and not problem:
            return cls(observed_at, quorum, reason, data_warning=assessment.data_warning)
        if quorum is QuorumStatus.CANNOT_TELL:
            return cls(observed_at, quorum, reason, "etcd-dr doctor")
        return cls(observed_at, quorum, combine_problems([problem, reason]), "etcd-dr restore", assessment.data_warning)
