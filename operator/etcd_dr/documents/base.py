"""The base classes and the field types of JSON documents."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Annotated, Any, Generic, Self, TypeVar

from pydantic import BaseModel, ConfigDict, Field, PlainSerializer

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.timestamps import format_rfc3339, format_rfc3339_exact

Timestamp = Annotated[datetime, PlainSerializer(format_rfc3339)]
"""Serialized as an RFC 3339 timestamp in UTC, truncated to the second."""
ExactTimestamp = Annotated[datetime, PlainSerializer(format_rfc3339_exact)]
"""A datetime that is serialized as an RFC 3339 timestamp in UTC, including any fractional seconds."""
Number = int | float
"""An integer or a float that is serialized without conversion.

A plain `float` field would serialize the integer 5 as 5.0.
"""
Seconds = Annotated[Number, PlainSerializer(lambda seconds: round(seconds, 3))]
Duration = Annotated[timedelta, PlainSerializer(lambda duration: round(duration.total_seconds(), 3))]
EtcdId = Annotated[int, PlainSerializer(format_etcd_id)]
"""A member or cluster ID. It is serialized in hexadecimal, because JSON numbers lose precision above 2^53."""

_SourceT = TypeVar("_SourceT")


def only_with_copies() -> Any:
    """Declare a list that is omitted from the JSON output if the cluster has only one store."""
    return Field(default=(), exclude_if=lambda value: not value)


class JsonDocument(BaseModel):
    """A JSON object whose keys are the model's fields or their aliases, in declaration order."""

    # A command uses only a few models, so each schema is built on first use.
    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True, serialize_by_alias=True)

    def to_dict(self) -> dict[str, Any]:
        return self.model_dump(mode="json")


class DocumentOf(JsonDocument, Generic[_SourceT]):
    """A document whose fields are copied from the attributes of one domain object.

    Each field reads the attribute with the same name, or the one that its `validation_alias` specifies. A nested
    document must also be a `DocumentOf`. mypy cannot check these copies, so tests/unit/test_documents.py compares the
    name and the type of each field with the source type.
    """

    model_config = ConfigDict(from_attributes=True)

    @classmethod
    def of(cls, source: _SourceT) -> Self:
        return cls.model_validate(source)
