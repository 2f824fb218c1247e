"""The wire format, held against protobuf's own library: etcd's KeyValue is the message that is written."""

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
def test_message_is_read_as_protobuf_wrote_it(key: bytes, created: int, version: int, value: bytes) -> None:
    """Negative numbers and empty fields too."""
    raw = kv_pb2.KeyValue(key=key, create_revision=created, version=version, value=value).SerializeToString()

    message = parse_protobuf(raw)

    assert (message.byte_strings.get(KEY, b""), message.byte_strings.get(VALUE, b"")) == (key, value)
    assert [to_int64(message.integers.get(number, 0)) for number in (2, 4)] == [created, version]
    assert message.repeated is None


@given(st.binary(), INT64)
def test_protobuf_reads_what_is_written_here(key: bytes, version: int) -> None:
    """A negative number takes ten bytes, as an int64 does."""
    read = kv_pb2.KeyValue.FromString(encode_field(KEY, key) + encode_field(4, version))

    assert (read.key, read.version) == (key, version)


@given(st.integers(0, 2**64 - 1), st.binary(max_size=3))
def test_a_number_ends_where_it_ends(number: int, rest: bytes) -> None:
    written = encode_varint(number)

    assert decode_varint(written + rest, 0) == (number, len(written))


@pytest.mark.parametrize("raw", ["08", "08" + "ff" * 10, "0001", "0a05616263", "0d0102", "0b0c", f"0a{'ff' * 9}01"])
def test_what_is_no_message_is_malformed(raw: str) -> None:
    """No number, an endless one, field 0, text and a fixed field cut off, a group, and a length beyond anything."""
    with pytest.raises(MalformedProtobuf):
        list(iter_fields(bytes.fromhex(raw)))


def test_fixed_fields_are_passed_over_by_their_size() -> None:
    """Kubernetes has a double here and there; what lies behind it is still found."""
    raw = b"\x09" + bytes(8) + b"\x15" + bytes(4) + encode_field(3, "behind")

    assert list(iter_fields(raw)) == [(1, bytes(8)), (2, bytes(4)), (3, b"behind")]


def test_only_the_fields_at_the_path_are_changed() -> None:
    """Fields of the same number elsewhere stay, and so does the order."""
    inner = encode_field(1, "keep") + encode_field(2, "cut") + encode_field(2, "stay")
    raw = encode_field(2, "outside") + encode_field(1, inner) + encode_field(9, 7)

    changed = rewrite_fields(raw, [1, 2], lambda value: None if value == b"cut" else value)

    left = encode_field(1, "keep") + encode_field(2, "stay")
    assert changed == encode_field(2, "outside") + encode_field(1, left) + encode_field(9, 7)


def test_what_is_not_changed_keeps_its_bytes() -> None:
    """A writer may give a length more bytes than it needs: the message still goes through as it was."""
    inner = encode_field(3, "same")
    raw = b"\x0a" + bytes([len(inner) | 0x80, 0]) + inner

    assert rewrite_fields(raw, [1, 3], lambda value: value) == raw


def test_a_number_on_the_way_is_no_message() -> None:
    with pytest.raises(MalformedProtobuf, match="not a message"):
        rewrite_fields(encode_field(1, 5), [1, 2], lambda _: None)


def test_time_grows_with_the_size_alone() -> None:
    """With its square, a hundred thousand of the smallest fields would never end."""
    raw = encode_field(1, encode_field(1, 1) * 100_000)

    assert rewrite_fields(raw, [1, 1], lambda _: None) == encode_field(1, b"")
