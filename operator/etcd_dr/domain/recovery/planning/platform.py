"""The interface through which a platform takes part in planning a recovery.

The planner makes the initial recommendation, which a platform can revise, and calculates the revision bump.
"""

from __future__ import annotations

from typing import ClassVar

from etcd_dr.domain.nodes.owners import OwningController
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import Candidate, MissingControlPlaneFiles, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.histories import diverged_members
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.inspection.regressions import snapshots_for_cluster
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.api_server_coverage import with_api_server_coverage
from etcd_dr.domain.recovery.planning.follow_up import FollowUpRules
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec, plan_new_cluster
from etcd_dr.domain.recovery.planning.new_cluster_rules import NewClusterRules
from etcd_dr.domain.recovery.planning.replacement import plan_replacement, replacement_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.start_and_repair import (
    no_action_candidate,
    plan_start_or_repair,
    repair_candidates,
    start_candidate,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.manifest import StoredHashKv
from etcd_dr.domain.snapshots.verification import VerificationLevel

RESERVE_SUMMARY = "reattach the volumes of the deleted PVCs"


class PlanningRules(PlatformInterface):
    """The defaults apply if etcd-dr can stop and start etcd on each node, and has access to its files."""

    implemented_in = "domain.{platform}.planning"

    step_list: ClassVar[type[StepList]] = StepList
    new_cluster: ClassVar[NewClusterRules] = NewClusterRules()
    follow_up: ClassVar[FollowUpRules] = FollowUpRules()
    methods_restoring_files: ClassVar[tuple[RecoveryMethod, ...]] = (
        RecoveryMethod.RESTORE,
        RecoveryMethod.REBUILD,
        RecoveryMethod.REPLACE,
    )
    """The methods that also restore the control-plane files that are missing on the nodes."""

    def start_candidate(self, situation: RecoverySituation) -> Candidate:
        return start_candidate(situation.assessment, situation.rates)

    def existing_cluster_candidates(self, situation: RecoverySituation) -> list[Candidate]:
        """Return the candidates for doing nothing, and for starting, repairing and replacing members."""
        assessment = situation.assessment
        return [
            no_action_candidate(assessment),
            self.start_candidate(situation),
            *repair_candidates(assessment, situation.rates),
            *replacement_candidates(assessment, situation.rates, situation.options),
        ]

    def revise_proposal(
        self, situation: RecoverySituation, candidates: list[Candidate], recommended: Candidate | None
    ) -> tuple[list[Candidate], Candidate | None]:
        """Return all candidates, including those for the platform's own methods, and the candidate to recommend.

        The recommendation counts only if that same object is in the returned list.
        """
        if situation.options.method is not RecoveryMethod.RESERVE:
            return candidates, recommended
        obstacle = "this method applies only to etcd in a StatefulSet, and no StatefulSet pods were found"
        unsupported = Candidate(method=RecoveryMethod.RESERVE, summary=RESERVE_SUMMARY, obstacle=obstacle, loss=NO_LOSS)
        return [unsupported, *candidates], recommended

    def with_warnings(self, candidate: Candidate, assessment: Assessment) -> Candidate:
        return candidate

    def find_owners(self, assessment: Assessment) -> tuple[OwningController, ...]:
        """Return the controllers that must be paused during a recovery."""
        return ()

    def plan_new_cluster(self, plan: StepList, situation: RecoverySituation, spec: NewClusterSpec) -> None:
        """Add the steps of a rebuild or a restore."""
        plan_new_cluster(plan, spec)

    def plan_existing_cluster(
        self, plan: StepList, situation: RecoverySituation, candidate: Candidate, lost_files: MissingControlPlaneFiles
    ) -> None:
        """Add the steps of any method that keeps the cluster."""
        if candidate.method is RecoveryMethod.REPLACE:
            plan_replacement(plan, candidate, lost_files)
        else:
            plan_start_or_repair(plan, candidate)

    def expected_snapshot_hash(self, situation: RecoverySituation, candidate: Candidate) -> StoredHashKv | None:
        """Return the hash of the newest snapshot if the members' data is expected to contain that snapshot.

        Members that agree with each other can still be wrong, and a single survivor has no other member to compare
        with.
        """
        assessment = situation.assessment
        if assessment.has_quorum or assessment.data_conflict or assessment.cluster_id is None:
            return None
        if candidate.method is RecoveryMethod.REBUILD:
            if assessment.member(candidate.target).verdict is MemberVerdict.FOREIGN:
                return None
        elif candidate.method not in (RecoveryMethod.START, RecoveryMethod.REPAIR) or diverged_members(assessment):
            return None
        catalog = situation.catalog.value
        relevant = [s for s in situation.snapshots if catalog is not None and not catalog.timeline.is_irrelevant(s)]
        snapshots = snapshots_for_cluster(relevant, [assessment.cluster_id])
        consistency = snapshots[-1].newest_results.get(VerificationLevel.CONSISTENT) if snapshots else None
        return snapshots[-1].manifest.database.hash_kv if consistency is not None and consistency.passed else None

    def finish_plan(self, plan: Plan, situation: RecoverySituation) -> Plan:
        """Return the plan with the steps, warnings and tasks that depend on the complete list of steps."""
        return with_api_server_coverage(plan, situation.assessment)
