"""Converts custom resources that are stored as CBOR to JSON documents."""

from __future__ import annotations

import math
from base64 import b16encode, b64encode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Any

import cbor2

SELF_DESCRIBED = b"\xd9\xd9\xf7"
"""The prefix of self-described CBOR (RFC 8949, section 3.4.6)."""
_ENCODINGS = {21: lambda raw: urlsafe_b64encode(raw).rstrip(b"="), 22: b64encode, 23: b16encode}
"""The JSON text encoding for each CBOR byte string tag (RFC 8949, section 3.4.5.2)."""


def _document_from_cbor(value: bytes) -> dict[str, Any]:
    """Convert a self-described CBOR value to the equivalent JSON document.

    Kubernetes writes strings and field names as byte strings, and tags binary data with its JSON encoding
    (apimachinery, runtime/serializer/cbor). Raises ValueError if the value is corrupt, has no JSON equivalent or
    expands excessively through shared references.
    """
    try:
        decoded = cbor2.loads(value[len(SELF_DESCRIBED) :])
    except (cbor2.CBORError, ArithmeticError, TypeError) as error:
        raise ValueError(f"invalid CBOR: {error}") from error
    document = _Translation(left=len(value)).json_of(decoded)
    if not isinstance(document, dict):
        raise ValueError("the CBOR value is not an object")  # noqa: TRY004 - the data is invalid, not the argument type
    return document


class _Translation:
    def __init__(self, *, left: int) -> None:
        # Without shared references, a document cannot contain more values than bytes.
        self._left = left

    def json_of(self, value: Any) -> Any:
        self._left -= 1
        if self._left < 0:
            raise ValueError("the CBOR document exceeds the expansion limit")
        if isinstance(value, Mapping):
            return {_text(name): self.json_of(item) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.json_of(item) for item in value]
        return _scalar(value)


def _scalar(value: Any) -> Any:
    if isinstance(value, cbor2.CBORTag) and value.tag in _ENCODINGS and isinstance(value.value, bytes):
        return _ENCODINGS[value.tag](value.value).decode()
    if isinstance(value, bytes | str):
        return _text(value)
    is_number = (isinstance(value, int) and -(1 << 63) <= value < 1 << 64) or (
        isinstance(value, float) and math.isfinite(value)
    )
    if value is None or is_number:
        return value
    raise ValueError(f"cannot convert a value of type {type(value).__name__} to JSON")


def _text(value: Any) -> str:
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, str):
        return value
    raise ValueError(f"a field name must be a string, not {type(value).__name__}")
