"""The result fields in the status of the EtcdSnapshot and EtcdDrill custom resources.

The status is updated with a JSON merge patch, in which a null value deletes a field. Every result field defaults to
None, so applying a default instance clears the previous result. Inside lists, empty fields are omitted instead of set
to null, because a merge patch copies lists verbatim.
"""

from __future__ import annotations

from typing import Any, Self

from pydantic import Field, SerializerFunctionWrapHandler, model_serializer

from etcd_dr.documents.base import DocumentOf, JsonDocument, Number, Timestamp
from etcd_dr.domain.operator.requests import DrillRequestResult, RequestCheckSummary, SnapshotRequestResult


class _ResourceListItem(DocumentOf[RequestCheckSummary]):
    @model_serializer(mode="wrap")
    def _omit_empty_fields(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        return {key: value for key, value in serialize(self).items() if value not in (None, "")}


class SnapshotResourceVerification(_ResourceListItem):
    """An item in the `status.proofs` list of an EtcdSnapshot."""

    level: str = Field(validation_alias="name")
    result: str
    at: Timestamp | None
    detail: str


class SnapshotResourceResult(JsonDocument):
    """The status fields of an EtcdSnapshot that describe the stored snapshot."""

    snapshot_id: str | None = Field(default=None, serialization_alias="snapshotID")
    taken_at: Timestamp | None = Field(default=None, serialization_alias="takenAt")
    revision: int | None = None
    size_bytes: int | None = Field(default=None, serialization_alias="sizeBytes")
    stored_bytes: int | None = Field(default=None, serialization_alias="storedBytes")
    store: str | None = None
    pinned: bool | None = None
    proven: str | None = None
    caution: str | None = None
    size: str | None = None
    verifications: list[SnapshotResourceVerification] | None = Field(default=None, serialization_alias="proofs")

    @classmethod
    def of(cls, snapshot: SnapshotRequestResult) -> Self:
        return cls(
            snapshot_id=snapshot.snapshot_id,
            taken_at=snapshot.taken_at,
            revision=snapshot.revision,
            size_bytes=snapshot.size_bytes,
            stored_bytes=snapshot.stored_bytes,
            store=snapshot.store,
            pinned=snapshot.is_pinned,
            proven=snapshot.proven,
            caution=snapshot.caution,
            size=_format_quantity(snapshot.size_bytes),
            verifications=[SnapshotResourceVerification.of(verification) for verification in snapshot.verifications],
        )


class DrillResourceCheck(_ResourceListItem):
    """An item in the `status.checks` list of an EtcdDrill."""

    name: str
    result: str
    detail: str


class DrillResourceResult(JsonDocument):
    """The status fields of an EtcdDrill that describe its outcome. The numeric durations are not rounded."""

    snapshot_id: str | None = Field(default=None, serialization_alias="snapshotID")
    result: str | None = None
    rto_seconds: Number | None = Field(default=None, serialization_alias="rtoSeconds")
    objective_seconds: Number | None = Field(default=None, serialization_alias="objectiveSeconds")
    rto: str | None = None
    checks: list[DrillResourceCheck] | None = None

    @classmethod
    def of(cls, drill: DrillRequestResult) -> Self:
        return cls(
            snapshot_id=drill.snapshot_id,
            result=drill.result,
            rto_seconds=drill.rto_seconds,
            objective_seconds=drill.objective_seconds,
            rto=None if drill.rto_seconds is None else f"{drill.rto_seconds:.1f}s",
            checks=[DrillResourceCheck.of(check) for check in drill.checks],
        )


def _format_quantity(size_bytes: int) -> str:
    """Format a byte count as a Kubernetes quantity, such as 20.0Mi."""
    size = float(size_bytes)
    for unit in ("", "Ki", "Mi", "Gi"):
        if size < 1024 or unit == "Gi":
            return f"{size:.1f}{unit}" if unit and size < 100 else f"{size:.0f}{unit}"
        size /= 1024
    raise AssertionError
