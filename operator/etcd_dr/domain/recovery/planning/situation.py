"""The input of the planner: the assessment, the contents of the store, and the user's options."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import (
    DEFAULT_OPTIONS,
    PlanOptions,
)
from etcd_dr.domain.recovery.planning.etcd_versions import (
    VersionCompatibility,
    check_version_compatibility,
)
from etcd_dr.domain.recovery.planning.new_cluster import NewMembers, QuotaUsage, choose_new_members
from etcd_dr.domain.recovery.planning.past_failures import PastRecovery
from etcd_dr.domain.recovery.planning.source_choice import (
    LogReadResult,
)
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import Failure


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
    log_failure: Failure | None = None
    unusable_backups: Sequence[UnusableData] = ()
    """The files of another backup tool that cannot be used."""

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        return self.catalog.value.snapshots if self.catalog.value else ()

    def snapshots_around(self, snapshot_id: str) -> tuple[Snapshot, ...]:
        return self.catalog.value.around(snapshot_id).snapshots if self.catalog.value else ()

    def is_from_rebootstrapped_cluster(self, snapshot: Snapshot) -> bool:
        return self.catalog.value is not None and not self.catalog.value.has_cluster_data(snapshot)

    @cached_property
    def rates(self) -> RestoreRates:
        return RestoreRates.observed(self.snapshots, platform=self.assessment.platform.name)

    @cached_property
    def new_membership(self) -> NewMembers:
        return choose_new_members(self.assessment)

    @cached_property
    def rebuild_compatibility(self) -> VersionCompatibility:
        return check_version_compatibility(self.assessment, self.new_membership, None, allow_other_minor=True)
