"""The JSON form of etcd keys and ranges. Field names and base64 encoding match `etcdctl get -w json`."""

from __future__ import annotations

from base64 import b64encode
from typing import Annotated, Self

from pydantic import Field, PlainSerializer

from etcd_dr.documents.base import DocumentOf, JsonDocument
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange


def encode_base64(data: bytes) -> str:
    return b64encode(data).decode("ascii")


Base64 = Annotated[bytes, PlainSerializer(encode_base64)]
"""Bytes that are serialized in standard base64."""


class KeyRangeDocument(DocumentOf[KeyRange]):
    prefix: Base64
    is_single_key: bool


class KeyValueDocument(JsonDocument):
    """One version of a key. `value` is omitted unless the user requested it."""

    key: Base64
    create_revision: int
    mod_revision: int
    version: int
    lease: int
    value_size_bytes: int
    value: Base64 | None = Field(default=None, exclude_if=lambda value: value is None)

    @classmethod
    def of(cls, version: KeyVersion, *, show_value: bool) -> Self:
        return cls(
            key=version.key,
            create_revision=version.create_revision,
            mod_revision=version.revision,
            version=version.version,
            lease=version.lease,
            value_size_bytes=len(version.value or b""),
            value=version.value if show_value else None,
        )
