"""The backup state and settings that health rules use to evaluate a cluster's snapshots."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import filterfalse

from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger, group_backups_by_cluster
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.readiness.objectives import ObjectivesReport
from etcd_dr.domain.signatures import START_SIGNING_HINT
from etcd_dr.domain.snapshots.catalog import Catalog, ClusterMarker
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion
from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import SnapshotSummary
from etcd_dr.domain.snapshots.verification import HashKvWitness, VerificationLevel
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure

_EMPTY_CATALOG = Catalog("", ())


@dataclass(frozen=True, slots=True)
class SnapshotFacts:
    """A cluster's snapshot catalog, with related backup state and settings.

    If the store could not be read, the catalog is empty and `failure` contains the error.
    """

    store: str
    catalog: Catalog = _EMPTY_CATALOG
    failure: Failure | None = None
    marker: ClusterMarker | None = None
    marker_failure: Failure | None = None
    interval: timedelta | None = None
    """The longest interval between scheduled snapshots, or None if there is no schedule."""
    schedule: CronSchedule | None = None
    thresholds: Thresholds = field(default_factory=Thresholds)
    drill_max_age: timedelta | None = None
    objectives: ObjectivesReport | None = None
    """The status of the recovery objectives, or None if unknown. It can be set even if the store is unreachable."""
    mass_deletion: MassDeletion | None = None
    """The unacknowledged mass deletion, if any."""
    keys_failure: Failure | None = None
    uses_external_backups: bool = False
    external_backups: ExternalBackupLedger | None = None
    """The state of the external backup files, or None if they have not been scanned yet."""
    changes: ChangeLogStatus | None = None
    """The state of the change log, or None if it is not recorded. It can be set even if the store is unreachable."""
    can_enable_change_log: bool = False
    signing_advice: str = START_SIGNING_HINT
    defragmentations: tuple[Defragmentation, ...] = ()
    lifecycle_problems: tuple[Finding, ...] = ()
    capacity_problems: tuple[Finding, ...] = ()
    stores: tuple[StoreCondition, ...] = ()
    """The operator's view of each store, which is more detailed than `catalog.stores`."""
    monitored_since: datetime | None = None
    """The time at which the operator started to monitor `stores`."""
    checks_operator: bool = False
    """Whether to look for signs of a stopped operator. It is false in the operator itself."""
    idle_deployment: str = ""
    """The NAMESPACE/NAME of the operator's Deployment, if it is known to have no ready pod."""
    has_baseline_data: bool = False
    """Whether the running cluster is known to have the writes of `baseline`."""

    @property
    def newest(self) -> Manifest | None:
        return self.catalog.newest.manifest if self.catalog.newest else None

    @property
    def newest_verified_taken_at(self) -> datetime | None:
        return self.catalog.newest_verified.taken_at if self.catalog.newest_verified else None

    @property
    def expected_since(self) -> datetime | None:
        if self.marker is not None:
            return self.marker.created_at
        return self.external_backups.looking_since if self.external_backups is not None else None

    @property
    def marker_cluster_ids(self) -> tuple[int, ...]:
        ids = map(parse_etcd_id, self.marker.etcd_cluster_ids if self.marker else ())
        return tuple(cluster_id for cluster_id in ids if cluster_id is not None)

    @property
    def witnesses(self) -> tuple[HashKvWitness, ...]:
        """The live members' HashKV results used to verify the newest snapshot."""
        newest = self.catalog.newest
        consistent = newest.newest_verifications.get(VerificationLevel.CONSISTENT) if newest else None
        return consistent.witnesses if consistent else ()

    @property
    def baseline(self) -> Snapshot | None:
        """The newest verified snapshot, for comparison with the live cluster.

        It is None if the catalog contains external backups of several clusters.
        """
        return None if group_backups_by_cluster(self.catalog) else self.catalog.newest_verified

    @property
    def highest_revision_snapshots(self) -> Mapping[str, SnapshotSummary]:
        """The snapshot with the highest revision for each etcd cluster ID, excluding imported snapshots.

        Snapshots whose data the user has given up are ignored.
        """
        by_cluster: dict[str, SnapshotSummary] = {}
        for snapshot in filterfalse(self.catalog.timeline.is_irrelevant, self.catalog.snapshots):
            summary = snapshot.summary
            cluster_id = summary.cluster_id
            if summary.is_confirmed:
                by_cluster.clear()
            if cluster_id is None or summary.source_kind == "import":
                continue
            if cluster_id not in by_cluster or summary.revision > by_cluster[cluster_id].revision:
                by_cluster[cluster_id] = summary
        return by_cluster
