"""JSON output models for the `objects` commands, except `objects show`, which prints the object itself."""

from __future__ import annotations

from typing import Any, Self

from pydantic import ConfigDict, Field

from etcd_dr.documents.base import JsonDocument, Timestamp
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.stored import StoredObject


class ObjectCountDocument(JsonDocument):
    namespace: str | None
    kind: str | None
    group: str | None
    objects: int
    etcd_prefix: str


class ListedObjectDocument(JsonDocument):
    namespace: str | None
    kind: str
    name: str
    api_version: str
    created_at: Timestamp | None
    revision: int | None
    encrypted: str | None
    deleted_at: Timestamp | None
    went_with: str | None
    is_going: bool
    etcd_prefix: str | None


class ObjectListDocument(JsonDocument):
    source: str
    taken_at: Timestamp | None
    revision: int
    counts: list[ObjectCountDocument]
    objects: list[ListedObjectDocument]


class LoggedDeletionDocument(JsonDocument):
    namespace: str | None
    resource: str
    name: str
    deleted_at: Timestamp | None
    deleted_between: tuple[Timestamp, Timestamp] | None
    revision: int
    etcd_prefix: str


class UnrecordedPeriodDocument(JsonDocument):
    since: Timestamp
    until: Timestamp


class DeletionListDocument(JsonDocument):
    """The output of `etcd-dr objects list --deleted --since TIME`."""

    source: str
    since: Timestamp
    gaps: list[UnrecordedPeriodDocument]
    counts: list[ObjectCountDocument]
    objects: list[LoggedDeletionDocument]


class FieldChangeDocument(JsonDocument):
    path: str
    then: Any
    now: Any


class ChangedObjectDocument(JsonDocument):
    namespace: str | None
    kind: str | None
    name: str | None
    state: str
    changes: list[FieldChangeDocument]
    problem: str | None


class ObjectDiffDocument(JsonDocument):
    # By default, pydantic would replace an infinite field value with null.
    model_config = ConfigDict(ser_json_inf_nan="constants")

    source: str
    taken_at: Timestamp | None
    revision: int
    objects: list[ChangedObjectDocument]


class ObjectVersionDocument(JsonDocument):
    revision: int | None
    at: Timestamp | None
    is_deletion: bool
    writes: int | None
    uid: str | None
    written_by: str | None
    source: str | None


class ObjectHistoryDocument(JsonDocument):
    object: str
    namespace: str | None
    versions: list[ObjectVersionDocument]


class _ObjectReferenceDocument(JsonDocument):
    namespace: str | None
    kind: str | None
    name: str | None
    api_version: str | None


class PlannedObjectDocument(_ObjectReferenceDocument):
    action: ObjectAction
    reason: str | None
    needs: RestoreApproval | None
    dry_run: str | None

    @classmethod
    def of(cls, planned: PlannedObject, *, dry_run: str | None) -> Self:
        stored = planned.stored
        return cls(
            namespace=stored.namespace or None,
            kind=stored.kind or None,
            name=stored.name or None,
            api_version=stored.api_version or None,
            action=planned.action,
            reason=planned.reason or None,
            needs=planned.required_approval,
            dry_run=dry_run,
        )


class RestoredObjectDocument(_ObjectReferenceDocument):
    outcome: ObjectOutcome
    detail: str | None
    uid: str | None
    needs: RestoreApproval | None
    next_step: str | None = Field(serialization_alias="way_on")

    @classmethod
    def of(cls, result: ObjectRestoreResult) -> Self:
        stored = result.planned.stored
        return cls(
            namespace=stored.namespace or None,
            kind=stored.kind or None,
            name=stored.name or None,
            api_version=stored.api_version or None,
            outcome=result.outcome,
            detail=result.detail or None,
            uid=result.uid or None,
            needs=result.required_approval,
            next_step=result.next_step or None,
        )


class OmittedObjectDocument(_ObjectReferenceDocument):
    reason: str | None
    needs: RestoreApproval | None = None
    command: str | None = None
    next_step: str | None = Field(default=None, serialization_alias="way_on")

    @classmethod
    def of(
        cls,
        stored: StoredObject,
        *,
        reason: str | None,
        needs: RestoreApproval | None = None,
        command: str | None = None,
        next_step: str = "",
    ) -> Self:
        return cls(
            namespace=stored.namespace or None,
            kind=stored.kind or None,
            name=stored.name or None,
            api_version=stored.api_version or None,
            reason=reason,
            needs=needs,
            command=command,
            next_step=next_step or None,
        )


class ObjectRestoreDocument(JsonDocument):
    source: str
    plan: list[PlannedObjectDocument]
    results: list[RestoredObjectDocument]
    left_out: list[OmittedObjectDocument]
    warnings: list[str]
