"""The interface through which a platform takes part in planning a recovery.

The planner makes the initial recommendation, which a platform can revise, and calculates the revision bump.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Sequence, Set
from typing import ClassVar

from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import (
    Candidate,
    MissingControlPlaneFiles,
    NodeEffect,
    Preconditions,
    RecoveryMethod,
    find_disk_space_shortages,
)
from etcd_dr.domain.recovery.data_loss.histories import diverged_members
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.inspection.regressions import snapshots_for_cluster
from etcd_dr.domain.recovery.plan import API_SERVER, ExpectedCluster, Plan, SourceChoice
from etcd_dr.domain.recovery.planning.api_server_coverage import with_api_server_coverage
from etcd_dr.domain.recovery.planning.etcd_versions import VersionCompatibility, check_version_compatibility
from etcd_dr.domain.recovery.planning.follow_up import (
    EXCLUDED_NODE_HINT,
    LOST_NODE_HINT,
    RESTART_CLIENTS_TASK,
    UNCONFIGURED_MEMBER_HINT,
    replace_machines_task,
    restart_kubelets_task,
)
from etcd_dr.domain.recovery.planning.new_cluster import (
    NewClusterSpec,
    NewMembers,
    expected_cluster,
    plan_new_cluster,
    quota_increase_steps,
    writers_by_node,
)
from etcd_dr.domain.recovery.planning.old_members import check_old_members
from etcd_dr.domain.recovery.planning.replacement import plan_replacement, replacement_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.start_and_repair import (
    no_action_candidate,
    plan_start_or_repair,
    repair_candidates,
    start_candidate,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.planning.survivor_choice import SurvivorChoice, choose_survivor
from etcd_dr.domain.recovery.steps import PlanStep
from etcd_dr.domain.snapshots.manifest import StoredHashKv
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.hints import ShellCommand

RESERVE_SUMMARY = "reattach the volumes of the deleted PVCs"


class PlanningRules(ABC):
    """The defaults apply if etcd-dr can stop and start etcd on each node, and has access to its files."""

    step_list: ClassVar[type[StepList]] = StepList
    methods_restoring_files: ClassVar[tuple[RecoveryMethod, ...]] = (
        RecoveryMethod.RESTORE,
        RecoveryMethod.REBUILD,
        RecoveryMethod.REPLACE,
    )
    """The methods that also restore the control-plane files that are missing on the nodes."""
    is_kubernetes_only: ClassVar[bool] = False
    """Whether the platform's etcd always belongs to Kubernetes, even if no API server can be found."""
    machine_setup_hint: ClassVar[str] = "First, install and configure etcd on each new machine, but do not start it."

    # Listing the candidates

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

    # Evaluating a rebuild or a restore

    def choose_survivor(self, situation: RecoverySituation) -> SurvivorChoice:
        return choose_survivor(situation.assessment, situation.options)

    def check_snapshot_version(self, situation: RecoverySituation, snapshot: Snapshot) -> VersionCompatibility:
        allow_other_minor = situation.options.allow_version_mismatch
        return check_version_compatibility(
            situation.assessment, situation.new_membership, snapshot, allow_other_minor=allow_other_minor
        )

    def check_preconditions(
        self, situation: RecoverySituation, *, versions: Preconditions, tools: Preconditions, source_bytes: int
    ) -> Preconditions:
        """Combine the nodes' preconditions with `versions` and `tools`. Only the first obstacle is reported."""
        assessment = situation.assessment
        nodes = situation.new_membership.all_nodes
        required_bytes = dict.fromkeys(nodes, restored_size_bytes(source_bytes))
        disk_space = Preconditions("; ".join(find_disk_space_shortages(assessment, required_bytes)))
        old_members = check_old_members(assessment, stopped_nodes=nodes)
        return self.check_membership(situation.new_membership) + old_members + versions + tools + disk_space

    def check_membership(self, membership: NewMembers) -> Preconditions:
        return membership.preconditions

    def rebuild_instructions(self, situation: RecoverySituation, source: MemberAssessment) -> tuple[str, ...]:
        """Return the manual steps that prepare the nodes for a rebuild from `source`."""
        return quota_increase_steps(situation.assessment, source, situation.new_membership.nodes, situation.quota_usage)

    def restore_warnings(self, situation: RecoverySituation, snapshot: Snapshot) -> tuple[str, ...]:
        return ()

    def restore_notes(self, assessment: Assessment) -> Iterable[str]:
        """Return the facts that the user should check before choosing a restore."""
        empty = [m.node for m in assessment.members if m.is_empty and not m.is_new_machine]
        if empty:
            yield (
                f"check that the data disk is mounted on {', '.join(empty)}. If it is not, mount the disk instead of "
                "restoring a snapshot. A restore would lose data"
            )

    def describe_effects(self, situation: RecoverySituation) -> tuple[NodeEffect, ...]:
        empty_nodes = {m.node for m in situation.assessment.members if m.is_empty}
        effects = []
        for member in situation.new_membership.members:
            stop = f"stop {', '.join(member.writers)} and etcd" if member.writers else "stop etcd"
            move = "" if member.node in empty_nodes else ", move the old data aside"
            effects.append(
                NodeEffect(node=member.node, effect=f"{stop}{move}, then start etcd with the recovered data")
            )
        return tuple(effects)

    def estimate_seconds(
        self, situation: RecoverySituation, *, source_seconds: float, plain_bytes: int, keys: int | None = None
    ) -> float | None:
        """Estimate the recovery's duration, including `source_seconds` for fetching the data.

        Returns None if no timing measurements are available, as for blank machines.
        """
        if any(member.is_blank for member in situation.assessment.members):
            return None
        rates = situation.rates
        member_count = len(situation.new_membership.members)
        build_seconds = rates.build_seconds(plain_bytes=plain_bytes)
        upload_seconds = plain_bytes * member_count / rates.place_bytes_per_second
        shutdown_seconds = rates.fence_seconds + rates.stop_seconds
        finish_seconds = rates.serve_seconds(keys=keys) + plain_bytes / rates.snapshot_bytes_per_second
        return source_seconds + build_seconds + shutdown_seconds + upload_seconds + finish_seconds

    def predict_cluster(self, situation: RecoverySituation, source: SourceChoice, token: str) -> ExpectedCluster:
        """Return the members that start with the source data, and their IDs. `token` is unique to the plan."""
        return expected_cluster(situation.new_membership.members, token)

    # Planning the steps

    @abstractmethod
    def plan_new_cluster(self, plan: StepList, situation: RecoverySituation, spec: NewClusterSpec) -> None:
        """Add the steps of a rebuild or a restore, including those that stop everything that writes to etcd."""

    @abstractmethod
    def plan_existing_cluster(
        self, plan: StepList, situation: RecoverySituation, candidate: Candidate, lost_files: MissingControlPlaneFiles
    ) -> None:
        """Add the steps of any method that keeps the cluster."""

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

    def leaves_lost_pods(self, plan: StepList) -> bool:
        """Return whether the lost machines can be Kubernetes Nodes whose pods the steps do not remove."""
        return False

    def finish_plan(self, plan: Plan, situation: RecoverySituation) -> Plan:
        """Return the plan with the steps, warnings and tasks that depend on the complete list of steps."""
        return with_api_server_coverage(plan, situation.assessment)

    # Listing the user's tasks after the recovery (see `follow_up.py`). `lost` has the names of the excluded members that
    # were declared lost, and `replaced` has those that get a new machine.

    def cleanup_tasks(self, steps: Sequence[PlanStep], recovery_id: str) -> Iterable[str]:
        """Return the tasks that remove the settings that the steps leave on the nodes."""
        return ()

    def client_tasks(self, assessment: Assessment, new_cluster: NewClusterSpec) -> Iterable[str]:
        """Return the tasks for the etcd clients that the recovery does not restart."""
        membership = new_cluster.membership
        controls_clients = membership.founder or writers_by_node(assessment, membership)
        if not new_cluster.bump_revision:
            yield RESTART_CLIENTS_TASK
            if self.stores_kubernetes(assessment):
                yield restart_kubelets_task(ShellCommand("timeout 60 systemctl restart kubelet"))
        elif not controls_clients and not assessment.kubernetes.has_data:
            yield (
                "Check the clients that watch this etcd cluster. Their watches fail with 'required revision has been "
                "compacted'. Restart any client that does not then read its keys again. See "
                "`etcd-dr docs protect-other-clients/watchers`."
            )

    def stores_kubernetes(self, assessment: Assessment) -> bool:
        if assessment.server is not None or assessment.kubernetes.has_data or assessment.kubernetes.separate_nodes:
            return True
        nodes = (member.report for member in assessment.members)
        return any(node is not None and API_SERVER in node.writers for node in nodes)

    def exclusion_hint(self, *, has_node: bool, is_lost: bool) -> str:
        """Return the advice about an excluded member, as a template with `{names}` and `{exclusion}`."""
        if not has_node:
            return UNCONFIGURED_MEMBER_HINT
        return LOST_NODE_HINT if is_lost else EXCLUDED_NODE_HINT

    def replacement_task(self, assessment: Assessment, lost: Sequence[str]) -> str:
        return replace_machines_task(lost, self.machine_setup_hint)

    def old_data_tasks(self, assessment: Assessment, membership: NewMembers, replaced: Set[str]) -> Iterable[str]:
        """Return the tasks that concern the data of the old cluster after a rebuild or a restore."""
        return ()

    def new_machine_tasks(self, assessment: Assessment, new_machines: Collection[str]) -> Iterable[str]:
        if moved := [m.node for m in assessment.new_machines if m.id is None and m.node in new_machines]:
            yield f"Add the new members ({', '.join(moved)}) to the endpoints of your etcd clients, including etcd-dr."


class ShellPlanning(PlanningRules):
    """Plans only the shared steps, which control etcd through a shell on each node."""

    def plan_new_cluster(self, plan: StepList, situation: RecoverySituation, spec: NewClusterSpec) -> None:
        plan_new_cluster(plan, spec)

    def plan_existing_cluster(
        self, plan: StepList, situation: RecoverySituation, candidate: Candidate, lost_files: MissingControlPlaneFiles
    ) -> None:
        if candidate.method is RecoveryMethod.REPLACE:
            plan_replacement(plan, candidate, lost_files)
        else:
            plan_start_or_repair(plan, candidate)
