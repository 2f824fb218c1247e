"""The part of a plan that makes a restore the undo of an earlier recovery."""

from __future__ import annotations

from pydantic import AwareDatetime, Field

from etcd_dr.domain.recovery.data_loss.losses import RecoveryRecord

INCOMPLETE_CHECK = "undo.incomplete"
LATER_RECOVERY_CHECK = "undo.later_recovery"


class PlannedUndo(RecoveryRecord):
    """The recovery that a restore undoes, and how the restored data relates to the cluster's histories."""

    recovery_id: str
    discarded_at: AwareDatetime = Field(description="no later than the time at which that recovery stopped etcd")
    restored_revision: int | None = Field(default=None, description="the revision of that recovery's restore point")
    start_revision: int | None = Field(default=None, description="the revision at which its new cluster started")
    has_changed_version: bool = Field(default=False, description="whether it changed the control plane's version")
    continues: str = Field(default="", description="the last stored snapshot of the discarded history, if any")
    later_recoveries: tuple[str, ...] = Field(
        default=(), description="the recoveries that have replaced the data since"
    )
    superseded_by: str = Field(default="", description="the last of those that can be undone instead, if any")
    lacks_v2_keys: bool = Field(default=False, description="whether the discarded data had keys in the v2 API")
    missing: str = Field(default="", description="the discarded writes that the undo lacks, if any")
    obstacles: tuple[str, ...] = Field(default=(), description="why copies that may have those writes cannot be read")
