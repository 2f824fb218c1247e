"""The part of the planning interface that evaluates a rebuild or a restore on a platform."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment
from etcd_dr.domain.recovery.candidate import NodeEffect, Preconditions, find_disk_space_shortages
from etcd_dr.domain.recovery.plan import ExpectedCluster, SourceChoice
from etcd_dr.domain.recovery.planning.etcd_versions import VersionCompatibility, check_version_compatibility
from etcd_dr.domain.recovery.planning.new_cluster import NewMembers, expected_cluster, quota_increase_steps
from etcd_dr.domain.recovery.planning.old_members import check_old_members
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.source_choice import SurvivorChoice, choose_survivor
from etcd_dr.domain.snapshots.snapshot import Snapshot


class NewClusterRules:
    """The defaults apply if etcd-dr can stop etcd on each node and replace its data directory."""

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
