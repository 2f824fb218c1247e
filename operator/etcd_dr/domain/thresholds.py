"""Thresholds for health and snapshot checks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Self

from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.errors import ConfigError

_RECLAIMABLE_QUOTA_SHARE = 0.1


@dataclass(frozen=True, slots=True)
class Thresholds:
    """The limits for health rules. Unless noted otherwise, a rule matches when a measurement reaches its limit.

    The field names are the keys of `health.thresholds` in the configuration (docs/reference/health-thresholds.md).
    """

    slow_round_trip_seconds: float = 1.0
    """The latency limit for a status request or a linearizable read.

    For comparison, etcd logs a request as slow if applying it takes more than 0.1 s.
    """
    learner_stuck_seconds: float = 900.0
    """How long a member may remain a learner. etcd's learner design expects a promotion within minutes."""
    applied_lag_warning: float = 1000.0
    applied_lag_critical: float = 5000.0
    """The limit for committed but unapplied raft entries.

    etcd rejects requests at 5,000 entries (v3_server.go, maxGapBetweenApplyAndCommitIndex).
    """
    revision_lag: float = 10_000.0
    """The limit for a member's revision lag. At roughly this lag, the leader sends a snapshot instead of the log."""
    quota_warning_ratio: float = 0.75
    quota_critical_ratio: float = 0.85
    """The limit for the used fraction of the quota, as in OpenShift's alerts. At 1.0, etcd rejects all writes."""
    assumed_quota_bytes: float = 0.0
    """The quota to assume if a member reports no quota in its status or metrics.

    If this value is 0, the quota is not checked for such a member.
    """
    fragmented_ratio: float = 0.5
    fragmented_min_bytes: float = 100 * 1024.0 * 1024.0
    """The minimum reclaimable space at which a mostly empty database file is reported as fragmented.

    See `is_fragmented`.
    """
    growth_horizon_seconds: float = 4 * 3600.0
    growth_min_history_seconds: float = 1800.0
    """How long the database size must be observed before its growth is predicted.

    As in etcd-mixin, the prediction checks whether the database will reach its quota within `growth_horizon_seconds`.
    """
    leader_changes_per_hour: float = 4.0
    """The limit for leader changes within an hour. etcd-mixin alerts on 4 changes in 15 minutes."""
    failed_proposals: float = 5.0
    failed_proposals_window_seconds: float = 900.0
    """The period over which failed proposals are counted (etcd-mixin)."""
    fsync_advice_seconds: float = 0.010
    fsync_warning_seconds: float = 0.5
    fsync_critical_seconds: float = 1.0
    """The limit for the 99th percentile of WAL fsync latency.

    etcd's hardware guide recommends 10 ms. etcd-mixin warns at 0.5 s and pages at 1 s.
    """
    commit_advice_seconds: float = 0.025
    commit_warning_seconds: float = 0.25
    """The limit for the 99th percentile of backend commit latency.

    etcd's tuning guide recommends 25 ms. etcd-mixin warns at 0.25 s.
    """
    disk_min_samples: float = 100.0
    disk_window_seconds: float = 600.0
    """The period over which disk latency percentiles are computed, if earlier measurements are available.

    The period must contain at least `disk_min_samples` samples.
    """
    peer_round_trip_seconds: float = 0.15
    """The limit for the 99th percentile of the round-trip time between two members (etcd-mixin)."""
    certificate_warning_days: float = 30.0
    certificate_critical_days: float = 7.0
    certificate_lifetime_share: float = 0.25
    """The upper bound on the expiry thresholds, as a fraction of a certificate's lifetime.

    This prevents short-lived certificates from always being reported as about to expire.
    """
    ca_warning_days: float = 90.0
    ca_critical_days: float = 30.0
    """The number of days before a CA expires at which the finding becomes critical.

    CAs are reported earlier than other certificates, because replacing a CA requires a rolling update.
    """
    clock_skew_warning_seconds: float = 1.0
    clock_skew_critical_seconds: float = 30.0
    """The limit for clock skew, after allowing for the resolution of the measurement.

    etcd itself warns about a skew of 1 s (rafthttp, probing).
    """
    snapshot_stale_warning_intervals: float = 1.5
    snapshot_stale_critical_intervals: float = 2.0
    """The limit for the age of the newest verified snapshot, in schedule intervals."""
    version_mix_seconds: float = 3600.0
    """How long mixed minor versions are treated as an upgrade in progress before they cause a warning."""

    def is_fragmented(self, status: MemberStatus, *, quota: float | None) -> bool:
        """Return whether defragmentation would free enough space to justify the downtime. `quota` is in bytes."""
        if status.db_in_use_bytes is None:
            return False
        reclaimable_bytes = status.db_size_bytes - status.db_in_use_bytes
        is_mostly_free = status.db_in_use_bytes < self.fragmented_ratio * status.db_size_bytes
        if is_mostly_free and reclaimable_bytes >= self.fragmented_min_bytes:
            return True
        if not quota or reclaimable_bytes < _RECLAIMABLE_QUOTA_SHARE * quota:
            return False
        return is_mostly_free or status.db_size_bytes >= self.quota_warning_ratio * quota

    def with_overrides(self, overrides: Mapping[str, float]) -> Self:
        valid_names = {field.name for field in fields(self)}
        for name, value in overrides.items():
            if name not in valid_names:
                raise ConfigError(
                    f"unknown threshold {name!r}; the valid names are {', '.join(sorted(valid_names))}",
                    subject="health.thresholds",
                    next_step="Use one of the names listed in `etcd-dr docs health-thresholds`.",
                )
            if not value >= 0:
                raise ConfigError(
                    f"{name} must not be negative, got {value:g}",
                    subject="health.thresholds",
                    next_step="Omit the threshold to use its default. See the Thresholds section of `etcd-dr docs "
                    "health`.",
                )
        return replace(self, **{name: float(value) for name, value in overrides.items()})
