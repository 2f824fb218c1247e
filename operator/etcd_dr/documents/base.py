"""The base class and the field types of JSON documents."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Annotated, Any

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


def only_with_copies() -> Any:
    """Declare a list that is omitted from the JSON output if the cluster has only one store."""
    return Field(default=(), exclude_if=lambda value: not value)


class JsonDocument(BaseModel):
    """A JSON object whose keys are the model's fields or their aliases, in declaration order."""

    # A command uses only a few models, so each schema is built on first use.
    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True, serialize_by_alias=True)

    def to_dict(self) -> dict[str, Any]:
        return self.model_dump(mode="json")
