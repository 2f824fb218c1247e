"""The JSON output of `etcd-dr members defragment`."""

from __future__ import annotations

from pydantic import Field

from etcd_dr.documents.base import DocumentOf, EtcdId, ExactTimestamp, JsonDocument, Seconds
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.maintenance.alarm import SpaceAlarm
from etcd_dr.domain.maintenance.plan import DefragmentationBlocker, DefragmentationBlockReason, PlannedDefragmentation


class DefragmentationDocument(DocumentOf[Defragmentation]):
    """The result of defragmenting one member."""

    member: str
    member_id: str
    by: str
    begun_at: ExactTimestamp
    seconds: Seconds
    before_bytes: int
    in_use_bytes: int | None
    after_bytes: int | None
    freed_bytes: int | None
    failure: str


class PlannedDefragmentationDocument(DocumentOf[PlannedDefragmentation]):
    member: str
    member_id: EtcdId
    endpoint: str
    is_leader: bool
    db_size_bytes: int
    db_in_use_bytes: int | None
    skipped: str = Field(validation_alias="skip_reason")


class DefragmentationBlockerDocument(DocumentOf[DefragmentationBlocker]):
    reason: DefragmentationBlockReason
    summary: str
    next_step: str


class SpaceAlarmDocument(DocumentOf[SpaceAlarm]):
    kind: str
    members: tuple[str, ...]
    summary: str
    next_step: str


class DefragmentationRunDocument(JsonDocument):
    """The output of `etcd-dr members defragment`."""

    cluster: str
    dry_run: bool
    plan: list[PlannedDefragmentationDocument]
    defragmented: list[DefragmentationDocument]
    freed_bytes: int
    obstacle: DefragmentationBlockerDocument | None
    alarm: SpaceAlarmDocument | None
