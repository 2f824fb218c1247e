"""The parts of a manifest that record how the cluster is meant to run: the operator's settings and the cluster's size.

They let a command that has only the store evaluate the cluster as the operator does. Every snapshot repeats them, so
pruning cannot lose them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from pydantic import AfterValidator, AwareDatetime, Field, PositiveInt

from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.ancestry import validate_year

_Time = Annotated[AwareDatetime, AfterValidator(validate_year)]


class OperatorSettings(StoredRecord):
    """The operator's settings that determine whether the backups are on time. None means that a setting is not set."""

    at: _Time
    """When the operator last took a snapshot."""
    cron: str | None = None
    """The snapshot schedule, which `time_zone` and `jitter_seconds` complete."""
    time_zone: str = "UTC"
    jitter_seconds: float = 0
    rpo_seconds: float | None = None
    rto_seconds: float | None = None
    change_log_interval_seconds: float | None = None
    """None if the operator records no change log."""
    change_log_retention_seconds: float | None = None
    thresholds: Mapping[str, float] = Field(default_factory=dict)
    """The values of `health.thresholds` that apply to the age of snapshots."""


class IntendedSize(StoredRecord):
    """The number of voting members that the cluster should have."""

    voters: PositiveInt
    """The largest odd number of voting members since a user last accepted the size."""
    below_since: _Time | None = None
    """The time of the first snapshot of the current period with fewer voting members, or None if none are missing."""
