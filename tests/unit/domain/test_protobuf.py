"""Compares the wire format implementation with the protobuf library, using etcd's KeyValue message."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.adapters.etcd.proto import kv_pb2
from etcd_dr.domain.protobuf import (
    MalformedProtobuf,
    decode_varint,
    encode_field,
    encode_varint,
    iter_fields,
    parse_protobuf,
    rewrite_fields,
    to_int64,
)

INT64 = st.integers(-(2**63), 2**63 - 1)
KEY, VALUE = 1, 5


@given(st.binary(), INT64, INT64, st.binary())
def test_parses_a_message_encoded_by_the_protobuf_library(key: bytes, created: int, version: int, value: bytes) -> None:
    raw = kv_pb2.KeyValue(key=key, create_revision=created, version=version, value=value).SerializeToString()

    message = parse_protobuf(raw)

    assert (message.byte_strings.get(KEY, b""), message.byte_strings.get(VALUE, b"")) == (key, value)
    assert [to_int64(message.integers.get(number, 0)) for number in (2, 4)] == [created, version]
    assert message.repeated is None


@given(st.binary(), INT64)
def test_protobuf_library_parses_encoded_fields(key: bytes, version: int) -> None:
    """A negative number takes ten bytes, as an int64 does."""
    message = kv_pb2.KeyValue.FromString(encode_field(KEY, key) + encode_field(4, version))

    assert (message.key, message.version) == (key, version)


@given(st.integers(0, 2**64 - 1), st.binary(max_size=3))
def test_varint_decoding_ignores_trailing_bytes(number: int, rest: bytes) -> None:
    written = encode_varint(number)

    assert decode_varint(written + rest, 0) == (number, len(written))


@pytest.mark.parametrize(
    "raw",
    [
        pytest.param("08", id="missing varint"),
        pytest.param("08" + "ff" * 10, id="unterminated varint"),
        pytest.param("0001", id="field number 0"),
        pytest.param("0a05616263", id="truncated string"),
        pytest.param("0d0102", id="truncated fixed-width field"),
        pytest.param("0b0c", id="group"),
        pytest.param(f"0a{'ff' * 9}01", id="huge length"),
    ],
)
def test_rejects_a_malformed_message(raw: str) -> None:
    with pytest.raises(MalformedProtobuf):
        list(iter_fields(bytes.fromhex(raw)))


def test_reads_past_fixed_width_fields() -> None:
    """Some Kubernetes objects contain a double."""
    raw = b"\x09" + bytes(8) + b"\x15" + bytes(4) + encode_field(3, "last")

    assert list(iter_fields(raw)) == [(1, bytes(8)), (2, bytes(4)), (3, b"last")]


def test_only_the_fields_at_the_path_are_changed() -> None:
    """The field order is preserved, as are fields with the same number at other paths."""
    inner = encode_field(1, "keep") + encode_field(2, "cut") + encode_field(2, "stay")
    raw = encode_field(2, "outside") + encode_field(1, inner) + encode_field(9, 7)

    changed = rewrite_fields(raw, [1, 2], lambda value: None if value == b"cut" else value)

    remaining = encode_field(1, "keep") + encode_field(2, "stay")
    assert changed == encode_field(2, "outside") + encode_field(1, remaining) + encode_field(9, 7)


def test_rewrite_preserves_the_encoding_of_unchanged_fields() -> None:
    """An encoder may use more bytes for a length than necessary."""
    inner = encode_field(3, "same")
    raw = b"\x0a" + bytes([len(inner) | 0x80, 0]) + inner

    assert rewrite_fields(raw, [1, 3], lambda value: value) == raw


def test_rewrite_rejects_a_path_through_an_integer_field() -> None:
    with pytest.raises(MalformedProtobuf, match="not a message"):
        rewrite_fields(encode_field(1, 5), [1, 2], lambda _: None)


def test_rewrite_takes_linear_time() -> None:
    """A quadratic implementation would time out on 100,000 fields."""
    raw = encode_field(1, encode_field(1, 1) * 100_000)

    assert rewrite_fields(raw, [1, 1], lambda _: None) == encode_field(1, b"")
