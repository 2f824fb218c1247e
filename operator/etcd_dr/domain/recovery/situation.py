"""TODO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery.assessment import Assessment, QuorumStatus
from etcd_dr.domain.recovery.candidate import (
    DEFAULT_OPTIONS,
    NodeEffect,
    PlanOptions,
    Preconditions,
    find_disk_space_shortages,
)
from etcd_dr.domain.recovery.new_cluster import NewMembers, QuotaUsage, choose_new_members
from etcd_dr.domain.recovery.new_machines import JOIN_EFFECT
from etcd_dr.domain.recovery.old_members import check_old_members
from etcd_dr.domain.recovery.past_failures import PastRecovery, find_repeated_failure
from etcd_dr.domain.recovery.source_choice import (
    LogReadResult,
)
from etcd_dr.domain.recovery.start_and_repair import start_candidate
from etcd_dr.domain.recovery.versions import (
    VersionCompatibility,
    check_restore_tools,
    check_version_compatibility,
)
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.talos import methods as talos


@dataclass(frozen=True)
class RecoverySituation:
    """The inputs for building recovery candidates. `tools` is None if the etcdutl versions were not checked."""

    assessment: Assessment
    catalog: ProbeResult[Catalog]
    options: PlanOptions = DEFAULT_OPTIONS
    tools: Sequence[EtcdVersion] | None = None
    quota_usage: Mapping[int, QuotaUsage] = field(default_factory=dict)
    log_result: LogReadResult | None = None
    past_recoveries: Sequence[PastRecovery] = ()
    log: ChangeLog | None = None

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        return self.catalog.value.snapshots if self.catalog.value else ()

    def snapshots_around(self, snapshot_id: str) -> tuple[Snapshot, ...]:
        return self.catalog.value.around(snapshot_id).snapshots if self.catalog.value else ()

    def is_from_rebootstrapped_cluster(self, snapshot: Snapshot) -> bool:
        return self.catalog.value is not None and not self.catalog.value.has_cluster_data(snapshot)

    @cached_property
    def rates(self) -> RestoreRates:
        return RestoreRates.observed(self.snapshots, platform=self.assessment.platform)

    @cached_property
    def new_membership(self) -> NewMembers:
        return choose_new_members(self.assessment)

    @cached_property
    def rebuild_compatibility(self) -> VersionCompatibility:
        return check_version_compatibility(self.assessment, self.new_membership, None, allow_other_minor=True)

    def check_preconditions(self, compatibility: VersionCompatibility, *, source_bytes: int) -> Preconditions:
        if self.assessment.server is not None:
            return compatibility.preconditions  # The distribution's own commands create the cluster.
        tools = check_restore_tools(self.tools, compatibility, must_bump=not self.options.no_bump)
        if self.assessment.is_talos:
            # Report a missing etcdutl first. The other obstacles may ask the user to confirm data loss, which is
            # pointless if the recovery cannot run.
            return (
                tools
                + talos.check_new_cluster_preconditions(self.assessment, self.new_membership, source_bytes)
                + check_old_members(self.assessment, stopped_nodes=self.new_membership.nodes)
                + compatibility.preconditions
            )
        required_bytes = dict.fromkeys(self.new_membership.all_nodes, restored_size_bytes(source_bytes))
        disk_space = Preconditions("; ".join(find_disk_space_shortages(self.assessment, required_bytes)))
        membership = self.new_membership
        old_members = check_old_members(self.assessment, stopped_nodes=membership.all_nodes)
        return membership.preconditions + old_members + compatibility.preconditions + tools + disk_space

    @property
    def has_start_failed(self) -> bool:
        """Whether the members could regain quorum in principle, but starting them has already failed."""
        if self.assessment.quorum is not QuorumStatus.MAY_RETURN or not self.past_recoveries:
            return False
        if self.assessment.is_talos:
            start = talos.start_candidate(self.assessment)
        else:
            start = start_candidate(self.assessment, self.rates)
        return bool(find_repeated_failure(start, self.assessment, self.past_recoveries))

    def estimate_seconds(self, *, source_seconds: float, plain_bytes: int, keys: int | None = None) -> float | None:
        """Estimate the recovery's duration, including `source_seconds` for fetching the data.

        Returns None on Talos and for blank machines, because no timing measurements are available for them.
        """
        if self.assessment.is_talos or any(member.needs_kubeadm for member in self.assessment.members):
            return None
        rates = self.rates
        member_count = len(self.new_membership.members)
        build_seconds = rates.build_seconds(plain_bytes=plain_bytes)
        upload_seconds = plain_bytes * member_count / rates.place_bytes_per_second
        shutdown_seconds = rates.fence_seconds + rates.stop_seconds
        finish_seconds = rates.serve_seconds(keys=keys) + plain_bytes / rates.snapshot_bytes_per_second
        return source_seconds + build_seconds + shutdown_seconds + upload_seconds + finish_seconds

    @property
    def effects(self) -> tuple[NodeEffect, ...]:
        if self.assessment.is_talos:
            return talos.new_cluster_effects(self.assessment, self.new_membership)
        empty_nodes = {m.node for m in self.assessment.members if m.is_empty}
        joins = [NodeEffect(node=machine.node, effect=JOIN_EFFECT) for machine in self.new_membership.joiners]
        if (founder := self.new_membership.founder) is not None:
            return (NodeEffect(node=founder.node, effect="install the recovered data, then run kubeadm init"), *joins)
        effects = []
        for member in self.new_membership.members:
            stop = f"stop {', '.join(member.writers)} and etcd" if member.writers else "stop etcd"
            move = "" if member.node in empty_nodes else ", move the old data aside"
            effects.append(
                NodeEffect(node=member.node, effect=f"{stop}{move}, then start etcd with the recovered data")
            )
        return (*effects, *joins)
