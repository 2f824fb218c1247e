"""Reads and edits the protobuf wire format by field number, without a schema.

etcd and Kubernetes use varint and length-delimited fields. Fixed-width fields are returned as bytes, and groups are
rejected. Edits preserve all other fields byte for byte, including unknown fields.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from operator import itemgetter

MAX_VARINT_BYTES = 10
_FIXED_BYTES = {1: 8, 5: 4}  # by wire type
_NUMBER_AND_VALUE = itemgetter(0, 1)


class MalformedProtobuf(ValueError):
    """The data is not a valid protobuf message."""


def decode_varint(raw: bytes | memoryview, offset: int) -> tuple[int, int]:
    """Decode the unsigned varint at `offset`, and return its value and the next offset."""
    value = shift = 0
    for byte in raw[offset : offset + MAX_VARINT_BYTES]:
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value & 0xFFFF_FFFF_FFFF_FFFF, offset + shift // 7
    raise MalformedProtobuf(f"unterminated varint at byte {offset}")


@dataclass(slots=True)
class ProtobufMessage:
    """A protobuf message's fields, keyed by number. For repeated fields, the last value wins."""

    integers: dict[int, int] = field(default_factory=dict)
    byte_strings: dict[int, bytes] = field(default_factory=dict)
    repeated: int | None = None
    """A field number that appeared more than once."""


def parse_protobuf(raw: bytes | memoryview) -> ProtobufMessage:
    message = ProtobufMessage()
    for number, value, _, _ in _iter_fields_with_offsets(raw):
        if number in message.integers or number in message.byte_strings:
            message.repeated = number
        if isinstance(value, int):
            message.integers[number] = value
        else:
            message.byte_strings[number] = value
    return message


def iter_fields(raw: bytes | memoryview) -> Iterator[tuple[int, int | bytes]]:
    return map(_NUMBER_AND_VALUE, _iter_fields_with_offsets(raw))


def field_offsets(raw: bytes, number: int) -> Iterator[int]:
    """Yield the offset at which each occurrence of a field starts."""
    return (start for field_number, _, start, _ in _iter_fields_with_offsets(raw) if field_number == number)


def _iter_fields_with_offsets(raw: bytes | memoryview) -> Iterator[tuple[int, int | bytes, int, int]]:
    """Yield the number, value, start offset and end offset of each field. The offsets include the tag."""
    offset = 0
    end = len(raw)
    while offset < end:
        start = offset
        tag = raw[offset]
        # Single-byte varints are decoded inline, because a call for each would double the run time.
        tag, offset = (tag, offset + 1) if tag < 0x80 else decode_varint(raw, offset)
        number = tag >> 3
        wire_type = tag & 7
        if number == 0:
            raise MalformedProtobuf("invalid field number 0")
        if wire_type == 0:
            value, offset = decode_varint(raw, offset)
            yield number, value, start, offset
            continue
        if wire_type == 2:
            size, offset = (
                (raw[offset], offset + 1) if offset < end and raw[offset] < 0x80 else decode_varint(raw, offset)
            )
        elif wire_type in _FIXED_BYTES:
            size = _FIXED_BYTES[wire_type]
        else:
            raise MalformedProtobuf(f"unsupported wire type {wire_type}")
        if size > end - offset:
            raise MalformedProtobuf(f"field {number} is truncated: expected {size} bytes, got {end - offset}")
        yield number, bytes(raw[offset : offset + size]), start, offset + size
        offset += size


def to_int64(value: int) -> int:
    return value - (1 << 64) if value >> 63 else value


def encode_varint(value: int) -> bytes:
    value &= 0xFFFF_FFFF_FFFF_FFFF
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def encode_field(number: int, value: int | bytes | str) -> bytes:
    if isinstance(value, int):
        return encode_varint(number << 3) + encode_varint(value)
    content = value.encode() if isinstance(value, str) else value
    return encode_varint(number << 3 | 2) + encode_varint(len(content)) + content


def rewrite_fields(raw: bytes, path: Sequence[int], transform: Callable[[int | bytes], int | bytes | None]) -> bytes:
    """Return a copy of a message with `transform` applied to each field at `path`.

    `path` is a sequence of field numbers, such as `(2, 6, 1, 11)` for the labels of a Job's pod template. If
    `transform` returns None, the field is removed. Raises MalformedProtobuf if the message is invalid.
    """
    output = bytearray()
    for number, value, start, end in _iter_fields_with_offsets(raw):
        if number != path[0]:
            output += raw[start:end]
            continue
        if len(path) > 1:
            if not isinstance(value, bytes):
                raise MalformedProtobuf(f"field {number} is not a message")
            inner = rewrite_fields(value, path[1:], transform)
            output += encode_field(number, inner) if inner != value else raw[start:end]
        elif (changed := transform(value)) is not None:
            output += encode_field(number, changed) if changed is not value else raw[start:end]
    return bytes(output)
