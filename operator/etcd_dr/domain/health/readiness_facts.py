"""The input of the readiness rules."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.quorum import Quorum
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.ownership import RunningCluster, describe_mismatch
from etcd_dr.domain.readiness.verdict import ReadinessSettings
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys
from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadinessFacts:
    """The facts about the backups that a health check also uses, and the prerequisites of a restore at the time `now`.

    - `snapshots` comes from the last successful read of the store at `read_at`. Both are None if there was no such
      read. `store_failure` is set if a later attempt failed.
    - `failures` is the number of consecutive scheduled runs that failed.
    - `differences` describes how the current nodes and credentials differ from those that the snapshot expects.
    - `quorum` is None if the members were not queried.
    - `mass_deletion` is None if mass-deletion detection is disabled.
    - `policy` is None if the retention forecast, which is slow, should be skipped.
    - `node_access` is empty if the nodes are unknown. It is None in the operator, which does not run restores.
    - `running` is None if the running cluster could not be identified.
    - `is_configured` is false if no configuration describes the cluster, so that only a recorded schedule is known.
    """

    cluster: str
    now: datetime
    snapshots: SnapshotFacts | None = None
    read_at: datetime | None = None
    store_failure: Failure | None = None
    failures: int = 0
    quorum: Quorum | None = None
    differences: tuple[EnvironmentDifference, ...] = ()
    node_access: tuple[NodeAccess, ...] | None = None
    available_keys: AvailableKeys = NO_KEYS
    mass_deletion: MassDeletionThresholds | None = None
    policy: RetentionPolicy | None = None
    settings: ReadinessSettings = field(default_factory=ReadinessSettings)
    running: RunningCluster | None = None
    is_configured: bool = True

    @property
    def catalog(self) -> Catalog:
        """The last known catalog, which is empty if the store has not been read."""
        return self.snapshots.catalog if self.snapshots is not None else Catalog(self.cluster, ())

    @property
    def source(self) -> Snapshot | None:
        """The snapshot that a recovery would restore."""
        return self.catalog.newest_verified

    @property
    def interval(self) -> timedelta | None:
        return self.snapshots.interval if self.snapshots is not None else None

    @property
    def cluster_mismatch(self) -> str:
        """The evidence that `source` is not a backup of the running cluster, or an empty string."""
        if self.source is None or self.running is None:
            return ""
        if self.running.is_registered and self.catalog.timeline.loss is not None:
            return ""  # The store shows that this cluster lost its data, which `cluster.began_anew` reports.
        return describe_mismatch(self.source, self.running)
