"""Converts custom resources that are stored as CBOR to JSON documents."""

from __future__ import annotations

import math
from base64 import b16encode, b64encode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Any

import cbor2

CBOR_PREFIX = b"\xd9\xd9\xf7"
"""The prefix of self-described CBOR (RFC 8949, section 3.4.6)."""
_ENCODINGS = {21: lambda raw: urlsafe_b64encode(raw).rstrip(b"="), 22: b64encode, 23: b16encode}
"""The JSON text encoding for each CBOR byte string tag (RFC 8949, section 3.4.5.2)."""


def decode_cbor_document(value: bytes) -> dict[str, Any]:
    """Convert a self-described CBOR value to the equivalent JSON document.

    Kubernetes writes strings and field names as byte strings, and tags binary data with its JSON encoding
    (apimachinery, runtime/serializer/cbor). Raises ValueError if the value is corrupt, has no JSON equivalent or
    expands excessively through shared references.
    """
    try:
        decoded = cbor2.loads(value[len(CBOR_PREFIX) :])
    except (cbor2.CBORError, ArithmeticError, TypeError) as error:
        raise ValueError(f"invalid CBOR: {error}") from error
    document = _CborConverter(max_values=len(value)).convert(decoded)
    if not isinstance(document, dict):
        raise ValueError("the CBOR value is not an object")  # noqa: TRY004 - the data is invalid, not the argument type
    return document


class _CborConverter:
    def __init__(self, *, max_values: int) -> None:
        # Without shared references, a document cannot contain more values than bytes.
        self._remaining_values = max_values

    def convert(self, value: Any) -> Any:
        self._remaining_values -= 1
        if self._remaining_values < 0:
            raise ValueError("the CBOR document exceeds the expansion limit")
        if isinstance(value, Mapping):
            return {_decode_string(name): self.convert(item) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.convert(item) for item in value]
        return _convert_scalar(value)


def _convert_scalar(value: Any) -> Any:
    if isinstance(value, cbor2.CBORTag) and value.tag in _ENCODINGS and isinstance(value.value, bytes):
        return _ENCODINGS[value.tag](value.value).decode()
    if isinstance(value, bytes | str):
        return _decode_string(value)
    is_number = (isinstance(value, int) and -(1 << 63) <= value < 1 << 64) or (
        isinstance(value, float) and math.isfinite(value)
    )
    if value is None or is_number:
        return value
    raise ValueError(f"cannot convert a value of type {type(value).__name__} to JSON")


def _decode_string(value: Any) -> str:
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, str):
        return value
    raise ValueError(f"a field name must be a string, not {type(value).__name__}")
