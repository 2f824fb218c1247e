"""The result of `upgrade status` and `upgrade rollback-plan`, including the choice of the version to roll back to."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import (
    MemberUpgradeFacts,
    RollbackSnapshot,
    live_members,
)
from etcd_dr.domain.nodes.releases import MinorVersion, format_minor
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
from etcd_dr.domain.upgrades.status import (
    MIN_DOWNGRADE_VERSION,
    RollbackFacts,
    RollbackPath,
    UpgradeAdvice,
    UpgradeProgress,
    UpgradeStage,
    advise,
    evaluate_rollback_paths,
    find_reappeared_members,
)
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class UpgradeStatusReport:
    """The status of an upgrade. `target` is the minor version to roll back to, or None if it is unknown."""

    inspection: UpgradeInspection
    progress: UpgradeProgress
    advice: UpgradeAdvice
    reappeared: Mapping[str, tuple[Member, ...]]
    target: MinorVersion | None
    rollback_snapshot: RollbackSnapshot | None
    rollback_paths: tuple[RollbackPath, ...] = ()

    @classmethod
    def of(
        cls, inspection: UpgradeInspection, nodes: Mapping[int, MemberUpgradeFacts], *, target: MinorVersion | None
    ) -> UpgradeStatusReport:
        """Determine an upgrade's progress. If `target` is None, also infer the version to roll back to."""
        cluster = inspection.cluster
        rollback_snapshot = inspection.find_rollback_snapshot(target)
        reappeared = find_reappeared_members(
            cluster,
            _snapshot_if_members_match(cluster, rollback_snapshot),
            removed_ids=_removed_member_ids(cluster, nodes),
        )
        reappeared_ids = {member.id for members in reappeared.values() for member in members}
        progress = UpgradeProgress.of(cluster, rollback_snapshot=rollback_snapshot, excluded_ids=reappeared_ids)
        target = target or progress.old or _infer_rollback_target(progress, rollback_snapshot)
        if rollback_snapshot is not None and target is not None and rollback_snapshot.version.major_minor != target:
            rollback_snapshot = inspection.find_rollback_snapshot(target)
        return cls(inspection, progress, advise(progress, reappeared), reappeared, target, rollback_snapshot)

    @property
    def has_problem(self) -> bool:
        return bool(self.progress.unreachable or self.reappeared) or self.progress.stage is UpgradeStage.UNKNOWN

    @property
    def can_unpin_snapshot(self) -> bool:
        """Whether the upgrade is complete. Until then, the rollback snapshot may be the only way to roll back."""
        return (
            self.rollback_snapshot is not None
            and self.progress.stage is UpgradeStage.SETTLED
            and not self.progress.unreachable
            and self.rollback_snapshot.version.major_minor != self.progress.new
        )

    @property
    def can_validate_downgrade(self) -> bool:
        new = self.progress.new
        return self.progress.stage is UpgradeStage.SETTLED and new is not None and new >= MIN_DOWNGRADE_VERSION

    def require_target(self) -> MinorVersion:
        """Return the version to roll back to. Raises UsageError if it is unknown or newer than the running version."""
        newest = self.progress.new
        if self.target is None:
            raise _unknown_previous_version_error(self)
        if newest is not None and self.target > newest:
            raise UsageError(
                f"the rollback target is newer than the running version (etcd {format_minor(newest)})",
                subject=f"--to {format_minor(self.target)}",
                next_step=hint(
                    "To check an upgrade to that version, run:",
                    ShellCommand(f"etcd-dr upgrade check --to {format_minor(self.target)}"),
                ),
            )
        return self.target

    def with_rollback_paths(self, *, now: datetime, downgrade_error: str | None) -> UpgradeStatusReport:
        """Return the report with its rollback paths. For the meaning of `downgrade_error`, see `RollbackFacts`."""
        cluster = self.inspection.cluster
        revisions = [status.revision for _, status in cluster.view.statuses if status.revision]
        facts = RollbackFacts(
            self.progress,
            self.require_target(),
            cluster.commands,
            now,
            self.rollback_snapshot,
            downgrade_error=downgrade_error,
            revision=max(revisions, default=None),
            store_problem=self.inspection.store_problem,
        )
        return replace(self, rollback_paths=evaluate_rollback_paths(facts))


def _removed_member_ids(cluster: ClusterCheck, nodes: Mapping[int, MemberUpgradeFacts]) -> frozenset[int]:
    """Return the IDs of the members that are marked as removed in the etcd files on the nodes.

    etcd 3.6 can still include such members in its member list.
    """
    running = cluster.view.lowest_version
    live = live_members(cluster, running) if running is not None else None
    misrecorded = (node.records.misrecorded(live) for node in nodes.values() if node.records is not None)
    return frozenset(member.id for members in misrecorded for member in members if member.is_removed)


def _snapshot_if_members_match(
    cluster: ClusterCheck, rollback_snapshot: RollbackSnapshot | None
) -> RollbackSnapshot | None:
    """Return the rollback snapshot, or None if a responding member is missing from its member list.

    A recovery changes all member IDs, so comparing against a pre-recovery snapshot would incorrectly report the current
    members as removed.
    """
    responding_ids = {format_etcd_id(status.member_id) for _, status in cluster.view.statuses}
    return rollback_snapshot if rollback_snapshot is not None and responding_ids <= rollback_snapshot.members else None


def _infer_rollback_target(
    progress: UpgradeProgress, rollback_snapshot: RollbackSnapshot | None
) -> MinorVersion | None:
    """Infer the etcd version to roll back to when none of the reachable members were upgraded.

    If a member is down and the others still run the rollback snapshot's etcd version, that member probably failed to
    restart after its upgrade. Return the snapshot's version in that case, and None otherwise.
    """
    snapshot_matches = rollback_snapshot is not None and rollback_snapshot.version.major_minor == progress.new
    return progress.new if progress.unreachable and snapshot_matches else None


def _unknown_previous_version_error(report: UpgradeStatusReport) -> UsageError:
    newest = report.progress.new
    unreachable = report.progress.unreachable
    message = f"cannot determine the previous etcd version ({report.advice.summary})"
    if report.inspection.store_problem:
        message += f"; cannot read the store: {report.inspection.store_problem}"
    if newest is None:
        return UsageError(
            message,
            next_step=hint(
                "Specify the version to roll back to, for example:",
                ShellCommand("etcd-dr upgrade rollback-plan --to 3.5"),
            ),
        )
    rollback_command = f"etcd-dr upgrade rollback-plan --to {format_minor((newest[0], newest[1] - 1))}"
    if not unreachable:
        return UsageError(
            message, next_step=hint("Specify the version to roll back to, for example:", ShellCommand(rollback_command))
        )
    return UsageError(
        message,
        next_step=hint(
            f"If you started an upgrade from {format_minor(newest)} on {', '.join(unreachable)}, run:",
            ShellCommand(f"etcd-dr upgrade rollback-plan --to {format_minor(newest)}"),
            f"If all members were just upgraded to {format_minor(newest)}, run:",
            ShellCommand(rollback_command),
        ),
    )
