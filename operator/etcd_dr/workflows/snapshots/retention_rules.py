"""Combines the configured retention settings with the settings that the store has recorded.

Every decision to delete a backup, or not to copy it, must use `rules_in_effect` instead of the configuration alone.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import timedelta

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.changes.change_log import ChangeLog, Segment
from etcd_dr.domain.changes.retention import RetainedLog
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.retention.records import last_recorded_retention, retention_of_store
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.retention_record import RetentionSettings


@dataclass(frozen=True, slots=True)
class RetentionRules:
    """`is_recording` is false if the configuration has no change log, although another one may be recording."""

    policy: RetentionPolicy
    log_period: timedelta
    is_recording: bool

    def retained_log(self, segments: Iterable[Segment]) -> RetainedLog:
        return RetainedLog(ChangeLog.of(segments), self.log_period, is_period_known=self.is_recording)


def rules_in_effect(
    catalog: Catalog, store: str, policy: RetentionPolicy, changes: ChangeLogSection | None, *, is_early: bool = False
) -> RetentionRules:
    """Return the rules for the store with this name. Set `is_early` if no snapshot may have followed a restore yet."""
    changes = changes or ChangeLogSection()
    recorded = retention_of_store(last_recorded_retention(catalog), store)
    if recorded is None:
        return RetentionRules(policy, changes.retention, changes.enabled)
    configured = RetentionSettings.of(policy, changes.retention if changes.enabled else None)
    state = recorded.followed_by(configured, history=_last_history(catalog), is_early=is_early)
    log_period = changes.retention
    if not changes.enabled and "retention" not in changes.model_fields_set:
        log_period = timedelta(seconds=state.settings.change_log_seconds) or log_period
    log_period = max([log_period, *(timedelta(seconds=held.change_log_seconds) for held in state.held)])
    return RetentionRules(replace(policy, held=tuple(map(RetentionPolicy.of, state.held))), log_period, changes.enabled)


def _last_history(catalog: Catalog) -> str | None:
    ancestries = (snapshot.summary.ancestry for snapshot in reversed(catalog.snapshots))
    return next((ancestry.history for ancestry in ancestries if ancestry is not None and ancestry.history), None)
