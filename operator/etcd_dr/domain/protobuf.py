"""Protobuf's wire format without a schema: fields read, cut and written by their numbers.

- Varints and length-delimited fields are what etcd and Kubernetes store. Fixed-width fields are passed over by their
  size, groups are malformed. A message that does not parse is `Malformed`.
- What is not cut keeps its bytes, so that a field which is not known here goes through unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from operator import itemgetter

MAX_VARINT_BYTES = 10
_FIXED_BYTES = {1: 8, 5: 4}  # by wire type
_NUMBER_AND_VALUE = itemgetter(0, 1)


class Malformed(ValueError):
    """The bytes are no protobuf message."""


def varint(raw: bytes | memoryview, at: int) -> tuple[int, int]:
    """Return an unsigned varint and the offset behind it."""
    value = shift = 0
    for byte in raw[at : at + MAX_VARINT_BYTES]:
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value & 0xFFFF_FFFF_FFFF_FFFF, at + shift // 7
    raise Malformed(f"unterminated varint at byte {at}")


@dataclass(slots=True)
class Message:
    """The fields of one message by number; of a repeated field the last one, as protobuf has it."""

    integers: dict[int, int] = field(default_factory=dict)
    texts: dict[int, bytes] = field(default_factory=dict)
    repeated: int | None = None
    """A field number that appeared more than once."""


def message_of(raw: bytes | memoryview) -> Message:
    """Return a message's fields. Raises Malformed."""
    message = Message()
    for number, value, _, _ in _placed_fields(raw):
        if number in message.integers or number in message.texts:
            message.repeated = number
        if isinstance(value, int):
            message.integers[number] = value
        else:
            message.texts[number] = value
    return message


def fields(raw: bytes | memoryview) -> Iterator[tuple[int, int | bytes]]:
    """Yield field number and value of each field: integers for varints, bytes for the rest."""
    return map(_NUMBER_AND_VALUE, _placed_fields(raw))


def _placed_fields(raw: bytes | memoryview) -> Iterator[tuple[int, int | bytes, int, int]]:
    """Yield the same, each with where it begins, tag included, and where it ends."""
    at = 0
    end = len(raw)
    while at < end:
        begin = at
        tag = raw[at]
        # Most numbers have one byte, and a call for each would take half of the time.
        tag, at = (tag, at + 1) if tag < 0x80 else varint(raw, at)
        number = tag >> 3
        wire_type = tag & 7
        if number == 0:
            raise Malformed("invalid field number 0")
        if wire_type == 0:
            value, at = varint(raw, at)
            yield number, value, begin, at
            continue
        if wire_type == 2:
            size, at = (raw[at], at + 1) if at < end and raw[at] < 0x80 else varint(raw, at)
        elif wire_type in _FIXED_BYTES:
            size = _FIXED_BYTES[wire_type]
        else:
            raise Malformed(f"unsupported wire type {wire_type}")
        if size > end - at:
            raise Malformed(f"field {number} is truncated: expected {size} bytes, got {end - at}")
        yield number, bytes(raw[at : at + size]), begin, at + size
        at += size


def signed(value: int) -> int:
    """Return the int64 that an unsigned varint stands for."""
    return value - (1 << 64) if value >> 63 else value


def encoded_varint(value: int) -> bytes:
    """Return a number as protobuf writes it: a negative one takes ten bytes."""
    value &= 0xFFFF_FFFF_FFFF_FFFF
    written = bytearray()
    while value >= 0x80:
        written.append(value & 0x7F | 0x80)
        value >>= 7
    written.append(value)
    return bytes(written)


def encoded_field(number: int, value: int | bytes | str) -> bytes:
    """Return a field with its tag: a varint for a number, else its length and its bytes."""
    if isinstance(value, int):
        return encoded_varint(number << 3) + encoded_varint(value)
    content = value.encode() if isinstance(value, str) else value
    return encoded_varint(number << 3 | 2) + encoded_varint(len(content)) + content


def rewritten(raw: bytes, path: Sequence[int], change: Callable[[int | bytes], int | bytes | None]) -> bytes:
    """Return a message whose fields at a path of numbers are what `change` makes of them; None cuts the field out.

    `(2, 6, 1, 11)` are the labels of a Job's template. Raises Malformed.
    """
    kept = bytearray()
    for number, value, begin, end in _placed_fields(raw):
        if number != path[0]:
            kept += raw[begin:end]
            continue
        if len(path) > 1:
            if not isinstance(value, bytes):
                raise Malformed(f"field {number} is not a message")
            inner = rewritten(value, path[1:], change)
            kept += encoded_field(number, inner) if inner != value else raw[begin:end]
        elif (changed := change(value)) is not None:
            kept += encoded_field(number, changed) if changed is not value else raw[begin:end]
    return bytes(kept)
