"""The JSON output of `etcd-dr members defragment`."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import EtcdId, ExactTimestamp, JsonDocument, Seconds
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.maintenance.alarm import SpaceAlarm
from etcd_dr.domain.maintenance.plan import DefragmentationBlocker, DefragmentationBlockReason, PlannedDefragmentation


class DefragmentationDocument(JsonDocument):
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

    @classmethod
    def of(cls, result: Defragmentation) -> Self:
        return cls(
            member=result.member,
            member_id=result.member_id,
            by=result.by,
            begun_at=result.begun_at,
            seconds=result.seconds,
            before_bytes=result.before_bytes,
            in_use_bytes=result.in_use_bytes,
            after_bytes=result.after_bytes,
            freed_bytes=result.freed_bytes,
            failure=result.failure,
        )


class PlannedDefragmentationDocument(JsonDocument):
    member: str
    member_id: EtcdId
    endpoint: str
    is_leader: bool
    db_size_bytes: int
    db_in_use_bytes: int | None
    skipped: str

    @classmethod
    def of(cls, planned: PlannedDefragmentation) -> Self:
        return cls(
            member=planned.member,
            member_id=planned.member_id,
            endpoint=planned.endpoint,
            is_leader=planned.is_leader,
            db_size_bytes=planned.db_size_bytes,
            db_in_use_bytes=planned.db_in_use_bytes,
            skipped=planned.skip_reason,
        )


class DefragmentationBlockerDocument(JsonDocument):
    reason: DefragmentationBlockReason
    summary: str
    next_step: str

    @classmethod
    def of(cls, blocker: DefragmentationBlocker) -> Self:
        return cls(reason=blocker.reason, summary=blocker.summary, next_step=blocker.next_step)


class SpaceAlarmDocument(JsonDocument):
    kind: str
    members: tuple[str, ...]
    summary: str
    next_step: str

    @classmethod
    def of(cls, alarm: SpaceAlarm) -> Self:
        return cls(kind=alarm.kind, members=alarm.members, summary=alarm.summary, next_step=alarm.next_step)


class DefragmentationRunDocument(JsonDocument):
    """The output of `etcd-dr members defragment`."""

    cluster: str
    dry_run: bool
    plan: list[PlannedDefragmentationDocument]
    defragmented: list[DefragmentationDocument]
    freed_bytes: int
    obstacle: DefragmentationBlockerDocument | None
    alarm: SpaceAlarmDocument | None
